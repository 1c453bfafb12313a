/** The `studio` command, which serves the dashboard until the process is interrupted. */
import process from "node:process";
import type { DashboardOptions } from "../../dashboard/index.js";
import { isQueueError } from "../../errors.js";
import { type Command, defineCommand, type QueueConnection, UsageError } from "../command.js";
import { loadApp } from "../project/load-app.js";
import { toPrintable } from "../terminal/output.js";
import {
  createStudio,
  createToken,
  listenLocally,
  openBrowser,
  parsePort,
  STUDIO_OPTIONS,
} from "./studio-server.js";

type StudioQueue = DashboardOptions["queue"];

export const studio: Command = defineCommand({
  usage: "[<file>]",
  about: `Serve the dashboard on this machine, and print its URL. It shows payloads.

To enqueue jobs, correct payloads and send messages, name the file that exports your queue or
worker. It is imported once.
To reload it on save and run your jobs too, use drizzle-queue dev.`,
  options: {
    ...STUDIO_OPTIONS,
    "read-only": { type: "boolean", about: "Disable all actions and forms" },
  },
  examples: ["studio", "studio src/queue.ts --open", "studio --env .env.production --read-only"],
  async run(context) {
    const { args, options, target, open } = context;
    const port = parsePort(options.port);
    // Registered before the app's modules can add handlers that would delay the exit.
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit());
    const hasApp = args.length > 0;
    const loaded = hasApp ? await loadApp(args, context) : undefined;
    const connection = await open({ allowHiddenRows: true });
    const { tables } = target;
    const database = await checkDatabase(connection, hasApp);
    const queue = loaded?.queue ?? { jobs: await readRenamedJobs(connection), tables };
    const access = options["read-only"] === true ? "read-only" : true;
    const token = createToken();
    const app = {
      queue,
      schedules: loaded?.schedules,
      db: connection.db,
      name: database,
      environment: connection.host.slice(0, 128),
    };
    const url = `${await listenLocally(createStudio(app, { token, access, hasApp }), port)}/${token}/`;
    if (options.open === true) openBrowser(url);
    const hint = hasApp
      ? "Restart the studio after you edit your job definitions."
      : "To enqueue jobs and send messages, name your queue module: drizzle-queue studio src/queue.ts";
    const text = `Studio for the database ${toPrintable(database)}:\n\n  ${url}\n\n${access === true ? hint : "The studio is read-only."}\nPress Ctrl-C to stop.`;
    return { data: { url, database }, text: () => text, keepsRunning: true };
  },
});

/** Leaves out the other stored jobs, since the app may have removed them long ago. */
async function readRenamedJobs(connection: QueueConnection): Promise<StudioQueue["jobs"]> {
  const { jobs } = await connection.withStoredJobs();
  return Object.fromEntries(Object.entries(jobs).filter(([, job]) => job.earlierNames?.length));
}

/** Checks that the jobs can be read, and returns the name of the database. */
async function checkDatabase(connection: QueueConnection, hasApp: boolean): Promise<string> {
  try {
    await connection.assertJobsVisible();
    return await connection.readTransaction(async (tx, { database }) => {
      await connection.admin.listJobs(tx, { status: "failed", limit: 1 });
      return database;
    });
  } catch (error) {
    if (!hasApp || !isQueueError(error, "TABLES_MISSING")) throw error;
    throw new UsageError(
      `${error.message}\nIf the tables are elsewhere, set the "tables" option of createQueue().`,
    );
  }
}
