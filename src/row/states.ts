/**
 * Named SQL conditions and expressions on a job's row. Statements use these instead of comparing
 * `status`, `outcome`, `finished_at`, `blockers` or `available_at` directly.
 *
 * The `job` parameter is an optional table qualifier including the dot, as in
 * `isUnfinished("parent.")`. Conditions meant for a partial index must match its predicate in
 * `schema/jobs.ts`, or PostgreSQL will not use the index.
 */
import { effectiveLimitKeySql, isLegacyDurableJob, realDueAtSql } from "./legacy-due-times.js";
import type { JobOutcome, JobState } from "./types.js";

const NOW = "statement_timestamp()";

// Status and outcome

/** The job is queued or running. */
export const isUnfinished = (job = ""): string => `${job}finished_at is null`;

/** The job is done, failed or cancelled. */
export const isFinished = (job = ""): string => `${job}finished_at is not null`;

/**
 * SQL condition: the job has this status. The column is not indexed, so combine this with a
 * condition that can use an index.
 */
export const hasStatus = (status: JobState, job = ""): string => `${job}status = '${status}'`;

/** Equivalent to {@link isFinished}, for roles that may only read `status`. */
export const hasFinalStatus = (job = ""): string => `${job}status not in ('queued', 'running')`;

export const isFailedOrCancelled = (job = ""): string => `${job}outcome in ('failed', 'cancelled')`;

/** Equivalent to {@link isFailedOrCancelled}, for queries that only have the `status` column. */
export const STATUS_IS_FAILED_OR_CANCELLED = "status in ('failed', 'cancelled')";

/**
 * SQL condition: the job has this outcome. Combine it with {@link isFinished}, so that PostgreSQL
 * can use the partial index on outcomes.
 */
export const hasOutcome = (outcome: JobOutcome, job = ""): string => `${job}outcome = '${outcome}'`;

/**
 * The job is cancelled, and its `whenCancelled` job has not been enqueued yet. Matches a partial
 * index. `followed_up_at` may be left over from a previous cancellation, since release 0.2.0 does
 * not clear it on requeue.
 */
export const needsWhenCancelledJob = (job = ""): string =>
  `${hasOutcome("cancelled", job)} and (${job}followed_up_at is null or ${job}followed_up_at < ${job}cancel_requested_at)`;

// Ordering keys

/**
 * The `blockers` value of a job that waits for an earlier job with its ordering key. Otherwise 0.
 */
export const BLOCKED = 1;

/** The job is not waiting behind its ordering key. On its own, this matches no index. */
export const isUnblocked = (job = ""): string => `${job}blockers = 0`;

/**
 * The job is unfinished and unblocked: running, due or delayed. Matches the index of ready jobs.
 */
export const isReady = (job = ""): string => `${isUnfinished(job)} and ${isUnblocked(job)}`;

const readyPairsCte = (): string => `pair as (
    (select queue, priority from {jobs} where ${isReady()} order by queue, priority limit 1)
    union all
    select next.queue, next.priority
    from pair cross join lateral (
      select queue, priority from {jobs}
      where ${isReady()} and (queue, priority) > (pair.queue, pair.priority)
      order by queue, priority limit 1
    ) as next
  )`;

/** A recursive CTE of the (queue, priority) pairs that have unblocked, unfinished jobs. */
export const READY_PAIRS_CTE: string = /* @__PURE__ */ readyPairsCte();

/** The job waits for an earlier job with its ordering key. Matches the index of blocked jobs. */
export const isBlocked = (job = ""): string =>
  `${isUnfinished(job)} and ${job}blockers = ${BLOCKED}`;

/**
 * The job failed with `holdKeyWhenFailed`, so other jobs with its ordering key must wait. An
 * operator can skip the job, which sets `blockers` to 1 and makes this false. Matches a partial
 * index.
 */
export const isFailedAndBlocksKey = (job = ""): string =>
  `${job}holds_key and ${hasOutcome("failed", job)} and ${isUnblocked(job)}`;

// Due times

/** The due time of a job that waits without a timeout or is postponed indefinitely. */
export const NEVER_DUE = "'infinity'::timestamptz";

