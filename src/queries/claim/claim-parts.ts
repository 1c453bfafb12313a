import { microsecondsOf } from "../fence.js";
import { pausedPairs } from "./claim-request.js";
import { availableUs } from "./claimed-row.js";

/**
 * Invariant: of any number of workers at most one holds a job at a given
 * lease version. The row lock lasts for this statement only; from then on the
 * lease decides who may run the job, and the version who may settle it.
 *
 * A claim changes no indexed value of a job that stays open (ADR 0009), so it
 * leaves no dead index entries where rows find room in their pages. And it does
 * not look before its scan positions, so it does not walk again over those that settling leaves (ADR 0010).
 *
 * The one exception: a claim in turns moves jobs that have become due into the line of their key.
 *
 * These are the parts that all kinds of claims share (`claim-kinds.ts`).
 */

/** Where the index is read. */
export const open = (of: string): string =>
  `queue = ${of}.queue and priority = ${of}.priority and finished_at is null and blockers = 0`;

/** With room for {@link notJustTried}, which few claims have. */
export const isServed = `(name in (select unnest($names::text::text[]))) is true{notJustTried}`;

/** What makes a row claimable at all. */
export const claimable = (of: string): string => `${open(of)} and ${isServed} and fair_key is null`;

const taken = `
  lease_version = lease_version + 1, locked_by = $worker,
  started_at = statement_timestamp()`;

/** @param byName The leases of single names, as jsonb. */
const leaseEndFrom = (byName: string): string => `
  statement_timestamp() + interval '1 millisecond' * coalesce((${byName} ->> name)::bigint, $lease_ms::bigint)`;

/** What a claim does to a job that starts. */
export const startedWith = (leasesByName: string): string => `
  status = 'running', attempts = attempts + 1, lease_until = ${leaseEndFrom(leasesByName)}, ${taken}`;

/** What is looked up for each job, read once. */
export const given = `given as materialized (select $leases::text::jsonb as leases, $words::text::jsonb as words)`;
const leasesByName = "(select leases from given)";
export const wordIndexes = "(select words from given)";
export const leaseEnd = leaseEndFrom(leasesByName);
export const started = startedWith(leasesByName);

/** So many jobs that are due later are looked at for one that this worker serves. */
const LATER = 100;

const later = `
  select available_at, ${isServed} as is_served from {jobs}
  where ${open("request")} and available_at > statement_timestamp()
    -- Nobody sleeps for longer; and 'infinity', to which somebody may have put a job off, has no number.
    and available_at < statement_timestamp() + interval '1 day'
  order by available_at`;

const nextDue = `
  -- Under a backlog the next claim follows at once, unless this one was the last of it.
  case when not $has_backlog::boolean or (select number from found) < $wanted::int then (
    select round(date_part('epoch', min(next.available_at)) * 1000000)::bigint
    from request cross join lateral (
      select available_at
      from (select *, row_number() over (rows unbounded preceding) as nth from (${later} limit ${LATER}) as later) as later
      -- If all are others' jobs, whatever lies behind them is looked at when the last one is due.
      where is_served or nth = ${LATER}
      limit 1
    ) as next
  ) end`;

/** Until it has been due for this long, a job that needs a free slot is not reported as passed over. */
const patience = "interval '500 milliseconds'";

/**
 * What the claim's account of itself is made of; each look at `ranked` reads it whole.
 *
 * @param leftOver Gives the jobs that need a free slot and got none, those that only a scan sees before the others.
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

/**
 * What a claim tells beside its jobs, as `claimed-row.ts` reads it.
 *
 * @param hasScanned Left out for a claim that is no scan.
 */
export const clock = (hasScanned = "false"): string => `
  select concat_ws(',', '"clock"', json_build_object(
    -- Also the started_at of its jobs, which the fence compares.
    'nowUs', ${microsecondsOf("statement_timestamp()")},
    'nextDueUs', ${nextDue},
    'hasScanned', ${hasScanned},
    -- By the server's clock: the network's share is no work of the server.
    'tookMs', date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000,
    'isFull', (select number from found) >= $wanted::int,
    'passedOver', (
      select json_build_object('priority', priority, 'needsScan', needs_scan, 'place', json_build_object(
        'atUs', ${availableUs}, 'id', id
      )) from passed
    ),
    'leavesDue', exists (select from left_over where not needs_scan),
    'pausedPairs', ${pausedPairs}
  )) as said`;
