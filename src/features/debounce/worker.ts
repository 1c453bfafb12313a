/**
 * Cancels outdated jobs, those superseded by a newer debounced job, and prevents them from
 * committing (see `outdated-sql.ts`).
 *
 * Invariant: an outdated job's commit never succeeds. An enqueue takes a shared lock on the older
 * job's row, and a commit locks that row exclusively before checking for a newer job. So the
 * enqueue commits either before the check or after the job's commit. An enqueue that could not see
 * the older job takes no such lock (ADR 0025).
 */
import { sleep } from "../../base/time.js";
import type { Executor } from "../../db/executor.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import type { ClaimedJob } from "../../engine/claim/result.js";
import type { GuardedWork, TransactionResult } from "../../engine/commit/guarded-transaction.js";
import type { JobTransactions } from "../../engine/commit/job-transaction.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { LeasedJob } from "../../engine/lease/leased-job.js";
import type { KeyRange, OrderingKey } from "../../row/heads.js";
import {
  type CancelsRunningNames,
  cancelOutdated,
  newerJobQuery,
  tryLockJob,
} from "./outdated-sql.js";

/** Selects the job names, including former names, whose definitions set `cancelsRunning`. */
export function getCancelsRunningNames(
  jobs: JobMap,
  names: readonly string[],
): CancelsRunningNames {
  const entries = names.map((name) => [name, currentJobName(jobs, name)] as const);
  return Object.fromEntries(entries.filter(([, name]) => jobs[name]?.debounce?.cancelsRunning));
}

interface DebounceWorker extends WorkerFeature {
  /** Runs a handler's transaction. Rolls it back if a `cancelsRunning` enqueue replaced the job. */
  readonly jobTransactions: JobTransactions;
  /**
   * Cancels each `cancelsRunning` job that has a job of the same name waiting behind it. Searches
   * the ordering keys in `keys` and in `range`.
   */
  readonly cancelOutdated?: (
    executor: Executor,
    keys: readonly OrderingKey[],
    range?: KeyRange,
  ) => Promise<void>;
}

/**
 * The maximum number of times that a handler's `commit` tries to lock its job's row. A try can fail
 * because a lease renewal or a step has locked the row briefly.
 */
const MAX_LOCK_TRIES = 10;
const LOCK_RETRY_DELAY_MS = 10;
/** The poll interval while a handler's commit waits for an enqueue to unlock the job's row. */
const LOCK_POLL_INTERVAL_MS = 50;

/**
 * Implements the debounce option `cancelsRunning`: the worker cancels a job once its replacement
 * has been enqueued.
 *
 * @param cancel Signals cancellation to a job that this worker has leased.
 */
export function debounceWorker(
  context: WorkerContext,
  cancel: (leased: LeasedJob) => void,
): DebounceWorker {
  const { tables, jobTransactions, connectionFor, reportError } = context;
  const names = getCancelsRunningNames(context.jobs, context.names);
  if (Object.keys(names).length === 0) return { jobTransactions };
  /** Jobs to cancel before their handler starts, since their replacement is already enqueued. */
  const outdatedAtClaim = new WeakSet<ClaimedJob>();

  /** Returns the job's ordering key, or an empty list if `cancelsRunning` does not apply. */
  const cancellableKeys = ({ name, queue, orderingKey }: ClaimedJob): readonly OrderingKey[] =>
    orderingKey !== null && Object.hasOwn(names, name) ? [{ queue, key: orderingKey }] : [];
  const isCancellable = ({ job }: LeasedJob): boolean => cancellableKeys(job).length > 0;

  const lockWithRetries = async (executor: Executor, { job }: LeasedJob): Promise<boolean> => {
    for (let tried = 1; !(await tryLockJob(executor, tables, job)); tried += 1) {
      if (tried === MAX_LOCK_TRIES) return false;
      await sleep(LOCK_RETRY_DELAY_MS);
    }
    return true;
  };

  /** Polls until the transaction that locked the job's row ends, or the attempt is aborted. */
  const waitForEnqueue = async (leased: LeasedJob): Promise<void> => {
    while (leased.abortReason === undefined) {
      await sleep(LOCK_POLL_INTERVAL_MS);
      try {
        const isFree = await tryLockJob(connectionFor("short"), tables, leased.job);
        const newer = await connectionFor("short").run(newerJobQuery(tables, names, leased.job));
        if (newer.length > 0) return cancel(leased);
        if (isFree) return;
      } catch (error) {
        reportError("wait for an enqueue", error, LOCK_POLL_INTERVAL_MS);
      }
    }
  };

  /**
   * Runs the handler's transaction, unless another enqueue has replaced the job.
   *
   * If that enqueue is uncommitted or cannot be seen, this rolls back, waits for it and calls the
   * app's callback again. Waiting inside could deadlock, since the enqueuer may need a row that the
   * handler has written.
   */
  async function runUnlessOutdated<T>(
    leased: LeasedJob,
    work: GuardedWork<T>,
  ): Promise<TransactionResult<T>> {
    let mustWait = false;
    const result = await jobTransactions.run(leased, {
      ...work,
      async beforeGuard(executor, readLatest = (query) => executor.run(query)) {
        const isLocked = await lockWithRetries(executor, leased);
        // Use a separate statement, so that its snapshot is taken after the lock is acquired.
        const newer = isLocked && (await readLatest(newerJobQuery(tables, names, leased.job)));
        mustWait = !newer;
        if (!newer) throw new Error("A newer enqueue has not committed yet.");
        if (newer.length === 0) return;
        cancel(leased);
        throw leased.abortReason as Error;
      },
    });
    if (!mustWait) return result;
    await waitForEnqueue(leased);
    if (leased.abortReason) return { status: "none", error: leased.abortReason };
    return runUnlessOutdated(leased, work);
  }

  return {
    jobTransactions: {
      run: (leased, work) =>
        work.guard !== undefined && leased instanceof LeasedJob && isCancellable(leased)
          ? runUnlessOutdated(leased, work)
          : jobTransactions.run(leased, work),
    },
    // Also check the keys of this worker's own jobs, since paging through all keys can take long.
    async cancelOutdated(executor, keys, range) {
      const ownJobs = [...context.leasedJobs.all()].filter(isCancellable);
      const all = [...keys, ...ownJobs.flatMap(({ job }) => cancellableKeys(job))];
      const ids = new Set(await cancelOutdated(executor, tables, names, { keys: all, range }));
      for (const leased of ownJobs) if (ids.has(leased.job.id)) cancel(leased);
    },
    async checkClaim({ jobs }) {
      const keys = jobs.flatMap(cancellableKeys);
      if (keys.length === 0) return new Map();
      try {
        const ids = await cancelOutdated(connectionFor("short"), tables, names, { keys });
        for (const job of jobs) if (ids.includes(job.id)) outdatedAtClaim.add(job);
      } catch (error) {
        // The check for newer jobs that replace these has failed. Start them anyway: it is repeated
        // later, and always before a job commits.
        reportError("cancel outdated jobs", error);
      }
      return new Map();
    },
    beforeRun(jobs) {
      for (const leased of jobs) if (outdatedAtClaim.has(leased.job)) cancel(leased);
    },
  };
}
