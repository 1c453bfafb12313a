/** The cleanup functions that a run registers with `defer`, and the outcome that waits for them. */

import { AsyncLocalStorage } from "node:async_hooks";
import { captureContext } from "../../base/async-context.js";
import { eventErrorWithStack } from "../../base/event-error.js";
import type { Emit } from "../../base/events.js";
import { ignoreRejections } from "../../base/ignore-rejections.js";
import { invalidOption } from "../../base/options.js";
import { monotonicMs } from "../../base/time.js";
import { QueueError } from "../../errors.js";
import type { Outcome } from "../attempt/outcome.js";
import { actAsJob } from "./act-as-job.js";
import { attemptEventFields, type LeasedJob } from "./leased-job.js";

/**
 * Set while a `defer` callback runs. Contains all the `defer` callbacks of the same handler call.
 */
const runningCleanupScope = new AsyncLocalStorage<CleanupStack>();

/**
 * The cleanup functions that each job's handler registered with `defer`. The jobs of a handler
 * batch share one list.
 */
const cleanupsByJob = new WeakMap<LeasedJob, CleanupStack>();

type NonEmptyJobs = readonly [LeasedJob, ...LeasedJob[]];

export const hasCleanups = (leased: LeasedJob): boolean => cleanupsByJob.has(leased);

/** Outcomes that cannot be written until deferred functions finish, and when each began waiting. */
const pendingOutcomes = new WeakMap<LeasedJob, Readonly<{ outcome: Outcome; sinceMs: number }>>();

/**
 * Registers a function to call when the run ends. It is called in the current async context, as
 * its job.
 *
 * @param jobs The handler's job, or all jobs of a batch. Events refer to the first.
 * @throws {QueueError} `INVALID_OPTION` if `cleanUp` is not a function.
 */
export function defer(jobs: NonEmptyJobs, cleanUp: () => unknown, emit: Emit): void {
  ignoreRejections(cleanUp, 0);
  if (typeof cleanUp !== "function")
    throw invalidOption("defer()", "a function, such as () => lock.release()", cleanUp);
  const [first] = jobs;
  const deferred = cleanupsByJob.get(first) ?? new CleanupStack();
  for (const leased of jobs) cleanupsByJob.set(leased, deferred);
  const inContext = actAsJob(first, captureContext);
  deferred.add(async () => {
    try {
      await inContext(() => runningCleanupScope.run(deferred, async () => await cleanUp()));
    } catch (thrown) {
      const error = eventErrorWithStack(thrown);
      emit?.({ type: "defer.errored", ...attemptEventFields(first), error });
    }
  });
  if (first.hasRunEnded) void deferred.run();
}

/**
 * Calls the deferred functions of a run whose handler has finished or is suspended.
 *
 * @returns The outcome to write. If a suspended handler returns in the meantime, the first outcome
 * wins.
 */
export async function runCleanups(leased: LeasedJob, outcome: Outcome): Promise<Outcome> {
  if (!pendingOutcomes.has(leased)) setPendingOutcome(leased, outcome);
  await cleanupsByJob.get(leased)?.run();
  return getPendingOutcome(leased) ?? outcome;
}

/** Replaces the outcome that will be written once the handler's `defer` callbacks finish. */
export function setPendingOutcome(leased: LeasedJob, outcome: Outcome): void {
  pendingOutcomes.set(leased, { outcome, sinceMs: monotonicMs() });
}

/**
 * Returns the outcome that will be written once the `defer` callbacks finish. If the job is about
 * to sleep, the time spent in those callbacks is subtracted from the sleep.
 */
export function getPendingOutcome(leased: LeasedJob): Outcome | undefined {
  const { outcome, sinceMs = 0 } = pendingOutcomes.get(leased) ?? {};
  if (outcome?.kind !== "wait") return outcome;
  return { ...outcome, dueInMs: Math.max(0, outcome.dueInMs - (monotonicMs() - sinceMs)) };
}

/**
 * Calls the remaining `defer` callbacks of a handler that the worker has stopped waiting for.
 * Resolves when they finish.
 */
export function runRemainingCleanups(leased: LeasedJob): Promise<void> {
  const deferred = cleanupsByJob.get(leased) ?? new CleanupStack();
  cleanupsByJob.set(leased, deferred);
  return deferred.runRemaining();
}

/** @throws {QueueError} `STEP_MISUSED` if called from one of this run's deferred functions. */
export function assertNotInCleanup(leased: LeasedJob, action: string): void {
  if (hasCleanups(leased) && runningCleanupScope.getStore() === cleanupsByJob.get(leased))
    throw new QueueError(
      "STEP_MISUSED",
      `${action} inside a deferred function, which runs after the run has ended. Use finally instead.`,
    );
}

/** The cleanup functions that one handler call registered with `defer`. They never reject. */
class CleanupStack {
  readonly #pendingCleanups: (() => Promise<void>)[] = [];
  readonly #startedCleanups: Promise<void>[] = [];
  #hasRunEnded = false;
  #forcedCleanup: Promise<void> | undefined;

  add(call: () => Promise<void>): void {
    if (this.#hasRunEnded) this.#startedCleanups.push(call());
    else this.#pendingCleanups.push(call);
  }

  /** Calls the functions one at a time, in reverse order, and waits for all of them. */
  async run(): Promise<void> {
    if (!this.#hasRunEnded) this.#startedCleanups.push(this.#callInReverse());
    // Await them one by one, since a running cleanup function may register another.
    for (const each of this.#startedCleanups) await each;
  }

  /**
   * Calls the cleanup functions that have not started, and waits only for those. Used when the
   * handler or another cleanup function hangs.
   */
  runRemaining(): Promise<void> {
    this.#hasRunEnded = true;
    if (this.#forcedCleanup === undefined && this.#pendingCleanups.length > 0) {
      this.#forcedCleanup = this.#callInReverse();
      this.#startedCleanups.push(this.#forcedCleanup);
    }
    return this.#forcedCleanup ?? Promise.resolve();
  }

  async #callInReverse(): Promise<void> {
    this.#hasRunEnded = true;
    for (let call = this.#pendingCleanups.pop(); call; call = this.#pendingCleanups.pop())
      await call();
  }
}
