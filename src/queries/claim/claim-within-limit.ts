import { hasStatus } from "../../row/states.js";
import { CLAIM_IN_TURNS, type KindWithinLimit } from "./claim-in-turns.js";
import type { ClaimRequest } from "./claim-request.js";
import type { ClaimShape, RoomInSql } from "./claim-shape.js";
import type { ClaimAnswer } from "./claimed-row.js";
import { searchValues, type UncheckedAnswer, type UncheckedSearch } from "./lines.js";
import { NOW_US, pendingAfterClaim, startsOf } from "./pending-starts.js";
import { PLAIN_CLAIM } from "./plain-claim.js";
import { SCAN } from "./scan.js";

/**
 * Invariant: no more jobs of a limited queue run, and no more start in any window, than its limit says, whatever workers die
 * of. Each claim holds the queue's row, which names the jobs that earlier claims have started, and when. The rows of these
 * jobs tell whether they still run, so there is no count that could go wrong (ADR 0024).
 */

/** What the workers of a queue may do together. Null stands for no limit. */
export interface ClaimLimit {
  readonly queue: string;
  /** How many jobs may run at once. */
  readonly running: number | null;
  /** How many jobs may start in any period of `perMs`. Both are null together. */
  readonly starts: number | null;
  readonly perMs: number | null;
  /** How many jobs of each limit key may run at once. If this is set, the claim is a claim in turns. */
  readonly perKey?: number | undefined;
}

/** What a claim tells of its queue's limit. */
export interface LimitAnswer {
  /** How many jobs the claim was allowed to start. With 0 it has not looked for any. */
  readonly room: number;
  /** Whether another claim held the queue's row, or has changed the row meanwhile. */
  readonly isBusy: boolean;
  /** Whether as many jobs run now as may. */
  readonly isFull: boolean;
  /** How long until another job may start, in microseconds. Null if one may start now. */
  readonly waitUs: number | null;
  /** Whether as many jobs of some limit key run as may. Other jobs of that key may be waiting for their ends. */
  readonly hasFullKeys?: boolean;
  /** Whether there are due jobs that only the next claim sees. */
  readonly hasMore?: boolean;
  readonly unchecked?: UncheckedAnswer;
}

/** A request that may be for one limited queue. */
export interface LimitedRequest extends ClaimRequest {
  /** Set by {@link withinLimit}. */
  readonly limit?: ClaimLimit;
  /** For a claim in turns. */
  readonly unchecked?: UncheckedSearch | undefined;
}

/** The answer to such a request. */
export interface LimitedAnswer extends ClaimAnswer {
  readonly limit?: LimitAnswer | undefined;
}

const room = "(select room from allowed)";

/** The room of a claim, as far as the limit allows it. */
const allowedOf = ({ free, wanted, seen, suspectedCrashers }: RoomInSql): RoomInSql => ({
  free: `least(${free}, ${room})`,
  wanted: room,
  seen: `(${room} + ${seen} - ${wanted})`,
  suspectedCrashers: `least(${suspectedCrashers}, ${room})`,
});

const allowedParts = ({ ofRow = "", ofRunning = "" }: KindWithinLimit, wanted: string): string => `
  -- Only the next claim sees a new row.
  made as (
    insert into {limits} (queue) select $limited::text
    where not exists (select from {limits} where queue = $limited::text)
    on conflict do nothing
  ),
  locked as materialized (
    select ctid as row_version, running, starts, pending_starts${ofRow} from {limits} where queue = $limited::text
    for no key update skip locked
  ),
  -- A row that has changed since this statement began is locked as it is now, but its jobs are seen as they were then.
  present as materialized (
    select running, starts, pending_starts${ofRow} from locked where row_version = (select ctid from {limits} where queue = $limited::text)
  ),
  running as materialized (
    select id${ofRunning} from {jobs}
    where id = any(array(select jsonb_array_elements_text(running)::bigint from present))
      -- A renewal may be under way that began in time.
      and lease_until > statement_timestamp() - interval '1 second'
  ),
  recent as materialized (
    select at, counts_from from present cross join lateral (${startsOf("present")}) as start
    -- A start that lies more than a window ahead is from before somebody put the server's clock back.
    where abs(${NOW_US} - counts_from) < $per_ms::bigint * 1000
  ),
  allowed as materialized (
    -- "least" ignores a limit that is null.
    select greatest(0, least(${wanted},
      $max_running::int - (select count(*) from running), $max_starts::int - (select count(*) from recent)
    ))::int * (select count(*) from present)::int as room
  )`;

const notedParts = ({ results, noted = "", told = "" }: KindWithinLimit): string => `
  started as materialized (
    select id from claimed${results.includes("recovered") ? ` union all select id from recovered where ${hasStatus("running")}` : ""}
  ),
  running_now as materialized (select id from running union select id from started),
  starts_now as materialized (select at, counts_from from recent union all select ${NOW_US}, ${NOW_US} from started),
  noted as (
    update {limits} set max_running = $max_running::int, max_starts = $max_starts::int, per_ms = $per_ms::bigint,
      -- Workers of another version of the app may know a limit that this worker does not. Their lists are kept.
      running = case when $max_running::int is null then running else (select jsonb_agg(id) from running_now) end,
      starts = case when $max_starts::int is null then starts else (select jsonb_agg(at) from starts_now) end,
      pending_starts = case when $max_starts::int is null then pending_starts else ${pendingAfterClaim("recent")} end${noted}
    where queue = $limited::text and exists (select from started)
  ),
  within as (
    select concat_ws(',', '"clock"', json_build_object('limit', json_build_object(
      'room', ${room},
      'isBusy', not exists (select from present),
      'isFull', coalesce((select count(*) from running_now) >= $max_running::int, false),
      'waitUs', (
        select counts_from + $per_ms::bigint * 1000 - ${NOW_US} from starts_now
        order by counts_from desc offset $max_starts::int - 1 limit 1
      )${told}
    ))) as said
  )`;

const partsWithinLimit = (kind: KindWithinLimit, shape: ClaimShape): string => `
  ${allowedParts(kind, shape.room.wanted)},
  ${kind.parts({ ...shape, room: allowedOf(shape.room), returns: ", id, status" })},
  ${notedParts(kind)}`;

function kindOf({ scan }: ClaimRequest, { perKey }: ClaimLimit): KindWithinLimit {
  if (perKey !== undefined) return CLAIM_IN_TURNS;
  return scan === undefined ? PLAIN_CLAIM : SCAN;
}

/** Turns a request for the jobs of one queue into a request within that queue's limit. */
export function withinLimit(request: LimitedRequest, limit: ClaimLimit): LimitedRequest {
  const kind = kindOf(request, limit);
  return {
    ...request,
    limit,
    // Outcomes make room in the limit, so they go first. And only the answer tells whether another claim may follow.
    goesAlone: true,
    kind: {
      ...kind,
      name: `limited_${kind.name}`,
      parts: (shape) => partsWithinLimit(kind, shape),
      results: [...kind.results, "within"],
      values: {
        limited: limit.queue,
        max_running: limit.running,
        max_starts: limit.starts,
        per_ms: limit.perMs,
        per_key: limit.perKey ?? null,
        ...searchValues(request.unchecked),
      },
    },
  };
}
