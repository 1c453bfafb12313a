import { attemptFacts, boundedHistory } from "../settle/bounded-history.js";
import {
  accountParts,
  claimable,
  clock,
  given,
  leaseEnd,
  started,
  wordIndexes,
} from "./claim-parts.js";
import { unpausedPairs } from "./claim-request.js";
import { claimedRow, recoveredRow, rowAbout } from "./claimed-row.js";

/** What this very worker still holds is not lost, whatever its lease says: it has an outcome of it to write, or will have. */
export const isNotHeldHere = `(locked_by <> $worker or id <> all($held::text::bigint[]))`;

const scannedRow = `
  (available_at, id) > (bound.from_at, bound.from_id) and (available_at, id) <= (bound.to_at, bound.to_id)
  and (lease_until is null or ((select is_on from scan) and lease_until <= statement_timestamp() and ${isNotHeldHere}))`;

/** Whether a lost job may have another attempt; else it is ended, not run, and needs no slot. */
export const mayRunAgain = `attempts < max_attempts and cancel_requested_at is null`;

/** What a row learns when its lease has run out. */
const countedLease = `expired_leases = least(expired_leases + (lease_until is not null)::int, 32767)`;
const leaseError = `last_error = 'LEASE_EXPIRED: the worker that held this job was lost',
      error_history = ${boundedHistory}
        || (${attemptFacts} || jsonb_build_object('attempt', attempts, 'code', 'LEASE_EXPIRED', 'name', 'AttemptError',
          'message', 'The lease of ' || coalesce(locked_by, 'an unknown worker') || ' ran out.', 'stack', null))`;
const isLost = `id = any(array(select id from chosen where is_lost))`;

/** How often a job's lease has run out, this time included. From two on, the job may be what kills its workers. */
export const expiredLeases = `expired_leases + (lease_until is not null)::int`;

/**
 * What becomes of the jobs that a claim has found, some of which others have lost: of those of `due`, and of one in
 * `suspected_crasher`.
 */
export const takenParts = `
  -- The suspected crasher takes one of the slots. Without one it is passed over: in line it might lose its last attempt in somebody else's crash.
  ranked as materialized (
    select id, available_at, priority, may_wait{fitsBatch} as may_wait, is_lost, is_before or is_lost as needs_scan,
      row_number() over () + (select count(*) from suspected_crasher where is_taken) as nth, $free::int as room
    from due
  ),
  chosen as materialized (
    select id, is_lost from ranked where nth <= $wanted::int and (may_wait or nth <= room)
    union all
    select id, is_lost from suspected_crasher where is_taken
  ),
  ${accountParts(`
    select available_at, id, priority, true as needs_scan from suspected_crasher where not is_taken
    union all
    (select available_at, id, priority, needs_scan from ranked where not may_wait and nth > room order by needs_scan desc, nth)`)},
  claimed as (
    update {jobs} as job
    set ${started}
    where id = any(array(select id from chosen where not is_lost))
    returning ${claimedRow(wordIndexes)}
  ),
  -- Recovery is the claim: there is no reaper that could die. A job without an attempt left ends here, and one that is to be cancelled.
  recovered as (
    update {jobs} as job
    set status = case when ${mayRunAgain} then 'running' when cancel_requested_at is null then 'failed' else 'cancelled' end,
      outcome = case when ${mayRunAgain} then null when cancel_requested_at is null then 'failed' else 'cancelled' end,
      finished_at = case when ${mayRunAgain} then null else statement_timestamp() end,
      lease_until = case when ${mayRunAgain} then ${leaseEnd} end,
      attempts = attempts + (${mayRunAgain})::int,
      ${countedLease},
      lease_version = lease_version + 1, locked_by = $worker, started_at = statement_timestamp(),
      ${leaseError}
    where ${isLost}{notFailing}
    returning ${recoveredRow(wordIndexes)}
  )`;

/** The common table expressions of a scan: a claim that starts earlier, and also takes what others have lost. */
export const scanParts = `
  ${unpausedPairs}, ${given},
  scan as materialized (
    select not $exclusive::boolean or pg_try_advisory_xact_lock($scan_lock::bigint) as is_on
  ),
  reach as materialized (
    select request.*, coalesce(statement_timestamp() - $reach_ms::bigint * interval '1 millisecond', '-infinity') as from_at
    from request cross join scan where is_on
  ),
  -- What lies before the scan positions comes first, for all queues of a priority: these jobs were to start before.
  -- So may those of queues that have none yet. Then what lies after them: a backlog may be older than the scan's reach.
  bound as materialized (
    select queue, priority, rank, true as is_before, true as is_early,
      from_at, 0 as from_id, least(position_at, statement_timestamp()) as to_at, position_id as to_id
    from reach where from_at < position_at
    union all
    -- Where another one scans, this is a plain claim, which takes the queues by their ranks.
    select queue, priority, rank, false, position_at = '-infinity' and is_on, position_at, position_id, statement_timestamp(), 9223372036854775807
    from request cross join scan
  ),
  due as materialized (
    select job.*, bound.is_before
    from (select * from bound order by priority, is_early desc, rank) as bound
    cross join lateral (
      -- What may wait is taken without a free slot, as in a plain claim; what is over is not run again, but ended.
      select id{batchName}, available_at, priority, (attempts = 0 and max_attempts > 1 and lease_until is null{isPrefetched}) or not (${mayRunAgain}) as may_wait,
        -- A queued job without an attempt left is ended in the same way as a lost one.
        lease_until is not null or attempts >= max_attempts as is_lost
      from {jobs}
      where ${claimable("bound")} and ${scannedRow} and ${expiredLeases} < 2
      order by available_at, id
      limit $seen::int
      for no key update skip locked
    ) as job
    limit $seen::int
  ),
  suspected_crasher as materialized (
    select job.*, job.is_over or $free::int > 0 as is_taken
    -- Before the scan positions only: with no suspected crasher there, the whole backlog above them would be walked in vain.
    from (select * from bound where is_before order by rank) as bound
    cross join lateral (
      select id, available_at, priority, lease_until is not null or attempts >= max_attempts as is_lost, not (${mayRunAgain}) as is_over
      from {jobs}
      where ${claimable("bound")} and ${scannedRow} and ${expiredLeases} >= 2
      order by available_at, id
      limit 1
      for no key update skip locked
    ) as job
    -- The room counts only while scanning: elsewhere a suspected crasher is passed over.
    limit (select case when is_on then $suspected_crashers::int else 0 end from scan)
  ),
  ${takenParts},
  clock as (${clock("(select is_on from scan)")})`;

const isFailing = `attempts >= max_attempts and cancel_requested_at is null and name in (select unnest($followed::text::text[]))`;

/** For {@link scanParts}, beside {@link failingPart}. */
export const notFailing = ` and (${isFailing}) is not true`;

/**
 * Of the lost jobs without an attempt left, those that name a follow-up: this worker takes them over and settles them as
 * failed, so that there is one way in which follow-ups come. Nobody runs them, so they have no `locked_by`.
 */
export const failingPart = `
  failing as (
    update {jobs} as job
    set status = 'running', lease_until = ${leaseEnd}, ${countedLease},
      lease_version = lease_version + 1, locked_by = null, started_at = statement_timestamp(),
      ${leaseError}
    where ${isLost} and ${isFailing}
    returning ${rowAbout(`'"failing"'`, wordIndexes)}
  )`;
