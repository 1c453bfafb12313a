/**
 * The SET lists that change a job's state or its due time. Every `update` of the jobs table takes
 * them from here, and only chooses and locks the rows itself (docs/state-machine.md).
 *
 * Each parameter is SQL. A bare column is that of the row at hand, as it was before the update.
 */
import { BLOCKED, NEVER } from "./states.js";

/** A request to cancel wins: unless the job is done, it gets no other status, whether or not its worker has noticed. */
export const unlessCancelled = (status: string): string =>
  `case when cancel_requested_at is null then ${status} else 'cancelled' end`;

/** The three columns that say whether a job has ended. The checks of the table hold them together. */
const toStatus = (status: string): string => `
  status = ${status},
  outcome = nullif(nullif(${status}, 'queued'), 'running'),
  finished_at = case when ${status} not in ('queued', 'running') then statement_timestamp() end`;

// Claims

/** A new lease version fences off every earlier attempt. */
const newLease = (worker: string): string =>
  `lease_version = lease_version + 1, locked_by = ${worker}, started_at = statement_timestamp()`;

/** Starts an attempt of a queued job, for `$worker`. Changes no indexed column (ADR 0009). */
export const toRunning = (leaseEnd: string): string =>
  `status = 'running', attempts = attempts + 1, lease_until = ${leaseEnd}, ${newLease("$worker")}`;

/** Whether a lost job may have another attempt. Otherwise it is ended, and needs no slot. */
export const MAY_RUN_AGAIN = "attempts < max_attempts and cancel_requested_at is null";

/** Counts a lease that has run out, if the condition holds. */
export const countExpiredLease = (hasExpired: string): string =>
  `expired_leases = least(expired_leases + (${hasExpired})::int, 32767)`;

/** Recovers a lost job for `$worker`: starts its next attempt, or ends a job that may not run again. */
export const toRecovered = (leaseEnd: string): string => `
  ${toStatus(`case when ${MAY_RUN_AGAIN} then 'running' else ${unlessCancelled("'failed'")} end`)},
  lease_until = case when ${MAY_RUN_AGAIN} then ${leaseEnd} end, attempts = attempts + (${MAY_RUN_AGAIN})::int,
  ${countExpiredLease("lease_until is not null")}, ${newLease("$worker")}`;

/** Takes a job that may not run, only to settle it as failed. Nobody runs it, so it has no `locked_by`. */
export const toFailing = (leaseEnd: string): string => `
  status = 'running', lease_until = ${leaseEnd},
  ${countExpiredLease("lease_until is not null")}, ${newLease("null")}`;

// Ends of attempts

/**
 * Completes a running job.
 *
 * @param keepsWorker Whether `locked_by` stays, for the journal.
 */
export const toDone = (keepsWorker = false): string =>
  `status = 'done', outcome = 'done', finished_at = statement_timestamp(), lease_until = null,
  locked_by = ${keepsWorker ? "locked_by" : "null"}`;

/**
 * Ends an attempt that has not completed its job.
 *
 * @param status `queued`, `failed` or `cancelled`. A request to cancel wins.
 * @param keepsWorker Whether `locked_by` stays if the job ends, for the journal.
 */
export const endAttempt = (status: string, keepsWorker = false): string => `
  ${toStatus(unlessCancelled(status))}, lease_until = null,
  locked_by = ${keepsWorker ? `case when ${unlessCancelled(status)} <> 'queued' then locked_by end` : "null"}`;

/** Queues a running job again. A request to cancel wins. */
export const TO_QUEUED = endAttempt("'queued'");

// Changes by an operator

/** Whether no worker may write for the job: it waits, it has failed, or its worker has lost it. */
const IS_FREE = "(status <> 'running' or lease_until <= statement_timestamp())";

/** Cancels a job. If a worker holds the job, that worker is only asked to end it. */
export const TO_CANCELLED = `
  cancel_requested_at = coalesce(cancel_requested_at, statement_timestamp()),
  ${toStatus(`case when ${IS_FREE} then 'cancelled' else status end`)},
  lease_until = case when not ${IS_FREE} then lease_until end,
  -- If the worker was lost, its lease version ends too, as when another worker takes the job over.
  lease_version = lease_version + (${IS_FREE} and status = 'running')::int`;

