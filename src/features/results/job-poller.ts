/**
 * Polls jobs until they finish, for `waitForJob` and `watch`. A poller awaits one query at a time,
 * which serves all of its subscribers that are due.
 */
import { canCallersShareIo } from "../../base/async-context.js";
import { eventError } from "../../base/event-error.js";
import { runTracedInBackground } from "../../base/instrumentation.js";
import { checkInteger, invalidOption } from "../../base/options.js";
import {
  createRetryBackoff,
  createWakeableTimer,
  monotonicMs,
  timing,
  withDeadline,
} from "../../base/time.js";
import { getPoolIdentity } from "../../db/destination.js";
import { sqlState } from "../../db/errors/sql-errors.js";
import { drizzleExecutor, isTransaction, type PgExecutor } from "../../db/executor.js";
import { isQueueError, usageError } from "../../errors.js";
import type { JobWatchDeps } from "./define.js";
import { type OutputPage, pageKey } from "./output-pages.js";
import {
  createPollQuery,
  type JobPollRequest,
  type JobPollResult,
  type JobSnapshot,
  PREPARED_TX_ID,
} from "./sql.js";
import type { VisibilityCheck } from "./tenant-scope.js";

/**
 * One poller per queue object and pool. Output readers have a separate poller, so that other
 * subscribers need neither the output table nor a grant on it.
 */
const sharedPollers = {
  states: new WeakMap<JobWatchDeps, WeakMap<object, SubscribeToJob>>(),
  output: new WeakMap<JobWatchDeps, WeakMap<object, SubscribeToJob>>(),
};

/**
 * Polls a job until it finishes.
 *
 * Jobs normally share the poller of their queue and pool, which runs in the async context of
 * `createQueue`. A job gets its own poller, in the caller's context, in two cases:
 *
 * - App code chooses the database, possibly based on the async context.
 * - The runtime does not let work outlive a request.
 *
 * @param caller The calling function's name, for error messages.
 * @returns A function that unsubscribes.
 * @throws {QueueError} `INVALID_OPTION` if `db` is not a database, or the id is invalid.
 */
export function subscribeToJob(
  deps: JobWatchDeps,
  caller: string,
  db: PgExecutor,
  subscriber: JobSubscriber,
): () => void {
  if (typeof (db as Partial<PgExecutor> | undefined)?.execute !== "function")
    throw invalidOption(`${caller}: db`, "a Drizzle database", db);
  if (isTransaction(db))
    throw usageError(
      `${caller}: db must be the database, not a transaction. Commit first: the job cannot start until then.`,
    );
  checkInteger(`${caller}: the job's id`, subscriber.id, 1, Number.MAX_SAFE_INTEGER);
  const pool = canCallersShareIo() ? getPoolIdentity(db) : undefined;
  if (pool === undefined) return createDbPoller(deps, db, false)(subscriber);
  const pollersByQueue = sharedPollers[subscriber.position === undefined ? "states" : "output"];
  const pollersByPool = pollersByQueue.get(deps) ?? new WeakMap<object, SubscribeToJob>();
  const subscribe = pollersByPool.get(pool) ?? createDbPoller(deps, db, true);
  pollersByQueue.set(deps, pollersByPool.set(pool, subscribe));
  const start = (): (() => void) => subscribe(subscriber);
  return deps.inContext(() => runTracedInBackground(deps.aroundHook, "waits", start));
}

function createDbPoller(deps: JobWatchDeps, db: PgExecutor, isShared: boolean): SubscribeToJob {
  const poll = createPollQuery(deps.tables);
  const executor = drizzleExecutor(db);
  return createJobPoller({
    isShared,
    poll: (batch) => poll(executor, batch),
    onError: (error, retryInMs) =>
      deps.emit?.({
        type: "statement.errored",
        statement: "look at jobs",
        error: eventError(error),
        retryInMs: Math.round(retryInMs),
      }),
  });
}

