import { together } from "../said.js";
import { accountParts, claimable, clock, given, started, wordIndexes } from "./claim-parts.js";
import { unpausedPairs } from "./claim-request.js";
import { claimedRow } from "./claimed-row.js";

/**
 * From so many prefetched jobs on, a claim under backlog is one of many. Smaller ones do without what such
 * a claim sets: in claims of 24 it gained nothing, and the indexes grew to 6.2 MB in place of 3.7.
 */
export const MANY = 100;

/**
 * Changes no value, and spares PostgreSQL a futile clean-up of the ready index. Otherwise, before a full page of that
 * index is split, PostgreSQL looks for earlier versions of the rows to delete; but those that it finds are of
 * this very statement, and stay: a tenth of the server's time, where rows find no room in their pages.
 * The update stays HOT: what counts is whether the value changes (ADR 0009).
 */
const splitsAtOnce = ", priority = priority";

/** The jobs of one pair of a request that are due after its scan position and that nobody holds, but for suspected crashers. */
const afterPosition = `
      select ctid, id{batchName}, available_at, priority, attempts = 0 and max_attempts > 1{isPrefetched} as may_wait
      -- A table that inherits from this one has rows with the same ctids.
      from only {jobs}
      where ${claimable("request")}
        and (available_at, id) > (request.position_at, request.position_id)
        and available_at <= statement_timestamp()
        and lease_until is null
        and attempts < max_attempts
        and expired_leases < 2
      order by available_at, id
      limit $seen::int
      -- Without "skip locked" two workers would wait for each other's rows.
      for no key update skip locked`;

/** The common table expressions of a plain claim; its results are `claimed` and `clock`. */
export const plainParts = (isOfMany: boolean): string => `
  ${unpausedPairs}, ${given},
  -- In order, and not numbered: a window would store each row once more, a twentieth of the claim.
  ranked as materialized (
    select job.*
    from (select * from request order by rank) as request
    cross join lateral (
      ${afterPosition}
    ) as job
    limit $seen::int
  ),
  ${accountParts("select *, false as needs_scan from (select * from ranked offset $free::int) as beyond where not (may_wait{fitsBatch})")},
  claimed as (
    update only {jobs} as job
    set ${started}${isOfMany ? splitsAtOnce : ""}
    -- An array, not "in (select … limit …)": that may be run again for each row and take more.
    -- By its ctid, a row is found without the index. One that somebody has changed since this statement began is
    -- not found there; as one that somebody has locked, it is left to the scans.
    where ctid = any(array(
      (select ctid from ranked limit $free::int)
      union all
      -- A job that is only prefetched would lose an attempt in somebody else's crash:
      -- beyond the free slots, only jobs that can spare it.
      select ctid from (select ctid, may_wait{fitsBatch} as may_wait from ranked limit $wanted::int) as prefetched where may_wait
    ))
    returning ${claimedRow(wordIndexes)}
  ),
  ${isOfMany ? `gathered as (${together("claimed")}),` : ""}
  clock as (${clock()})`;
