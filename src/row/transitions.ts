/**
 * The SET lists for every change of a job's state or due time. Statements that update jobs use
 * these, and only select and lock the rows themselves (docs/contributing/state-machine.md).
 *
 * String parameters are SQL expressions. Unqualified columns refer to the row before the update.
 */
import { realDueAtSql, unshiftedDueAtSql } from "./legacy-due-times.js";
import { BLOCKED, NEVER_DUE } from "./states.js";
import { EARLIER_CUT_OFF_AT_SQL, FIRST_DUE_AT_SQL } from "./wait-times.js";

/**
 * SQL for a job's new status: `cancelled` if it has a cancel request, even one that its worker has
 * not noticed, and otherwise `status`. Not used for `done`, which wins over a cancel request.
 */
export const statusOrCancelled = (status: string): string =>
  `case when cancel_requested_at is null then ${status} else 'cancelled' end`;

/**
 * Sets `status`, `outcome` and `finished_at` together, as the table's check constraints require.
 */
const setStatus = (status: string): string => `
  status = ${status},
  outcome = nullif(nullif(${status}, 'queued'), 'running'),
  finished_at = case when ${status} not in ('queued', 'running') then statement_timestamp() end`;

// Claims

/** Assigns the job to a worker. The new lease version makes writes by earlier attempts fail. */
const setNewLease = (worker: string): string =>
  `lease_version = lease_version + 1, locked_by = ${worker}, started_at = statement_timestamp()`;

/** Starts an attempt of a queued job, for `$worker`. Changes no indexed column (ADR 0009). */
export const setRunning = (leaseEnd: string): string =>
  `status = 'running', attempts = attempts + 1, lease_until = ${leaseEnd}, ${setNewLease("$worker")}`;

/**
 * Whether a job with an expired lease gets another attempt. If not, recovery fails or cancels it
 * without using a worker slot.
 */
export const MAY_RUN_AGAIN = "attempts < max_attempts and cancel_requested_at is null";

export const incrementExpiredLeases = (hasExpired: string): string =>
  `expired_leases = least(expired_leases + (${hasExpired})::int, 32767)`;

/**
 * Recovers a job with an expired lease: starts its next attempt on `$worker`, or fails or cancels
 * it if it may not run again.
 */
export const setLeaseRecovered = (leaseEnd: string): string => `
  ${setStatus(`case when ${MAY_RUN_AGAIN} then 'running' else ${statusOrCancelled("'failed'")} end`)},
  lease_until = case when ${MAY_RUN_AGAIN} then ${leaseEnd} end, attempts = attempts + (${MAY_RUN_AGAIN})::int,
  ${incrementExpiredLeases("lease_until is not null")}, ${setNewLease("$worker")}`;

/**
 * Leases a job only so that it can be settled as failed. No handler runs, so `locked_by` is null.
 */
export const setLeasedToFailJob = (leaseEnd: string): string => `
  status = 'running', lease_until = ${leaseEnd},
  ${incrementExpiredLeases("lease_until is not null")}, ${setNewLease("null")}`;

// Settling attempts

/**
 * Marks a running job as done.
 *
 * @param keepsWorker Whether to keep `locked_by`, so that the job's history can show its worker.
 */
export const setDone = (keepsWorker = false): string =>
  `status = 'done', outcome = 'done', finished_at = statement_timestamp(), lease_until = null,
  locked_by = ${keepsWorker ? "locked_by" : "null"}`;

/**
 * Ends an attempt that did not complete its job.
 *
 * @param status `queued`, `failed` or `cancelled`. A cancel request overrides it.
 * @param keepsWorker Whether to keep `locked_by` if the job finishes, for the journal.
 */
export const setAttemptEnded = (status: string, keepsWorker = false): string => `
  ${setStatus(statusOrCancelled(status))}, lease_until = null,
  locked_by = ${keepsWorker ? `case when ${statusOrCancelled(status)} <> 'queued' then locked_by end` : "null"}`;

/** Returns a running job to the queue, or cancels it if cancellation was requested. */
export const SET_QUEUED = /* @__PURE__ */ setAttemptEnded("'queued'");

// Changes by an operator

const HAS_NO_LIVE_LEASE = "(status <> 'running' or lease_until <= statement_timestamp())";

