/** The child process of `dev`, which runs one version of the app's code. */
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import type { Instrumentation } from "../../base/instrumentation.js";
import { describeMissingTables, readDatabaseName } from "../../operator/database-info.js";
import type { CommandContext } from "../command.js";
import { createStudio, listenLocally } from "../commands/studio-server.js";
import { type AppWorker, loadWorker } from "../project/load-app.js";
import { holdSignals } from "../signals.js";
import { announceStart } from "../terminal/output.js";
import { closeInspector, TOKEN_VARIABLE } from "./supervisor.js";

/** Runs the worker and the studio until the parent process disconnects. */
export async function runApp(file: string, token: string, context: CommandContext): Promise<never> {
  delete process.env[TOKEN_VARIABLE];
  let stop = (): unknown => process.exit(0);
  process.on("disconnect", () => stop());
  if (!process.connected) stop();

  const signals = holdSignals((signal) => process.exit(signal === "SIGINT" ? 130 : 143));
  // Node would wait for an attached debugger to disconnect.
  process.once("exit", closeInspector);

  const { api, options } = await loadWorker(file, context);
  const { queue, db, schedules } = options;
  const database = await readDatabaseName(options);
  const studio = createStudio(
    { queue, db, schedules, name: database },
    { token, access: true, hasApp: true },
  );
  // With a callback, a closed channel is not an uncaught error. "disconnect" handles that case.
  process.send?.({ studioOrigin: await listenLocally(studio, 0) }, undefined, {}, () => undefined);
  await waitForTables(options);

  const log = api.logEvents(console);
  // An app that has its own listeners probably logs already.
  const hasListeners = (options.instrumentation ?? queue.instrumentation) !== undefined;
  const announce: Instrumentation = {
    event({ type }) {
      if (type === "worker.started") announceStart(database);
    },
  };
  const worker = api.createWorker({
    ...options,
    ...(!hasListeners && { instrumentation: log }),
    addInstrumentation: [options.addInstrumentation ?? [], announce].flat(),
  });
  // With DRIZZLE_QUEUE_DEV set, the first signal releases the running jobs and exits.
  stop = () => process.emit("SIGTERM", "SIGTERM");
  let isSignalled = false;
  signals.markLoaded((signal) => {
    // The handlers of released jobs are still running, so the app's listeners cannot be awaited.
    if (!isSignalled) process.once("exit", () => void Promise.allSettled(signals.deliver(signal)));
    isSignalled = true;
  });
  await api.runUntilSignal(worker);
  process.exit(0);
}

const TABLES_POLL_MS = 1_000;

/** A migration changes no file that `dev` watches. */
async function waitForTables(app: AppWorker["options"]): Promise<void> {
  const problem = await describeMissingTables(app);
  if (problem === undefined) return;
  process.stderr.write(`${problem}\nWaiting for you to run drizzle-kit migrate or push.\n`);
  while ((await describeMissingTables(app)) !== undefined) await setTimeout(TABLES_POLL_MS);
}
