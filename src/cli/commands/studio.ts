/** The `studio` command, which serves the dashboard until the process is interrupted. */
import { spawn } from "node:child_process";
import process from "node:process";
import { createAdmin } from "../../admin/index.js";
import type { DashboardOptions } from "../../dashboard/index.js";
import { drizzleExecutor } from "../../db/executor.js";
import { assertRowsVisible } from "../../db/row-security.js";
import { isQueueError } from "../../errors.js";
import {
  type Command,
  defineCommand,
  parseIntegerOption,
  type QueueConnection,
  stringOption,
  UsageError,
} from "../command.js";
import { withAppEnvironment } from "../database-url.js";
import { loadApp } from "../load-app.js";
import { toPrintable } from "../output.js";
import { DEFAULT_PORT, serveStudio } from "../studio-server.js";

type StudioQueue = DashboardOptions["queue"];

export const studio: Command = defineCommand({
  usage: "[<file>]",
  about: `Serve the dashboard on this machine, and print its URL. It shows payloads.

To enqueue jobs and send messages, name the file that exports your queue. It is imported once, with
the variables from --env or ./.env, so restart the studio after you edit it.`,
  options: {
    port: stringOption("number", `Port to listen on (default: ${DEFAULT_PORT}, or any free port)`),
    open: { type: "boolean", about: "Open the URL in your browser" },
    "read-only": { type: "boolean", about: "Disable all actions and forms" },
  },
  examples: ["studio", "studio src/queue.ts --open", "studio --env .env.production --read-only"],
  async run({ args, options, tables, open }) {
    const port = parsePort(options.port);
    // Registered before the app's modules can add handlers that would delay the exit.
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit());
    const connection = await open({ allowHiddenRows: true });
    const hasApp = args.length > 0;
    const queue = hasApp ? await loadQueue(args, options as AppOptions) : { jobs: {}, tables };
    const database = await checkDatabase(connection, queue, hasApp);
    const access = options["read-only"] === true ? "read-only" : true;
    const url = await serveStudio(
      {
        queue,
        db: connection.db,
        name: database,
        environment: connection.host.slice(0, 128),
        showPayloads: true,
        allow: hasApp ? ["enqueue", "send", "reschedule", "delete"] : ["reschedule", "delete"],
      },
      access,
      port,
    );
    if (options.open === true) openBrowser(url);
    const hint = hasApp
      ? "Restart the studio after you edit your job definitions."
      : "To enqueue jobs and send messages, name your queue module: drizzle-queue studio src/queue.ts";
    const text = `Studio for the database ${toPrintable(database)}:\n\n  ${url}\n\n${access === true ? hint : "The studio is read-only."}\nPress Ctrl-C to stop.`;
    return { data: { url, database }, text: () => text, keepsRunning: true };
  },
});

function parsePort(text: string | undefined): number | undefined {
  const port = parseIntegerOption("--port", text);
  if (port === undefined || port <= 65_535) return port;
  throw new UsageError(`--port must be at most 65535, got "${text}".`);
}

type AppOptions = Readonly<Partial<Record<"url" | "env" | "schema" | "prefix", string>>>;

async function loadQueue(files: readonly string[], options: AppOptions): Promise<StudioQueue> {
  if ((options.schema ?? options.prefix) !== undefined)
    throw new UsageError(
      "Omit --schema and --prefix: studio reads them from your queue definition.",
    );
  return (await withAppEnvironment(options.url, options.env, () => loadApp(files))).queue;
}

/** Checks that the jobs can be read, and returns the name of the database. */
async function checkDatabase(
  connection: QueueConnection,
  { tables }: StudioQueue,
  hasApp: boolean,
): Promise<string> {
  try {
    return await connection.readTransaction(async (tx, { database }) => {
      await assertRowsVisible(drizzleExecutor(tx), tables, "jobs", "unreadable");
      await createAdmin({ queue: { jobs: {}, tables } }).listJobs(tx, {
        status: "failed",
        limit: 1,
      });
      return database;
    });
  } catch (error) {
    if (!hasApp || !isQueueError(error, "TABLES_MISSING")) throw error;
    throw new UsageError(
      `${error.message}\nIf the tables are elsewhere, set the "tables" option of createQueue().`,
    );
  }
}

function openBrowser(url: string): void {
  const openers: Readonly<Record<string, readonly string[]>> = {
    darwin: ["open"],
    win32: ["cmd", "/c", "start"],
  };
  const [program = "xdg-open", ...args] = openers[process.platform] ?? [];
  const warn = (): boolean =>
    process.stderr.write("Could not start a browser. Open the URL yourself.\n");
  // Detached, so that Ctrl-C does not also close the browser.
  spawn(program, [...args, url], { stdio: "ignore", detached: true })
    .on("error", warn)
    .on("exit", (code) => code === 0 || warn());
}
