import { hasNoLease, isDue } from "../../row/states.js";
import { together } from "../said.js";
import { accountParts, claimable, clock, given, started, wordIndexes } from "./claim-parts.js";
import { unpausedPairs } from "./claim-request.js";
import type { ClaimKind, ClaimShape } from "./claim-shape.js";
import { claimedRow } from "./claimed-row.js";

/**
 * From so many prefetched jobs on, a claim under a backlog is a claim of many. Smaller claims do without
 * {@link splitsAtOnce}: in claims of 24 it gained nothing, and the indexes grew to 6.2 MB in place of 3.7.
 */
export const MANY = 100;

/**
 * Changes no value, and spares PostgreSQL a futile clean-up of the ready index. Before PostgreSQL splits a full page of that
 * index, it looks for earlier versions of the rows to delete. But the versions that it finds are of this very statement, and
 * stay. That took a tenth of the server's time where rows find no room in their pages.
 * The update stays HOT, since only a changed value counts (ADR 0009).
 */
const splitsAtOnce = ", priority = priority";

/** The due jobs of one pair that lie after its scan position and that nobody holds, without suspected crashers. */
const afterPosition = (shape: ClaimShape): string => `
      select ctid, id${shape.prefetch.columns}, available_at, priority, attempts = 0 and max_attempts > 1${shape.prefetch.ofRow} as may_wait
      -- A table that inherits from this one has rows with the same ctids.
      from only {jobs}
      where ${claimable("request", shape)}
        and (available_at, id) > (request.position_at, request.position_id)
        and ${isDue()}
        and ${hasNoLease()}
        and attempts < max_attempts
        and expired_leases < 2
      order by available_at, id
      limit ${shape.room.seen}
      -- Without "skip locked" two workers would wait for each other's rows.
      for no key update skip locked`;

function plainParts(shape: ClaimShape, isOfMany: boolean): string {
  const { free, wanted, seen } = shape.room;
  const mayWait = `may_wait${shape.prefetch.among("ranked", shape.room)}`;
  return `
  ${unpausedPairs}, ${given},
  -- The jobs are in order, but not numbered. A window would store each row once more, which takes a twentieth of the claim.
  ranked as materialized (
    select job.*
    from (select * from request order by rank) as request
    cross join lateral (
      ${afterPosition(shape)}
    ) as job
    limit ${seen}
  ),
  ${accountParts(`select *, false as needs_scan from (select * from ranked offset ${free}) as beyond where not (${mayWait})`)},
  claimed as (
    update only {jobs} as job
    set ${started}${isOfMany ? splitsAtOnce : ""}
    -- An array, not "in (select … limit …)": such a subquery may be run again for each row, and take more jobs.
    -- A row is found by its ctid, without the index. A row that somebody has changed since this statement began
    -- has another ctid. It is left to the scans, like a row that somebody has locked.
    where ctid = any(array(
      (select ctid from ranked limit ${free})
      union all
      -- A prefetched job loses an attempt if another job crashes the worker. So only jobs that can spare one are prefetched.
      select ctid from (select ctid, ${mayWait} as may_wait from ranked limit ${wanted}) as prefetched where may_wait
    ))
    returning ${claimedRow(wordIndexes)}${shape.returns}
  ),
  ${isOfMany ? `gathered as (${together("claimed")}),` : ""}
  clock as (${clock(shape, "false")})`;
}

/** Takes the due jobs after the scan positions. */
export const PLAIN_CLAIM: ClaimKind = {
  name: "claim",
  parts: (shape) => plainParts(shape, false),
  results: ["claimed", "clock"],
};

/** A plain claim that answers with all its jobs in one row. */
export const CLAIM_OF_MANY: ClaimKind = {
  name: "claim_many",
  parts: (shape) => plainParts(shape, true),
  results: ["gathered", "clock"],
};
