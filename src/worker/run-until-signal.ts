/**
 * Ties a worker to the signals of its process.
 *
 * Invariant: a job is released while its handler runs only if the process is about to exit.
 */
/* oxlint-disable no-console -- the person who pressed Ctrl-C may have no logger */
import { invalidOption } from "../base/options.js";
import { awaitAtMost, unrefTimer } from "../base/time.js";
import { withResolvers } from "../base/with-resolvers.js";
import { countRunningJobs, type Worker } from "./create-worker.js";
import { parseGracePeriod, type StopOptions } from "./options.js";
import { RELEASE_RUNNING_JOBS } from "./stop.js";

/** One Ctrl-C can arrive twice: from the terminal, and forwarded by npm or a file watcher. */
const DUPLICATE_SIGNAL_MS = 250;
const STATUS_POLL_MS = 250;
/** How long the app's own cleanup may take if a handler or a connection attempt hangs. */
const CLEANUP_MS = 1_000;

const workers = new Set<Worker>();
const signalCallbacks = new Set<(signal: NodeJS.Signals) => void>();
let mustExit = false;
let exiting: Promise<never> | undefined;

/**
 * Starts a worker, and stops it gracefully on SIGINT or SIGTERM. Resolves once it has stopped, also
 * if your code calls `worker.stop()`. For several workers, use `Promise.all`.
 *
 * A second signal releases the running jobs without using an attempt, and exits the process with
 * code 130 or 143. With `DRIZZLE_QUEUE_DEV=1` in the environment, the first signal does that. Jobs
 * that cannot be released within a second, such as those that a batch's `commit` has locked, are
 * listed on stderr and wait for their leases to expire.
 *
 * If a handler outlasts the grace period and ignores its abort signal, its job waits for its lease
 * to expire. In that case, or if the start hangs, the process has one second to end after this
 * resolves, and otherwise exits with code 1.
 *
 * @throws {QueueError} `INVALID_OPTION`, or whatever `worker.start()` throws.
 * @example
 * await runUntilSignal(createWorker({ queue, db, handlers }), { gracePeriod: { seconds: 25 } });
 * await db.$client.end();
 */
export async function runUntilSignal(worker: Worker, options?: StopOptions): Promise<void> {
  if (typeof worker?.health !== "function")
    throw invalidOption("runUntilSignal(): worker", "created by createWorker()", worker);
  const gracePeriodMs = parseGracePeriod(options, "runUntilSignal()");
  const stopRequested = withResolvers<void>();
  let isSignalled = false;
  let isSecond = false;
  const onSignal = (signal: NodeJS.Signals): void => {
    // Even a short grace period is too long for `tsx watch`, which sends SIGKILL on the next save.
    if (isSecond || process.env["DRIZZLE_QUEUE_DEV"] === "1") exiting ??= releaseAndExit(signal);
    else if (!isSignalled) announceWait(worker, gracePeriodMs);
    isSignalled = true;
    afterDuplicateSignal(() => void (isSecond = true));
    stopRequested.resolve();
  };
  const removeListeners = listenForSignals(onSignal);
  workers.add(worker);
  let poll: NodeJS.Timeout | undefined;
  try {
    const started = worker.start();
    await Promise.race([started, stopRequested.promise]);
    poll = setInterval(() => {
      if (["stopping", "stopped"].includes(worker.health().status)) stopRequested.resolve();
    }, STATUS_POLL_MS);
    await stopRequested.promise;
    const { abandoned } = await worker.stop(options);
    const isStartStuck = !(await awaitAtMost(CLEANUP_MS, Promise.allSettled([started])));
    await exiting;
    warnOfAbandoned(abandoned);
    mustExit ||= isSignalled && (isStartStuck || abandoned.length > 0);
  } finally {
    clearInterval(poll);
    workers.delete(worker);
    // An idle worker can stop before the duplicate arrives, which would kill the app's cleanup.
    if (isSignalled) afterDuplicateSignal(removeListeners);
    else removeListeners();
  }
  if (mustExit && workers.size === 0) unrefTimer(setTimeout(() => process.exit(1), CLEANUP_MS));
}

/** All workers share one listener, because Node warns of more than ten. */
function listenForSignals(callback: (signal: NodeJS.Signals) => void): () => void {
  signalCallbacks.add(callback);
  for (const signal of ["SIGINT", "SIGTERM"] as const)
    if (!process.listeners(signal).includes(dispatchSignal)) process.on(signal, dispatchSignal);
  return () => {
    signalCallbacks.delete(callback);
    if (signalCallbacks.size === 0)
      process.off("SIGINT", dispatchSignal).off("SIGTERM", dispatchSignal);
  };
}

function dispatchSignal(signal: NodeJS.Signals): void {
  for (const callback of signalCallbacks) callback(signal);
}

/** Also lets pending I/O run, because a handler that blocks the event loop delays the duplicate. */
function afterDuplicateSignal(action: () => void): void {
  unrefTimer(setTimeout(() => setImmediate(action), DUPLICATE_SIGNAL_MS));
}

async function releaseAndExit(signal: NodeJS.Signals): Promise<never> {
  // Under tsx, the stack of the abort reason loads source maps. That can outlast the 100 ms after
  // which another save kills the process.
  Error.stackTraceLimit = 0;
  await Promise.allSettled(
    [...workers].map(async (worker) => {
      if (countRunningJobs(worker) > 0) console.warn("Releasing running jobs.");
      warnOfAbandoned((await worker.stop(RELEASE_RUNNING_JOBS)).abandoned);
    }),
  );
  process.exit(signal === "SIGINT" ? 130 : 143);
}

function announceWait(worker: Worker, gracePeriodMs: number): void {
  const count = countRunningJobs(worker);
  const [jobs, them] = count === 1 ? ["job", "it"] : ["jobs", "them"];
  const wait = `Waiting up to ${gracePeriodMs / 1_000} s for ${count} running ${jobs}. Press Ctrl-C again to release ${them} and exit.`;
  console.warn(`Stopping the worker. ${count === 0 ? "No jobs are running." : wait}`);
}

function warnOfAbandoned(ids: readonly number[]): void {
  if (ids.length > 0) console.warn(`Abandoned until their leases expire: jobs ${ids.join(", ")}.`);
}