/** The maximum `Date` in epoch milliseconds. An infinite timestamp is read as this value. */
export const MAX_DATE_MS = 8.64e15;

/** The due time has passed. The job may still be blocked, running or finished. */
export const isDue = (job = ""): string => `${job}available_at <= ${NOW}`;

export const isDueLater = (job = ""): string => `${job}available_at > ${NOW}`;

/** The job was not due when it was enqueued, or was postponed since. */
export const WAS_DELAYED = "available_at > created_at";

// In a queue with `perKey` limits, `line_checked_at` records when a job's due time was last
// compared with the clock. Workers claim the job only if it was due then. The value is infinite
// while the job's limit key may not start jobs.

/**
 * The job is unfinished and unblocked. Written as `blockers < 1` so that the planner cannot use the
 * general `blockers = 0` index, which it might scan in full for each limit key.
 */
const isReadyInPerKeyIndex = (): string => `${isUnfinished()} and blockers < 1`;

/**
 * SQL condition: a job in a queue with `perKey` limits can be claimed. It must have been due at
 * `line_checked_at`, the last time that its due time was compared with the clock.
 */
export const wasDueAtLastCheck = (): string =>
  `available_at <= line_checked_at and isfinite(line_checked_at) and ${isReadyInPerKeyIndex()}`;

/**
 * The job is hidden from claims because its limit key (usually a customer) is rate-limited or
 * throttled. An infinite `line_checked_at` puts it in an index range that claims do not read.
 */
export const isParkedByLimit = (): string =>
  `available_at <= line_checked_at and not isfinite(line_checked_at) and ${isReadyInPerKeyIndex()}`;

/**
 * The job is in a queue with `perKey` limits, and was not yet due at `line_checked_at`. It cannot
 * be claimed until a worker advances that timestamp past the due time. Matches a partial index.
 */
export const wasNotDueAtLastCheck = (): string =>
  `available_at > line_checked_at and ${isReadyInPerKeyIndex()}`;

// Leases

/** A worker has claimed the job. The lease may have expired. */
export const hasLease = (job = ""): string => `${job}lease_until is not null`;

/** No worker has claimed the job since it was queued. */
export const hasNoLease = (job = ""): string => `${job}lease_until is null`;

export const hasLiveLease = (job = ""): string => `${job}lease_until > ${NOW}`;

/** The lease has expired, and no other worker has recovered the job yet. */
export const hasExpiredLease = (job = ""): string => `${job}lease_until <= ${NOW}`;

/**
 * SQL for the earliest time at which an unblocked job can be claimed: once it is due and any lease
 * has expired.
 */
export const claimableAt = (job = ""): string => `greatest(${job}available_at, ${job}lease_until)`;

// How a job was enqueued

/**
 * The `input_hash` that marks a debounced job, which has no idempotency key and needs no real hash.
 */
export const DEBOUNCED_JOB_HASH = "''::bytea";

/** A later enqueue may replace the job's payload while it waits. */
export const isDebounced = (job = ""): string => `${job}input_hash = ${DEBOUNCED_JOB_HASH}`;

/** The `payload_version` of a job enqueued from SQL, whose payload the app has never validated. */
export const UNVALIDATED_PAYLOAD_VERSION = 0;

/**
 * The job's payload was written by an SQL function, so no schema has validated it.
 *
 * A debounced enqueue from TypeScript may later overwrite it with a validated payload. That enqueue
 * may lack the grant to update `payload_version`, so it makes `trace_context` non-null instead.
 */
export const hasUnvalidatedPayload = (job = ""): string =>
  `${job}payload_version = ${UNVALIDATED_PAYLOAD_VERSION} and ${job}trace_context is null`;

/** The columns that store the deadlines of `startWithin` and `finishWithin`. */
export type DeadlineColumn = "start_by" | "finish_by";

/**
 * SQL for a job's deadline, if it applies. Jobs enqueued through the SQL function are exempt. That
 * function can postpone a job by debouncing, but cannot extend its deadlines.
 */
export const validDeadlineSql = (column: DeadlineColumn): string =>
  `case when (${hasUnvalidatedPayload()}) is not true then ${column} end`;