/**
 * Cancels a job. If it has a live lease, this only records the request for its worker to act on.
 */
export const SET_CANCELLED = `
  cancel_requested_at = coalesce(cancel_requested_at, statement_timestamp()),
  ${setStatus(`case when ${HAS_NO_LIVE_LEASE} then 'cancelled' else status end`)},
  lease_until = case when not ${HAS_NO_LIVE_LEASE} then lease_until end,
  -- If the lease has expired, increment its version to fence off the worker, as recovery does.
  lease_version = lease_version + (${HAS_NO_LIVE_LEASE} and status = 'running')::int`;

/**
 * Records that a job is cancelled in favour of a newer one. Its `whenCancelled` job then receives
 * `isReplaced: true`.
 */
export const setReplacedAt = (condition?: string): string =>
  setColumn("replaced_at", "statement_timestamp()", condition);

/**
 * SQL assignment that marks a job as blocked by another job with the same ordering key.
 *
 * Also used to make a failed job with `holdKeyWhenFailed` release its key: a failed job that is
 * itself marked as blocked does not block others.
 */
export const setBlocked = (condition?: string): string =>
  setColumn("blockers", `${BLOCKED}`, condition);

/**
 * Requeues a failed or cancelled job: due now, with its attempts reset and no deadlines.
 *
 * The lease version is unchanged, since the next claim increments it and workers only write to
 * running jobs. The error history is kept. A job with an ordering key starts out blocked, since the
 * key may have another unfinished job.
 *
 * @param keepsTime Rows that match keep their due time and deadlines.
 */
export const setRequeued = (keepsTime: string): string => `
  status = 'queued', outcome = null, finished_at = null,
  (available_at, unshifted_at, waits_for, start_by, finish_by) = (
    select coalesce(kept_at, statement_timestamp()), ${unshiftedDueAtSql("kept_at")},
      case when kept_at is not null then waits_for end, case when kept_at is not null then start_by end,
      case when kept_at is not null then finish_by end
    from (select case when ${keepsTime} then ${realDueAtSql("")} end as kept_at offset 0) as due
  ),
  blockers = case when ordering_key is null then 0 else ${BLOCKED} end,
  attempts = 0, expired_leases = 0, cancel_requested_at = null, followed_up_at = null, started_at = null, locked_by = null,
  replaced_at = null, first_due_at = null, released_at = null, cut_off_at = null`;

// Due times

/** Sets a column. With a condition, the rows that do not meet it keep their value. */
function setColumn(column: string, value: string, condition: string | undefined): string {
  if (condition === undefined) return `${column} = ${value}`;
  return `${column} = case when ${condition} then ${value} else ${column} end`;
}

/**
 * SQL assignments that set a job's due time. It must be infinite or at most ten years away, because
 * release 0.2.0 uses far-future times to hide jobs. Only an enqueue and a reschedule support other
 * times (see `unshiftedDueAtSql`).
 *
 * @param waitsFor SQL for a `WaitsFor` value: why the job is delayed.
 * @param condition Rows that do not match keep their due time.
 */
export function setDueAt(at: string, waitsFor = "null", condition?: string): string {
  return Object.entries({ available_at: at, waits_for: waitsFor, unshifted_at: "null" })
    .map(([column, value]) => setColumn(column, value, condition))
    .join(", ");
}

/**
 * Stores when a job is back in its queue after a run, and keeps the time when it first became due.
 * The two are always written together, because the former shows whether the latter still applies.
 */
export const setReleasedAt = (at: string, condition: string): string =>
  `${setColumn("released_at", at, condition)}, ${setColumn("first_due_at", FIRST_DUE_AT_SQL, condition)}`;

/** Makes a job due earlier, without starting its wait anew. */
export const setDueEarly = (at: string): string =>
  `${setDueAt(at)}, ${setReleasedAt(at, "released_at = available_at")}`;

/**
 * Notes that a drain has run out of time for a job's latest run, or clears the note unless
 * `isCutOff`. From the second such run on, the release is backdated to the run's start, so that
 * handing the job back in every call does not hide how long it has waited.
 */
