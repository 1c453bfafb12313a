import { type Piece, readSaid, runPieces, together } from "../../db/compose.js";
import type { Executor } from "../../db/executor.js";
import { integerList, template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { TO_FILL_BATCHES } from "../../features/batches/sql.js";
import { microsecondsOf } from "../../row/fence.js";
import { hasNoLease, hasStatus, isDue, isUnblocked } from "../../row/states.js";
import { toRunning } from "../../row/transitions.js";
import { type ClaimAnswer, claimedRow, readClaim, readClaimedJobs } from "./answer.js";
import {
  ANY_UNTRIED,
  type ClaimKind,
  type ClaimRequest,
  type ClaimShape,
  claimValues,
  PAUSED,
  REQUESTED_ROOM,
  unpausedPairs,
} from "./request.js";
import { SCAN } from "./scan-sql.js";
import {
  accountParts,
  claimable,
  clock,
  given,
  HAS_NO_LIMIT_KEY,
  leaseEndFrom,
  started,
  wordIndexes,
} from "./sql-parts.js";

/**
 * Claims jobs by the statement that fits the request.
 *
 * @returns A function bound to a set of tables. The answer of a claim is parsed when it is asked for.
 */
export function claimJobs(
  tables: TableNames,
): (executor: Executor, request: ClaimRequest) => Promise<() => ClaimAnswer> {
  const claimThese = claimById(tables);
  return async (executor, request) => {
    if (request.ids.length > 0) return claimThese(executor, request);
    const said = await runPieces(executor, tables, [claimPiece(request, tables)]);
    return () => readClaim(said(), request);
  };
}

function kindOf({ kind, scan, free, prefetch, hasBacklog }: ClaimRequest): ClaimKind {
  if (kind !== undefined) return kind;
  if (scan !== undefined) return SCAN;
  // A claim of many answers in one text. The size of prefetched jobs is bounded, and as many others fit in beside them.
  return hasBacklog && prefetch >= MANY && free <= prefetch ? CLAIM_OF_MANY : PLAIN_CLAIM;
}

const shapeOf = ({ extensions = [], batchSizes }: ClaimRequest): ClaimShape => ({
  room: REQUESTED_ROOM,
  filter: extensions.map(({ filter = "" }) => filter).join(""),
  recovers: extensions.map(({ recovers = "" }) => recovers).join(""),
  prefetch: batchSizes === undefined ? ANY_UNTRIED : TO_FILL_BATCHES,
  returns: "",
});

/** The piece of a statement that claims. */
export function claimPiece(request: ClaimRequest, tables: TableNames): Piece {
  const all = [kindOf(request), ...(request.extensions ?? [])];
  return {
    name: all.map(({ name }) => name).join("_") + (request.batchSizes ? "_batched" : ""),
    text: () => all.flatMap(({ parts }) => parts?.(shapeOf(request)) ?? []).join(", "),
    results: () => all.flatMap(({ results = [] }) => results),
    values: Object.assign(claimValues(request, tables), ...all.map(({ values }) => values)),
  };
}

/**
 * From so many prefetched jobs on, a claim under a backlog is a claim of many. Smaller claims do without
 * {@link splitsAtOnce}: in claims of 24 it gained nothing, and the indexes grew to 6.2 MB in place of 3.7.
 */
const MANY = 100;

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
const CLAIM_OF_MANY: ClaimKind = {
  name: "claim_many",
  parts: (shape) => plainParts(shape, true),
  results: ["gathered", "clock"],
};

/** This statement looks up only the jobs themselves. On an idle server nothing is in a cache, and each further part costs time (ADR 0007). */
const text = `
update only {jobs} as job
set ${toRunning(leaseEndFrom("$leases::text::jsonb"))}
-- A row that somebody has changed meanwhile has another ctid, and is left to the next claim.
where ctid = any(array(
  select ctid from only {jobs}
  -- "queued", not "finished_at is null": otherwise a query plan that was made on an empty table may look through the index of open jobs.
  where id = any($ids::text::bigint[]) and ${hasStatus("queued")} and ${isUnblocked()} and ${HAS_NO_LIMIT_KEY}
    and queue = any($queues::text::text[]) and name = any($names::text::text[])
    and ${isDue()} and ${hasNoLease()}
    and attempts < max_attempts and expired_leases < 2
    and queue not in (${PAUSED})
  for no key update skip locked
))
returning ${claimedRow("null::jsonb")}, ${microsecondsOf("started_at")}::text as claimed_us`;

/** The parts of an answer that a claim by ids does not look for. */
const UNKNOWN: Omit<ClaimAnswer, "jobs"> = {
  ended: [],
  nowUs: 0,
  tookMs: 0,
  nextDueUs: null,
  hasScanned: false,
  isFull: false,
  passedOver: undefined,
  leavesDue: false,
  paused: undefined,
};

/**
 * Claims the jobs that a notification has named, as fast as possible. The answer tells neither
 * the time nor of other jobs, so another claim has to follow.
 */
function claimById(
  tables: TableNames,
): (executor: Executor, request: ClaimRequest) => Promise<() => ClaimAnswer> {
  const prepared = template("claim_by_id", text, tables);
  return async (executor, { ids, pairs, names, workerId, leaseMs, leaseMsByName }) => {
    const statement = prepared.bind({
      ids: integerList(ids),
      queues: textList([...new Set(pairs.map(({ queue }) => queue))]),
      names: textList(names),
      worker: workerId,
      lease_ms: leaseMs,
      leases: JSON.stringify(leaseMsByName),
    });
    const rows = await executor.run(statement);
    return () => ({
      ...UNKNOWN,
      jobs: readClaimedJobs(readSaid(rows), Number(rows[0]?.["claimed_us"])),
    });
  };
}