/**
 * Adds a subscriber to a poller, and returns a function that removes it. A poller without
 * subscribers sends no queries.
 */
type SubscribeToJob = (subscriber: JobSubscriber) => () => void;

interface JobPollerOptions {
  /** False if the poller serves a single job, which is then polled less often. */
  readonly isShared: boolean;
  readonly poll: (jobs: readonly JobPollRequest[]) => Promise<JobPollResult>;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** Jobs beyond this limit wait for the next poll. */
const MAX_JOBS_PER_POLL = 10_000;

export function createJobPoller({ isShared, poll, onError }: JobPollerOptions): SubscribeToJob {
  /** Ordered with the least recently polled job first. */
  const jobs = new Set<PolledJob>();
  const timer = createWakeableTimer();
  const backoff = createRetryBackoff({ firstMs: 100 });
  let earliestPollAtMs = 0;
  let isRunning = false;

  const msUntilNextPoll = (): number => {
    let dueMs = Infinity;
    for (const job of jobs) dueMs = Math.min(dueMs, job.nextPollAtMs);
    return Math.max(dueMs, earliestPollAtMs) - monotonicMs();
  };

  const pollBatch = async (batch: readonly PolledJob[]): Promise<void> => {
    earliestPollAtMs = monotonicMs() + (batch[0]?.minIntervalMs ?? MIN_POLL_INTERVAL_MS);
    if (batch.length === 0) return;
    const pending = poll(batch.map((job) => job.pollRequest));
    const result = await withDeadline(timing.responseTimeoutMs, "polling jobs", pending);
    backoff.reset();
    // The subscriber may have unsubscribed while the query was in flight.
    for (const job of batch) if (jobs.has(job) && job.handlePollResult(result)) jobs.delete(job);
  };

  const pollDueJobs = async (): Promise<void> => {
    const nowMs = monotonicMs();
    const batch = [...jobs]
      .filter((job) => job.isAlmostDue(nowMs) && job.subscriber.hasUnreadUpdate?.() !== true)
      .slice(0, MAX_JOBS_PER_POLL);
    for (const job of batch) {
      jobs.delete(job);
      jobs.add(job);
      job.scheduleNextPoll(nowMs);
    }
    try {
      await pollBatch(batch);
    } catch (error) {
      if (isPermanentError(error)) {
        for (const job of batch) if (jobs.delete(job)) job.subscriber.onError(error);
        return;
      }
      const retryInMs = backoff.recordError();
      earliestPollAtMs = monotonicMs() + retryInMs;
      onError(error, retryInMs);
    }
  };

  const run = async (): Promise<void> => {
    isRunning = true;
    while (jobs.size > 0) {
      // Wakes early when a subscriber is added or removed.
      await timer.sleep(msUntilNextPoll());
      if (jobs.size > 0 && msUntilNextPoll() <= 0) await pollDueJobs();
    }
    isRunning = false;
  };

  return (subscriber) => {
    const job = new PolledJob(subscriber, isShared);
    jobs.add(job);
    if (isRunning) timer.wake();
    else void run();
    return () => {
      if (jobs.delete(job)) timer.wake();
    };
  };
}

/**
 * Matches the errors of node-postgres, postgres.js and PGlite after the app has closed its pool.
 */
const POOL_CLOSED_PATTERN = /after calling end|CONNECTION_ENDED|is closed/;

/** True for errors that a retry cannot fix, such as a missing table or privilege. */
const isPermanentError = (error: unknown): boolean =>
  isQueueError(error) ||
  /^(28|3D|42)/.test(sqlState(error) ?? "") ||
  (error instanceof Error && POOL_CLOSED_PATTERN.test(error.message));

/** A `waitForJob` or `watch` call that receives the poll results for one job. */
export interface JobSubscriber extends JobPollRequest {
  /**
   * Receives the job's state (`missing` if it was deleted) and any new output. Not called again
   * once the job has finished and all output is delivered.
   */
  readonly onUpdate: (job: JobSnapshot | "missing", page?: OutputPage) => void;
  /**
   * Set unless the reader may see all jobs. A job that fails this check is reported as missing.
   */
  readonly isVisibleToTenant?: VisibilityCheck | undefined;
  /**
   * Backpressure: true while the last update is unconsumed. The job is not polled for this
   * subscriber meanwhile.
   */
  readonly hasUnreadUpdate?: () => boolean;
  /** Receives a non-retryable error, which ends the subscription. */
  readonly onError: (error: unknown) => void;
}

/** At most 18 polls per second. */
const MIN_POLL_INTERVAL_MS = 55;
/**
 * Job output is polled at most 22 times per second. Together with a worker's 25 output writes, a
 * process stays under 50 statements per second.
 */
const MIN_OUTPUT_POLL_INTERVAL_MS = 45;
const MAX_POLL_INTERVAL_MS = 1_000;
/** The longest gap between polls for output. A queued job writes none, so it is polled less. */
const MAX_OUTPUT_POLL_INTERVAL_MS = { running: 80, waiting: 500 };
/**
 * The poll interval, as a fraction of the time since the subscription began or the job last wrote
 * output.
 */
const POLL_BACKOFF_RATIO = 1 / 20;
/**
 * The poll interval as a fraction of the time waited so far, for a job that is polled on its own.
 * This gives 36 polls in 20 s, within Cloudflare's limit of 50 subrequests.
 */
const UNSHARED_POLL_BACKOFF = 1 / 5;
/** Maximum poll interval of a single-job poller while the job is writing output. */
const SINGLE_JOB_OUTPUT_POLL_MS = 200;

/** True if the job is done, failed, cancelled or deleted. */
export const hasEnded = (job: JobSnapshot | "missing"): boolean =>
  job === "missing" || (job.status !== "queued" && job.status !== "running");

/** The polling schedule and last known job state of one subscriber. */
class PolledJob {
  /** When the next poll is due, on the monotonic clock. */
  nextPollAtMs = monotonicMs();
  #backoffStartMs = this.nextPollAtMs;
  readonly subscriber: JobSubscriber;
  readonly #sharesPoller: boolean;
  #lastSnapshot: JobSnapshot | undefined;
  #hasUnreadOutput = false;
  /** Set if the job's row is missing: the open transactions that may still commit its insert. */
  #openTransactions: readonly string[] | undefined;

