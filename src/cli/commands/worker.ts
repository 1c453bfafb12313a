/** The `worker` command, which runs the app's worker under a process supervisor. */
import { once } from "node:events";
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";
import { awaitAtMost } from "../../base/time.js";
import { getClient } from "../../db/destination.js";
import { readDatabaseName } from "../../operator/database-info.js";
import type { StopOptions, StopReport } from "../../worker/index.js";
import {
  BUNDLE_OPTION,
  type Command,
  defineCommand,
  parseDuration,
  stringOption,
} from "../command.js";
import { type HealthAddress, parseHealthAddress, serveHealth } from "../health-server.js";
import { type AppWorker, assertNoDatabaseFlags, loadWorker } from "../project/load-app.js";
import { findWorkerModule } from "../project/settings.js";
import { type HeldSignals, holdSignals } from "../signals.js";
import { announceStart } from "../terminal/output.js";

const HEALTH_POLL_MS = 250;
const APP_CLEANUP_MS = 5_000;
const CLOSE_POOL_MS = 1_000;

export const worker: Command = defineCommand({
  usage: "[<file>]",
  about: `Run the worker that a file exports, with its schedules. The default is the file that init wrote.
NODE_ENV defaults to production. On SIGTERM, SIGINT or an uncaught error, the worker waits for its
running jobs.

Exit codes:
  0         It was told to stop, and every job was finished or released
  1         It became unhealthy or crashed, or had to abandon a job. Restart it
  2         It could not start: see the message
  130, 143  A second signal released the running jobs`,
  options: {
    "grace-period": stringOption("time", "How long a stop waits for running jobs (default: 30s)"),
    health: stringOption("port", "Serve /alive and /ready on this port, or on host:port"),
    ...BUNDLE_OPTION,
  },
  examples: ["worker", "worker src/queue/worker.ts --grace-period 25s"],
  async run(context) {
    const { "grace-period": grace = "30s", health } = context.options;
    const stopOptions = { gracePeriod: parseDuration("--grace-period", grace) };
    const healthAddress = health === undefined ? undefined : parseHealthAddress(health);
    assertNoDatabaseFlags("worker", context);
    const file = findWorkerModule("worker", context.args);
    // As a container's first process, Node would ignore a signal that has no listener.
    const signals = holdSignals(() => process.exit(0));
    const app = await loadWorker(file, context);

    // The app may call process.exit(0) although jobs are unfinished.
    let isClean = false;
    process.on("exit", (code) => {
      if (code === 0 && !isClean) process.exitCode = 1;
    });
    const { problem, signal } = await supervise(app, stopOptions, signals, healthAddress);
    isClean = problem === null;
    if (problem !== null) process.stderr.write(`${problem}\n`);
    await cleanUp(app, signals.deliver(signal));
    return {
      data: { problem },
      text: () => "Worker stopped.",
      isFailure: problem !== null,
    };
  },
});

async function cleanUp(
  { options }: AppWorker,
  listeners: readonly Promise<unknown>[],
): Promise<void> {
  const deadline = setTimeout(APP_CLEANUP_MS, undefined, { ref: false });
  await awaitAtMost(
    APP_CLEANUP_MS,
    Promise.all(listeners.map((each) => each.catch(reportCleanupError))),
  );
  const pool = getClient(options.db) as { end?: () => Promise<void> } | undefined;
  await awaitAtMost(CLOSE_POOL_MS, Promise.allSettled([pool?.end?.()]));
  // A listener need not return its promise. OpenTelemetry's documented one does not.
  if (listeners.length > 0) await Promise.race([deadline, once(process, "beforeExit")]);
}

const reportCleanupError = (error: unknown): boolean =>
  process.stderr.write(`A signal listener of the app failed: ${inspect(error)}\n`);

/** Runs the worker until a signal arrives or it needs a restart. `problem` says what went wrong. */
async function supervise(
  { api, options, worker = api.createWorker(options) }: AppWorker,
  stopOptions: StopOptions,
  signals: HeldSignals,
  healthAddress: HealthAddress | undefined,
): Promise<{ readonly problem: string | null; readonly signal: NodeJS.Signals }> {
  let problem: string | null = null;
  let report: Promise<StopReport> | undefined;
  let signal: NodeJS.Signals = "SIGTERM";
  let isSignalled = false;
  let announced: Promise<unknown> | undefined;
  const stop = (received: NodeJS.Signals): void => {
    signal = received;
    report ??= worker.stop(stopOptions);
  };
  // A failed liveness probe would cut short the app's cleanup, which follows the worker's stop.
  if (healthAddress !== undefined)
    await serveHealth(healthAddress, () =>
      report !== undefined ? { isAlive: isSignalled, isReady: false } : worker.health(),
    );
  const poll = setInterval(() => {
    const { status, isAlive, isReady, problem: reason } = worker.health();
    if (isReady) announced ??= readDatabaseName(options).then(announceStart);
    if (isAlive || status === "stopped") return;
    problem ??= reason;
    stop(signal);
  }, HEALTH_POLL_MS);
  const stopped = api.runUntilSignal(worker, stopOptions);
  // Joins the shutdown of runUntilSignal, once that has had the signal, to get its report.
  signals.markLoaded((received) => {
    isSignalled = true;
    queueMicrotask(() => stop(received));
  });
  await stopped.finally(() => clearInterval(poll));
  // This is how runUntilSignal reports an uncaught error, which it has logged.
  if (process.exitCode === 1) problem ??= "The app had an uncaught error.";
  if ((await report)?.abandoned.length) problem ??= "Some jobs were abandoned.";
  return { problem, signal };
}
