import { microsecondsOf } from "../../row/fence.js";
import { isDueLater, isReady } from "../../row/states.js";
import { toRunning } from "../../row/transitions.js";
import { availableUs } from "./answer.js";
import { type ClaimShape, pausedPairs } from "./request.js";

/**
 * The parts that all kinds of claims share.
 *
 * Invariant: at most one worker holds a job at a given lease version. The row lock lasts for the claim's statement only.
 * From then on the lease decides who may run the job, and the lease version decides who may settle it.
 *
 * A claim changes no indexed value of a job that it starts (ADR 0009). So it leaves no dead index entries where rows find
 * room in their pages. A plain claim does not look before its scan positions, so it does not walk again over the dead entries
 * that settling leaves (ADR 0010).
 */

/** The jobs of one pair in the index of ready jobs. */
export const readyIn = (pair: string): string =>
  `queue = ${pair}.queue and priority = ${pair}.priority and ${isReady()}`;

/** Whether this worker takes the job at hand. */
const isServed = ({ filter }: ClaimShape): string =>
  `(name in (select unnest($names::text::text[]))) is true${filter}`;

/** Only claims in turns take a job with a limit key. `limit_key` holds the key of an old row until its conversion. */
export const HAS_NO_LIMIT_KEY = "fair_key is null and limit_key is null";

/** The jobs of one pair that a plain claim or a scan may take. */
export const claimable = (pair: string, shape: ClaimShape): string =>
  `${readyIn(pair)} and ${isServed(shape)} and ${HAS_NO_LIMIT_KEY}`;

/** @param byName The leases of single names, as jsonb. */
export const leaseEndFrom = (byName: string): string => `
  statement_timestamp() + interval '1 millisecond' * coalesce((${byName} ->> name)::bigint, $lease_ms::bigint)`;

/** The parameters that are looked up for each job. Here they are parsed only once. */
export const given = `given as materialized (select $leases::text::jsonb as leases, $words::text::jsonb as words)`;
export const wordIndexes = "(select words from given)";
export const leaseEnd = leaseEndFrom("(select leases from given)");
export const started = toRunning(leaseEnd);

/** A claim looks at so many jobs that are due later, for one that this worker serves. */
const LATER = 100;

const later = (shape: ClaimShape): string => `
  select available_at, ${isServed(shape)} as is_served from {jobs}
  where ${readyIn("request")} and ${isDueLater()}
    -- No worker sleeps for longer, and 'infinity' has no number.
    and available_at < statement_timestamp() + interval '1 day'
  order by available_at`;

const nextDue = (shape: ClaimShape): string => `
  -- Under a backlog the next claim follows at once, unless this claim has reached the end of the backlog.
  case when not $has_backlog::boolean or (select number from found) < ${shape.room.wanted} then (
    select round(date_part('epoch', min(next.available_at)) * 1000000)::bigint
    from request cross join lateral (
      select available_at
      from (select *, row_number() over (rows unbounded preceding) as nth from (${later(shape)} limit ${LATER}) as later) as later
      -- If this worker serves none of these jobs, it looks behind them when the last one is due.
      where is_served or nth = ${LATER}
      limit 1
    ) as next
  ) end`;

/** A job that needs a free slot is reported as passed over once it has been due for this long. */
const patience = "interval '500 milliseconds'";

/**
 * The tables from which {@link clock} reports. Each look at `ranked` reads that table whole.
 *
 * @param leftOver A query for the jobs that need a free slot and got none. The jobs that only a scan sees come first.
 */
export const accountParts = (leftOver: string): string => `
  found as materialized (select count(*) as number from ranked),
  left_over as materialized (${leftOver}),
  -- The first job that was passed over.
  passed as materialized (
    select available_at, id, priority, needs_scan from left_over
    where available_at < statement_timestamp() - ${patience}
    limit 1
  )`;

/** The row in which a claim reports on itself, as `answer.ts` reads it. */
export const clock = (shape: ClaimShape, hasScanned: string): string => `
  select concat_ws(',', '"clock"', json_build_object(
    -- This is also the started_at of the claimed jobs, which the fence compares.
    'nowUs', ${microsecondsOf("statement_timestamp()")},
    'nextDueUs', ${nextDue(shape)},
    'hasScanned', ${hasScanned},
    -- By the server's clock, since the network's share is no work of the server.
    'tookMs', date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
    'isFull', (select number from found) >= ${shape.room.wanted},
    'passedOver', (
      select json_build_object('priority', priority, 'needsScan', needs_scan, 'place', json_build_object(
        'atUs', ${availableUs}, 'id', id
      )) from passed
    ),
    'leavesDue', exists (select from left_over where not needs_scan),
    'pausedPairs', ${pausedPairs}
  )) as said`;