  constructor(subscriber: JobSubscriber, isShared: boolean) {
    this.#sharesPoller = isShared;
    this.subscriber = subscriber;
  }

  get minIntervalMs(): number {
    return this.#watchesOutput ? MIN_OUTPUT_POLL_INTERVAL_MS : MIN_POLL_INTERVAL_MS;
  }

  get #watchesOutput(): boolean {
    return this.subscriber.position !== undefined;
  }

  get pollRequest(): JobPollRequest {
    const { id, includeUnfinished, position } = this.subscriber;
    const { name, key } = this.#lastSnapshot ?? this.subscriber;
    // Until the job's creation time is known, fetch its row even if it is unfinished. That time
    // reveals if another job later reuses the id.
    return {
      id,
      name,
      key,
      position,
      hasUnreadRows: this.#hasUnreadOutput,
      ...(this.#needsTenantCheck() && { includeTenant: true }),
      includeUnfinished: includeUnfinished || this.#lastSnapshot === undefined,
    };
  }

  /** True once half of the poll interval has passed. Polling early lets more jobs share a query. */
  isAlmostDue(nowMs: number): boolean {
    return this.nextPollAtMs - nowMs <= this.#intervalMs(nowMs) / 2;
  }

  scheduleNextPoll(nowMs: number): void {
    this.nextPollAtMs = nowMs + this.#intervalMs(nowMs);
  }

  /**
   * Passes a poll result to the subscriber.
   *
   * @returns True if the subscription is finished.
   */
  handlePollResult({ found, writers, pages }: JobPollResult): boolean {
    const job = found.get(this.subscriber.id);
    if (job === undefined || (job === "missing" && !this.#isJobDeleted(writers))) return false;
    const page = pages?.get(pageKey(this.subscriber));
    try {
      if (!this.#isHiddenFromTenant(job, page) && (job === "missing" || !this.#isReusedId(job)))
        return this.#notifySubscriber(job, page);
      this.subscriber.onUpdate("missing");
    } catch (error) {
      // The error concerns this subscriber, not the others that share the poll.
      this.subscriber.onError(error);
    }
    return true;
  }

  /**
   * True until the subscriber's access to the job has been checked. A job's tenant never changes,
   * so one check is enough.
   */
  #needsTenantCheck(): boolean {
    return this.subscriber.isVisibleToTenant !== undefined && this.#lastSnapshot === undefined;
  }

  #isHiddenFromTenant(job: JobSnapshot | "missing", page: OutputPage | undefined): boolean {
    return this.#needsTenantCheck() && !this.subscriber.isVisibleToTenant?.(job, page);
  }

  #notifySubscriber(job: JobSnapshot | "missing", page: OutputPage | undefined): boolean {
    if (page !== undefined || this.#hasJobJustStarted(job)) this.#pollSooner();
    if (job !== "missing") this.#lastSnapshot = job;
    this.#hasUnreadOutput = page?.hasMore === true;
    this.subscriber.onUpdate(job, page);
    return hasEnded(job) && !this.#hasUnreadOutput;
  }

  #hasJobJustStarted(job: JobSnapshot | "missing"): boolean {
    if (!this.#watchesOutput || job === "missing") return false;
    return job.status === "running" && this.#lastSnapshot?.status === "queued";
  }

  /** Shortens the poll interval, because more output is likely. */
  #pollSooner(): void {
    if (this.#sharesPoller) this.#backoffStartMs = monotonicMs();
    const delayMs = this.#sharesPoller ? 0 : SINGLE_JOB_OUTPUT_POLL_MS;
    this.nextPollAtMs = Math.min(this.nextPollAtMs, monotonicMs() + delayMs);
  }

  /** After a restore or failover, a new job may reuse the id of a lost one. */
  #isReusedId({ createdUs }: JobSnapshot): boolean {
    const before = this.#lastSnapshot?.createdUs;
    return typeof before === "number" && typeof createdUs === "number" && before !== createdUs;
  }

  #intervalMs(nowMs: number): number {
    const ratio = this.#sharesPoller ? POLL_BACKOFF_RATIO : UNSHARED_POLL_BACKOFF;
    const backoffMs = (nowMs - this.#backoffStartMs) * ratio;
    return Math.min(this.#maxIntervalMs(), Math.max(this.minIntervalMs, backoffMs));
  }

  #maxIntervalMs(): number {
    if (!this.#watchesOutput || !this.#sharesPoller) return MAX_POLL_INTERVAL_MS;
    const state = this.#lastSnapshot?.status === "running" ? "running" : "waiting";
    return MAX_OUTPUT_POLL_INTERVAL_MS[state];
  }

  /**
   * Decides whether a job that the poll did not find is permanently gone. Its enqueue may just be
   * uncommitted, or a replica may lag.
   *
   * If no poll has ever found the job, this waits for the transactions that were writing to the
   * jobs table during the first poll. Once they have all ended, the job cannot appear any more.
   */
  #isJobDeleted(writers: JobPollResult["writers"]): boolean {
    if (writers === null) return false;
    const earlier = this.#openTransactions;
    if (this.#lastSnapshot !== undefined || earlier?.length === 0) return true;
    this.#openTransactions = writers.filter(
      (id) => id === PREPARED_TX_ID || earlier === undefined || earlier.includes(id),
    );
    return false;
  }
}
