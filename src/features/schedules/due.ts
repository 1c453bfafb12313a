/**
 * Shared by code-defined and user schedules: decides which occurrences become jobs, and runs the
 * transaction that enqueues them.
 */
import type { EventOccurrence, QueueEvent } from "../../base/events.js";
import type { EnqueuedJob } from "../../base/instrumentation.js";
import { DeadlineError, startTimer, timing, withDeadline } from "../../base/time.js";
import {
  drizzleExecutor,
  type Executor,
  type PgDatabase,
  type PgTransaction,
} from "../../db/executor.js";
import { serverStatement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { WriteTransactions } from "../../db/transactions/write-transaction.js";
import { isQueueError } from "../../errors.js";
import type { ValidScheduleRules } from "./define.js";
import type { Occurrences } from "./occurrences.js";

interface DueOccurrence {
  readonly dueMs: number;
  /** How many scheduled times just before this one were missed and will not be caught up on. */
  readonly missed: number;
  /** Why this occurrence is skipped. Undefined if it is enqueued. */
  readonly skipped: "late" | "overlap" | undefined;
}

/** The occurrences that one transaction handles, and the schedule's due times afterwards. */
export interface DueOccurrences {
  /** Sorted oldest first. */
  readonly due: readonly DueOccurrence[];
  readonly lastDueMs: number;
  readonly nextDueMs: number | null;
}

/** A schedule's state, read under its row lock. */
export interface ScheduleState {
  readonly lastDueMs: number;
  readonly nowMs: number;
  /** True if the schedule's previous job is still queued or running. */
  readonly isUnfinished: boolean;
}

/**
 * Limits how many jobs a schedule enqueues at once when catching up, so that the transaction does
 * not time out. The next transaction enqueues the rest.
 */
const MAX_OCCURRENCES_PER_TRANSACTION = 50;

/** Decides which of a schedule's due times get a job now, and which are skipped. */
export function findDueOccurrences(
  occurrences: Occurrences,
  rules: ValidScheduleRules,
  state: ScheduleState,
): DueOccurrences {
  const times = occurrences
    .latestBetween(state.lastDueMs, state.nowMs, rules.maxDueOccurrences)
    .slice(0, MAX_OCCURRENCES_PER_TRANSACTION);
  const lastDueMs = times.at(-1) ?? state.lastDueMs;
  const overlap = state.isUnfinished && rules.skipsOverlap ? "overlap" : undefined;
  return {
    due: times.map((dueMs, index) => ({
      dueMs,
      missed: index === 0 ? occurrences.countBetween(state.lastDueMs, dueMs) : 0,
      skipped: state.nowMs - dueMs > rules.maxLateMs ? "late" : overlap,
    })),
    lastDueMs,
    nextDueMs: occurrences.nextAfter(lastDueMs) ?? null,
  };
}

/** Whether an occurrence was enqueued or skipped. */
export interface OccurrenceResult extends Pick<DueOccurrence, "dueMs" | "missed"> {
  /** The enqueued job, or the reason why the occurrence was skipped. */
  readonly job: EnqueuedJob | "overlap" | "late" | "conflict";
}

/**
 * Skips an occurrence whose idempotency key is used by a job with a different payload. That job
 * exists until it is pruned, so a retry would not help.
 *
 * @throws any other error.
 */
function skipOnKeyConflict(error: unknown): "conflict" {
  if (isQueueError(error, "IDEMPOTENCY_CONFLICT")) return "conflict";
  throw error;
}

/** The values to write to a schedule's row after its due occurrences are handled. */
export interface ScheduleUpdate extends Omit<DueOccurrences, "due"> {
  /** The latest job that was enqueued. Null if all occurrences were skipped. */
  readonly jobId: number | null;
}

/**
 * Enqueues a job for each due time of a schedule, oldest first. If the limit on waiting jobs is
 * reached partway, it keeps the jobs enqueued so far, and the rest stay due. With a rollback, a
 * schedule that has more due times than that limit could never catch up.
 *
 * @throws Errors of `enqueue`. `BACKLOG_FULL` only for the first occurrence.
 */
export async function enqueueOccurrences(
  { due, lastDueMs, nextDueMs }: DueOccurrences,
  enqueue: (dueMs: number) => Promise<EnqueuedJob>,
): Promise<ScheduleUpdate & { readonly results: readonly OccurrenceResult[] }> {
  const results: OccurrenceResult[] = [];
  let jobId: number | null = null;
  for (const { dueMs, missed, skipped } of due) {
    try {
      const job = skipped ?? (await enqueue(dueMs).catch(skipOnKeyConflict));
      if (typeof job !== "string") jobId = job.id;
      results.push({ dueMs, missed, job });
    } catch (error) {
      const last = results.at(-1);
      if (last === undefined || !isQueueError(error, "BACKLOG_FULL")) throw error;
      return { results, jobId, lastDueMs: last.dueMs, nextDueMs: dueMs };
    }
  }
  return { results, jobId, lastDueMs, nextDueMs };
}

/** Builds the `schedule.enqueued` or `schedule.skipped` event for an occurrence. */
export function toOccurrenceEvent(
  schedule: Omit<EventOccurrence, "dueAt">,
  { dueMs, missed, job }: OccurrenceResult,
): QueueEvent {
  const occurrence = { ...schedule, dueAt: new Date(dueMs), missed };
  return typeof job === "string"
    ? { type: "schedule.skipped", ...occurrence, reason: job }
    : { type: "schedule.enqueued", ...occurrence, jobId: job.id, created: job.created };
}

/** Dependencies shared by the components of a running scheduler. */
export interface SchedulerContext {
  readonly db: PgDatabase;
  readonly tables: TableNames;
  readonly emit: (event: QueueEvent) => void;
  readonly writeTransactions: WriteTransactions;
  /** Whether the scheduler was stopped, so that no transaction may begin. */
  readonly isStopped: () => boolean;
  /** How long to wait for a pool connection. @default `timing.responseTimeoutMs` */
  readonly connectTimeoutMs?: number | undefined;
}

const FIND_ROLLBACK = serverStatement(
  "find_rollback",
  "select 1 where pg_catalog.pg_xact_status($id::text::xid8) = 'aborted'",
);

/** @throws If the transaction was rolled back, although a wrapper reported success. */
async function assertNotRolledBack(db: PgDatabase, id: string | null): Promise<void> {
  const query = drizzleExecutor(db, false).run(FIND_ROLLBACK({ id }));
  const rows = await withDeadline(timing.responseTimeoutMs, "confirming a commit", query);
  if (rows.length > 0) throw new Error("A wrapper of db.transaction hid a rollback.");
}

/**
 * Runs `work` in a transaction, with timeouts for acquiring the connection and for the transaction
 * itself. The latter is enforced by both client and server.
 *
 * @param needsConfirmation Whether the result is reported as committed. If so, a wrapper of
 * `db.transaction` is not trusted.
 */
export async function transactWithTimeout<T>(
  context: SchedulerContext,
  work: (executor: Executor, tx: PgTransaction) => Promise<T>,
  needsConfirmation: (value: T) => boolean = () => false,
): Promise<T> {
  const { db, writeTransactions, isStopped, connectTimeoutMs = timing.responseTimeoutMs } = context;
  let result: { readonly value: T; readonly transactionId: string | null } | undefined;
  let workError: Error | undefined;
  let hasTimedOut = false;
  let cancelTimer = (): void => {};
  const connectTimeout = new Promise<never>((_, reject) => {
    cancelTimer = startTimer(connectTimeoutMs, () => {
      hasTimedOut = true;
      reject(new DeadlineError(`No pool connection available after ${connectTimeoutMs} ms.`));
    });
  });
  // Bounds how long a frozen process can keep a schedule's row locked.
  const limitMs = (): number => timing.responseTimeoutMs;
  const run = writeTransactions.run(limitMs, async (tx, { isLost, abort, transactionId }) => {
    cancelTimer();
    // The pool may provide a connection long after the wait for it timed out.
    if (hasTimedOut || isStopped()) throw new Error("The scheduler timed out or was stopped.");
    cancelTimer = startTimer(limitMs(), () =>
      abort?.(new DeadlineError(`No response after ${limitMs()} ms: scheduler transaction.`)),
    );
    // With `letDatabaseSleep`, idle workers resume polling when this process uses the queue.
    // Passing `false` exempts the scheduler's own queries from that. An enqueue still wakes the
    // workers.
    const value = await work(drizzleExecutor(tx, false), tx).catch((error: Error) => {
      workError = error;
      throw error;
    });
    if (isLost()) throw new Error("The connection was lost before the transaction was complete.");
    result = { value, transactionId };
  });
  try {
    await Promise.race([run, connectTimeout]);
  } finally {
    cancelTimer();
    // Prevent an unhandled rejection: after a timeout, nothing awaits this promise.
    run.catch(() => undefined);
  }
  if (result === undefined)
    throw workError ?? new Error("A wrapper of db.transaction hid an error.");
  if (!(await run).isCommitCertain && needsConfirmation(result.value))
    await assertNotRolledBack(db, result.transactionId);
  return result.value;
}
