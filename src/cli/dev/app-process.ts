/** The child process of `dev`, which runs one version of the app's code. */
import process from "node:process";
import type { Instrumentation } from "../../base/instrumentation.js";
import type { CommandContext } from "../command.js";
import { readSession } from "../connect.js";
import { loadWorker } from "../load-app.js";
import { toPrintable } from "../output.js";
import { createStudio, listenLocally } from "../studio-server.js";
import { TOKEN_VARIABLE } from "./supervisor.js";

/** Runs the worker and the studio until the parent process disconnects. */
export async function runApp(file: string, token: string, context: CommandContext): Promise<never> {
  delete process.env[TOKEN_VARIABLE];
  let stop = (): unknown => process.exit(0);
  process.on("disconnect", () => stop());
  if (!process.connected) stop();

  const { api, options } = await loadWorker(file, context);
  const { queue, db } = options;
  // Only for display. If the database is down, the worker reports that and keeps trying.
  const session = await readSession(db, queue.tables).catch(() => undefined);
  const studio = createStudio(
    { queue, db, name: session?.database },
    { token, access: true, hasApp: true },
  );
  process.send?.({ studioOrigin: await listenLocally(studio, 0) });

  const where = session === undefined ? "" : ` on the database ${toPrintable(session.database)}`;
  const log = api.logEvents(console);
  // An app that has its own listeners probably logs already.
  const hasListeners = (options.instrumentation ?? queue.instrumentation) !== undefined;
  const announce: Instrumentation = {
    event({ type }) {
      if (type === "worker.started") process.stderr.write(`Worker started${where}.\n`);
    },
  };
  const worker = api.createWorker({
    ...options,
    ...(!hasListeners && { instrumentation: log }),
    addInstrumentation: [options.addInstrumentation ?? [], announce].flat(),
  });
  // With DRIZZLE_QUEUE_DEV set, the first signal releases the running jobs and exits.
  stop = () => process.emit("SIGTERM", "SIGTERM");
  await api.runUntilSignal(worker);
  process.exit(0);
}