// The tag index groups jobs into "sections" of consecutive ids. Changing these definitions requires
// a new index.

/**
 * The tag index groups jobs into numbered id ranges. The numbers wrap around at this count, because
 * GIN never deletes keys and would otherwise grow forever.
 */
export const TAG_ID_RANGE_COUNT = 1_024;

/** SQL for the number of the range that contains a job id. A range has 32,768 consecutive ids. */
export const tagIdRangeSql = (id: string): string => `${id} >> 15`;

/**
 * SQL that packs a section (the number of a block of job ids) and a job's outcome into one GIN key.
 * The outcome is encoded by its first letter, or 0 if there is none.
 */
export const tagIndexKeySql = (section: string, outcome: string): string =>
  `(${section} & ${TAG_ID_RANGE_COUNT - 1}) * 256 + coalesce(ascii(${outcome}), 0)`;

// Values displayed to operators. Every query that displays a due time or limit key uses these.

/** SQL for the due time to show to operators, minus any offset that release 0.2.0 added. */
export const displayDueAtSql = (job = ""): string => realDueAtSql(job);

/** The job's idempotency key, even if a later job has since reused it. */
export const DISPLAY_IDEMPOTENCY_KEY_SQL = "coalesce(idempotency_key, freed_key)";

/** SQL for the job's limit key, or null. Also reads the column that release 0.2.0 used for it. */
export const displayLimitKeySql = (job = ""): string => effectiveLimitKeySql(job);

/**
 * SQL condition: the job was running when it was cancelled. A job that is not running is cancelled
 * at once, so its `cancel_requested_at` equals its `finished_at`.
 */
export const WAS_CANCELLED_WHILE_RUNNING = `(${hasOutcome("cancelled")} and cancel_requested_at < finished_at)`;

/**
 * SQL condition: the job uses steps, so its reported progress stays valid when it resumes. The flag
 * is in the JSON value because a role that watches progress may be unable to read steps.
 */
export const keepsProgressAcrossRuns = (): string =>
  `(progress -> 'isDurable' = 'true' or ${isLegacyDurableJob()})`;

const isDisplayedAsDue = (job: string): string => `${displayDueAtSql(job)} <= ${NOW}`;

/**
 * SQL for the state of an unfinished, unblocked job: `lost` (lease expired), `running`, `due` or
 * `scheduled`.
 */
export const displayStateSql = (job = ""): string => `
  case when ${hasExpiredLease(job)} then 'lost' when ${hasLiveLease(job)} then 'running'
    when ${isDisplayedAsDue(job)} then 'due' else 'scheduled' end`;

/** Release 0.2.0 does not set `waits_for`. */
const waitsForRetry = (): string =>
  `coalesce(waits_for = 'retry', attempts > 0 and last_error is not null and not ${isDisplayedAsDue("")})`;

/** The job waits for another attempt or for a step's retry, which may be due. Never null. */
export const isRetrying = (): string =>
  `${hasStatus("queued")} and ${isUnblocked()} and ${waitsForRetry()}`;

/** The queued or cancelled job is not due yet, for a reason other than a retry backoff. */
export const isDelayedOnPurpose = (): string =>
  `(status in ('queued', 'cancelled') and not ${isDisplayedAsDue("")} and not ${waitsForRetry()})`;

export const hasFinishedAfter = (time: string): string => `finished_at > ${time}`;

/** SQL for the time that lists show: when the job finished, started or is due. */
export const listedAtSql = (): string =>
  `coalesce(finished_at, case when ${hasStatus("running")} then started_at end, available_at)`;

/** SQL for why a queued job is not due yet (`waits_for`). Null for any other job. */
export const displayWaitsForSql = (job = ""): string =>
  `case when ${hasStatus("queued", job)} and not ${isDisplayedAsDue(job)} then ${job}waits_for end`;

/** SQL for the reason why any queued job is waiting. `whenDue` is the value for a claimable job. */
export const displayWaitReasonSql = (whenDue: string): string => `
  case when not ${hasStatus("queued")} then null when ${isBlocked()} then 'order'
    when ${isDisplayedAsDue("")} then ${whenDue} else coalesce(waits_for, 'time') end`;