/** Records that a job is cancelled in favour of a newer one. Its follow-up gets this as `isReplaced`. */
export const markReplaced = (condition?: string): string =>
  assign("replaced_at", "statement_timestamp()", condition);

/** Blocks a job. A failed job that is blocked no longer holds its ordering key. */
export const block = (condition?: string): string => assign("blockers", `${BLOCKED}`, condition);

/**
 * Queues a failed or cancelled job again, due now, with all its attempts and without a deadline.
 *
 * The lease version stays: the next claim raises it, and no worker writes for a job that is not
 * running. The errors stay as the job's history. A job with an ordering key is blocked, since another
 * job of that key may be open.
 */
export const TO_REQUEUED = `
  status = 'queued', outcome = null, finished_at = null, ${dueAt("statement_timestamp()")},
  blockers = case when ordering_key is null then 0 else ${BLOCKED} end,
  attempts = 0, expired_leases = 0, cancel_requested_at = null, followed_up_at = null, started_at = null, locked_by = null,
  start_by = null, replaced_at = null`;

// Due times

/** Sets a column. With a condition, the rows that do not meet it keep their value. */
function assign(column: string, value: string, condition: string | undefined): string {
  if (condition === undefined) return `${column} = ${value}`;
  return `${column} = case when ${condition} then ${value} else ${column} end`;
}

/**
 * Makes a job due at a time that is at most ten years away, or {@link NEVER}. Only an enqueue gives
 * other times, which need {@link unshiftedAt}.
 *
 * @param waitsFor A `WaitsFor`: why the job is not due before.
 * @param condition Rows that do not meet it keep their time.
 */
export function dueAt(at: string, waitsFor = "null", condition?: string): string {
  return Object.entries({ available_at: at, waits_for: waitsFor, unshifted_at: "null" })
    .map(([column, value]) => assign(column, value, condition))
    .join(", ");
}

/**
 * Makes a job due because something has come that it waits for. If the job is still running, its due
 * time then lies after its start. So the wake-up is not lost when that run ends: see {@link toWaiting}.
 */
export const WAKE = dueAt("greatest(clock_timestamp(), started_at + interval '1 microsecond')");

/** A job is due before it starts. Only {@link WAKE} changes the due time of a running job. */
const WAS_WOKEN = "available_at > started_at";

/**
 * Queues a running job until it is woken, or until `until` if that is not null. A job that was woken
 * while it ran is due at once. The attempt is not counted.
 */
export const toWaiting = (until: string, waitsFor: string): string => `
  ${TO_QUEUED}, attempts = greatest(attempts - 1, 0),
  ${dueAt(`case when ${WAS_WOKEN} then statement_timestamp() else coalesce(${until}, ${NEVER}) end`, waitsFor)}`;

/**
 * Lets a blocked job run, not before `earliest`, which must not lie in the future.
 *
 * A job of a queue with `perKey` keeps its time: no scan position passes it there.
 */
export const unblock = (earliest: string): string => `
  blockers = 0,
  available_at = case when line_checked_at is null then greatest(available_at, ${earliest}) else available_at end`;

/** Puts a job into the line of its limit key if it is due, and before that line otherwise. */
export const CHECK_LINE = "line_checked_at = statement_timestamp()";

/** Takes a job out of its line until {@link CHECK_LINE}. It keeps its due time, and so its place. */
export const SET_ASIDE = "line_checked_at = 'infinity'";

/**
 * A job's errors with room for one more: the last ten are kept. What is not a
 * list, as somebody may have written it, is dropped: no attempt could end.
 */
export const boundedHistory = `
  case when jsonb_typeof(error_history) is distinct from 'array' then '[]'
    when jsonb_array_length(error_history) >= 10 then error_history - 0
    else error_history end`;

/** What the row at hand adds to the error of its attempt: when that ended and began, and on which worker. */
export const attemptFacts = `jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by))`;
