/** The `worker` command, which runs the app's worker under a process supervisor. */
import process from "node:process";
import { awaitAtMost } from "../../base/time.js";
import { getClient } from "../../db/destination.js";
import type { StopOptions, StopReport, Worker } from "../../worker/index.js";
import { type Command, defineCommand, parseDuration, stringOption } from "../command.js";
import { type AppWorker, assertNoTableFlags, loadWorker } from "../load-app.js";
import { findWorkerModule } from "../settings.js";

const HEALTH_POLL_MS = 250;
const CLOSE_POOL_MS = 1_000;

export const worker: Command = defineCommand({
  usage: "[<file>]",
  about: `Run the worker that a file exports, with its schedules. The default is the file that init wrote.
NODE_ENV defaults to production. On SIGTERM or SIGINT, the worker waits for its running jobs.

Exit codes:
  0         It was told to stop, and every job was finished or released
  1         It became unhealthy or crashed, or had to abandon a job. Restart it
  2         It could not start: see the message
  130, 143  A second signal released the running jobs`,
  options: {
    "grace-period": stringOption("time", "How long a stop waits for running jobs (default: 30s)"),
  },
  examples: ["worker", "worker src/queue/worker.ts --grace-period 25s"],
  async run(context) {
    const { "grace-period": grace = "30s" } = context.options;
    const stopOptions = { gracePeriod: parseDuration("--grace-period", grace) };
    assertNoTableFlags("worker", context);
    const file = findWorkerModule("worker", context.args);
    process.env["NODE_ENV"] ||= "production";
    // As a container's first process, Node would ignore a signal that has no listener.
    const exit = (): never => process.exit(0);
    process.on("SIGINT", exit).on("SIGTERM", exit);
    const { api, options, worker = api.createWorker(options) } = await loadWorker(file, context);
    process.off("SIGINT", exit).off("SIGTERM", exit);

    const problem = await supervise(api, worker, stopOptions);
    const pool = getClient(options.db) as { end?: () => Promise<void> } | undefined;
    await awaitAtMost(CLOSE_POOL_MS, Promise.allSettled([pool?.end?.()]));
    return {
      data: { problem },
      text: () => (problem === null ? "Worker stopped." : `Worker stopped. ${problem}`),
      isFailure: problem !== null,
    };
  },
});

/** Runs the worker until a signal arrives or it needs a restart. Returns what went wrong. */
async function supervise(
  api: AppWorker["api"],
  worker: Worker,
  stopOptions: StopOptions,
): Promise<string | null> {
  let problem: string | null = null;
  let report: Promise<StopReport> | undefined;
  let isAnnounced = false;
  const stop = (): void => void (report ??= worker.stop(stopOptions));
  const poll = setInterval(() => {
    const { status, isAlive, isReady, problem: reason } = worker.health();
    if (isReady && !isAnnounced) process.stderr.write(`Worker started: ${worker.id}\n`);
    isAnnounced ||= isReady;
    if (isAlive || status === "stopped") return;
    problem ??= reason;
    stop();
  }, HEALTH_POLL_MS);
  const stopped = api.runUntilSignal(worker, stopOptions);
  // Joins the shutdown of runUntilSignal, to get its report.
  process.once("SIGINT", stop).once("SIGTERM", stop);
  await stopped.finally(() => clearInterval(poll));
  return problem ?? ((await report)?.abandoned.length ? "Some jobs were abandoned." : null);
}