export const setCutOffAt = (isCutOff: string): string => `
  cut_off_at = case when ${isCutOff} then least(${EARLIER_CUT_OFF_AT_SQL}, started_at) end,
  ${setReleasedAt("started_at", `${isCutOff} and ${EARLIER_CUT_OFF_AT_SQL} < started_at`)},
  -- Rows stored by releases 0.11.0 to 0.13.0 have the note here. It must be cleared too, because
  -- the progress of a batch leaves no step that would show it to be out of date.
  ${setColumn("unshifted_at", "null", `not (${isCutOff})`)}`;

/**
 * Moves a job that has not started, and its deadlines. A time in the past counts as now, since
 * it would be behind the workers' scan cursors. A job that is already due then keeps its position.
 */
export function setRescheduled(at: string): string {
  const dueAt = `case when ${at} > statement_timestamp() then ${at} else least(available_at, statement_timestamp()) end`;
  // In seconds, because the length of a day depends on the session's time zone.
  const move = (deadline: string): string =>
    setColumn(
      deadline,
      `${dueAt} + date_part('epoch', ${deadline} - available_at) * interval '1 second'`,
      `isfinite(${deadline}) and isfinite(available_at)`,
    );
  return `available_at = ${dueAt}, unshifted_at = ${unshiftedDueAtSql(at)},
  ${move("start_by")},
  ${move("finish_by")},
  -- Unpark the job, since parked jobs are assumed to be due.
  line_checked_at = case when line_checked_at is not null then statement_timestamp() end`;
}

/**
 * Makes a job due because an event that it waits for has occurred. If the job is still running, its
 * due time is now after `started_at`, which {@link setWaiting} detects to avoid a lost wake-up.
 */
export const SET_WOKEN = /* @__PURE__ */ setDueAt(
  "greatest(clock_timestamp(), started_at + interval '1 microsecond')",
);

/**
 * SQL condition: an event that the job waits for occurred while it was running. Only
 * {@link SET_WOKEN} moves a running job's due time past its start.
 */
const WAS_WOKEN = "available_at > started_at";

/**
 * SQL condition: the job is not due yet, or is running and has not been woken. Waking any other job
 * would move it to the back of its queue, and a stream of messages would keep it there.
 */
export const NEEDS_WAKING = `case status when 'running' then not ${WAS_WOKEN} else available_at > statement_timestamp() end`;

/**
 * Suspends a running job until it is woken, or until the time `until` if not null. A job that was
 * woken while running is due immediately. The run does not count as an attempt.
 */
export const setWaiting = (until: string, waitsFor: string): string => `
  ${SET_QUEUED}, attempts = greatest(attempts - 1, 0),
  ${setDueAt(`case when ${WAS_WOKEN} then statement_timestamp() else coalesce(${until}, ${NEVER_DUE}) end`, waitsFor)}`;

/**
 * Lets a job run that was waiting for its ordering key. Its due time is raised to `earliest`, which
 * must not be in the future. Workers scan forward by due time, and would otherwise miss it. Queues
 * with `perKey` limits are not scanned that way, so their jobs keep their due time.
 */
export const setUnblocked = (earliest: string): string => `
  blockers = 0,
  available_at = case when line_checked_at is null then greatest(available_at, ${earliest}) else available_at end`;

/**
 * Advances `line_checked_at` to now. In a queue with `perKey` limits, workers claim only jobs that
 * were due by that time.
 */
export const SET_CLAIMABLE_IF_DUE = "line_checked_at = statement_timestamp()";

/**
 * Hides a job from claims while its limit key (such as a tenant) is rate-limited or throttled. The
 * job keeps its due time, and so its position among that key's jobs.
 */
export const SET_PARKED_BY_LIMIT = "line_checked_at = 'infinity'";

/**
 * SQL for `error_history`, trimmed so that appending an error leaves the last ten. A manually
 * written value that is not an array is discarded, since it would make every settle fail.
 */
export const TRIMMED_ERROR_HISTORY_SQL = `
  case when jsonb_typeof(error_history) is distinct from 'array' then '[]'
    when jsonb_array_length(error_history) >= 10 then error_history - 0
    else error_history end`;

/** SQL for the metadata stored with an attempt's error: its start and end times, and the worker. */
export const ATTEMPT_METADATA_SQL = `jsonb_strip_nulls(jsonb_build_object('at', statement_timestamp(), 'startedAt', started_at, 'worker', locked_by))`;
