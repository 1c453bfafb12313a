/**
 * The statements of a limited queue: its claim, the confirmation of its starts, and when it may start another job.
 *
 * Invariant: no more jobs of a limited queue run, and no more start in any window, than its limit says, whatever workers die
 * of. Each claim holds the queue's row, which names the jobs that earlier claims have started, and when. The rows of these
 * jobs tell whether they still run, so there is no count that could go wrong (ADR 0024).
 */
import type { Executor } from "../../db/executor.js";
import { integerList, readJson, statement, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { QueueLimits } from "../../define/queue-limits.js";
import type { ClaimAnswer } from "../../engine/claim/answer.js";
import type { ClaimRequest, ClaimShape, RoomInSql } from "../../engine/claim/request.js";
import { SCAN } from "../../engine/claim/scan-sql.js";
import { PLAIN_CLAIM } from "../../engine/claim/sql.js";
import type { DuePiece } from "../../engine/next-due.js";
import { microsecondsOf } from "../../row/fence.js";
import { hasLiveLease, hasStatus, NEVER } from "../../row/states.js";
import {
  CLAIM_IN_TURNS,
  type KindWithinLimit,
  LINES_FROM_START,
  type LinePosition,
  searchValues,
  type UncheckedAnswer,
  type UncheckedSearch,
} from "./turns-sql.js";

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
  readonly linePositions?: readonly LinePosition[] | undefined;
}

/** The answer to such a request. */
export interface LimitedAnswer extends ClaimAnswer {
  readonly limit?: LimitAnswer | undefined;
}

const ROOM = "(select room from allowed)";

/** The room of a claim, as far as the limit allows it. */
const allowedOf = ({ free, wanted, seen, suspectedCrashers }: RoomInSql): RoomInSql => ({
  free: `least(${free}, ${ROOM})`,
  wanted: ROOM,
  seen: `(${ROOM} + ${seen} - ${wanted})`,
  suspectedCrashers: `least(${suspectedCrashers}, ${ROOM})`,
});

/**
 * A query for the `ctid` of a queue's row. While an old transaction is open, the index has all versions of the row since then,
 * and the newest is mostly the last. So the query reads from behind. With "=" PostgreSQL would drop that order.
 */
const versionOf = (queue: string): string =>
  `select ctid from {limits} where queue >= ${queue} and queue <= ${queue} order by queue desc limit 1`;

const allowedParts = ({ ofRow = "", ofRunning = "" }: KindWithinLimit, wanted: string): string => `
  version as materialized (${versionOf("$limited::text")}),
  -- Only the next claim sees a new row.
  made as (
    insert into {limits} (queue) select $limited::text
    where not exists (select from version)
    on conflict do nothing
  ),
  locked as materialized (
    select ctid as row_version, running, starts, pending_starts${ofRow} from {limits} where ctid = (select * from version)
    for no key update skip locked
  ),
  -- A row that has changed since this statement began may be locked as it is now, but its jobs are seen as they were then.
  present as materialized (
    select running, case when $unused::text = '{}' then starts else ${CONFIRMED_STARTS} end as starts, pending_starts${ofRow}
    from locked where row_version = (select * from version)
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
    where ctid = (select * from version) and exists (select from started)
  ),
  within as (
    select concat_ws(',', '"clock"', json_build_object('limit', json_build_object(
      'room', ${ROOM},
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
    // Only the answer tells whether another claim may follow.
    isReadFirst: true,
    // Outcomes make room among the running jobs, which a claim in the same statement would not see.
    goesAlone: limit.running !== null,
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
        line_positions: JSON.stringify(request.linePositions ?? LINES_FROM_START),
        unused: unusedByClaim([]),
        ...searchValues(request.unchecked),
      },
    },
  };
}

/**
 * A rate limit is about the calls of handlers, and a claimed job may wait for a slot. So the starts of
 * a claim are *pending*: they count as if they happened right now, until their worker confirms that
 * it has called the handlers. From then on they count from that confirmation, which also removes the starts of
 * jobs that were given back.
 *
 * `starts` has the time of the claim for each of them, as workers of 0.2.0 expect.
 * `pending_starts` names that time, and says until when the handlers may be called.
 */

/** A worker gives a job back if it could not call its handler for so long after the claim. A dead worker's starts are pending for as long. */
export const CALL_WITHIN_MS = 5_000;

/** SQL for the time of the statement, in microseconds since 1970. A claim tells its worker the same number. */
const NOW_US = microsecondsOf("statement_timestamp()");

/** SQL for the starts of a row of the limits table: `at` as it is stored, and `counts_from`. */
export const startsOf = (row: string): string => `
  select at, greatest(at, least(${NOW_US}, coalesce((${row}.pending_starts ->> at::text)::bigint, at))) as counts_from
  from (select jsonb_array_elements_text(${row}.starts)::bigint as at) as start`;

/**
 * SQL for `pending_starts` after a claim that has started jobs. The time to call their handlers begins when the
 * claim ends, since a scan may take long.
 *
 * @param recent A table of the earlier starts that still count.
 */
const pendingAfterClaim = (recent: string): string => `(
  select coalesce(jsonb_object_agg(key, value), '{}') from jsonb_each(pending_starts)
  where key::bigint in (select at from ${recent})
) || jsonb_build_object(${NOW_US}::text, ${microsecondsOf("clock_timestamp()")} + ${CALL_WITHIN_MS * 1_000})`;

/**
 * SQL for `starts` after the confirmations in `$unused`. A confirmed start lies just before the statement, since a claim
 * that takes confirmations along marks its own starts by the statement's time.
 */
const CONFIRMED_STARTS = `(
  select coalesce(jsonb_agg(case when unused is null then at::bigint else ${NOW_US} - 1 end), '[]')
  from (
    select at, row_number() over (partition by at) as nth,
      case when pending_starts -> at is not null then ((select $unused::text::jsonb) ->> at)::int end as unused
    from jsonb_array_elements_text(starts) as stored (at)
  ) as start
  where nth > coalesce(unused, 0)
)`;

const CONFIRM_STARTS = statement(
  "confirm_starts",
  `
  update {limits} set pending_starts = pending_starts - array(select jsonb_object_keys($unused::text::jsonb)), starts = ${CONFIRMED_STARTS}
  -- The worker's claims and outcomes must not wait behind a row that somebody has locked.
  where ctid = (select ctid from {limits} where ctid = (${versionOf("$queue::text")}) for no key update skip locked)
  returning queue`,
);

/** What has become of the starts of a claim. */
export interface Confirmation {
  /** The time of the claim on the server. */
  readonly claimUs: number;
  /** For how many of its jobs no handler is called. These starts are removed. */
  readonly unused: number;
}

const unusedByClaim = (claims: readonly Confirmation[]): string =>
  JSON.stringify(Object.fromEntries(claims.map(({ claimUs, unused }) => [claimUs, unused])));

/** Lets a claim within a limit confirm the starts of earlier claims. It does so only if it starts a job. */
export const confirming = (
  request: ClaimRequest,
  claims: readonly Confirmation[],
): ClaimRequest => {
  const { kind = PLAIN_CLAIM } = request;
  return {
    ...request,
    kind: { ...kind, values: { ...kind.values, unused: unusedByClaim(claims) } },
  };
};

/** Confirms the starts of claims. False if the queue's row is locked, or has just changed: then the confirmation has to be sent again. */
export async function confirmStarts(
  executor: Executor,
  tables: TableNames,
  queue: string,
  claims: readonly Confirmation[],
): Promise<boolean> {
  const rows = await executor.run(CONFIRM_STARTS(tables, { queue, unused: unusedByClaim(claims) }));
  return rows.length > 0;
}

/** SQL from `from` on, for those jobs in a row of the limits table that still run. */
export const runningOf = (row: string): string => `
  from {jobs}
  where id = any(array(select jsonb_array_elements_text(${row}.running)::bigint)) and ${hasLiveLease()}`;

/** When each queue may start another job. A worker that knows no limit for the limit keys of a queue goes by the stored one. */
const queueLimit = `
  queue_limit as materialized (
    select queue, coalesce(given.per_key, limited.max_per_key) as per_key, limited.running, greatest(
      (select min(lease_until) ${runningOf("limited")} having count(*) >= given.running),
      (select 'epoch'::timestamptz + (counts_from + given.per_ms * 1000) * interval '1 microsecond'
        from (${startsOf("limited")}) as start
        -- A start in the future is from before somebody put the server's clock back.
        where given.starts is not null and 'epoch'::timestamptz + at * interval '1 microsecond' <= statement_timestamp()
        order by counts_from desc offset given.starts - 1 limit 1)
    ) as opens_at
    from served
    left join unnest(
      $limited::text::text[], $most_running::text::int[], $most_starts::text::int[], $per_ms::text::bigint[], $per_key::text::int[]
    ) as given (queue, running, starts, per_ms, per_key) using (queue)
    left join {limits} as limited using (queue)
  )`;

/** When each limit key that has no room may start another job, as one object: jobs look their limit key up in it. */
const fullKeys = `
  full_keys as materialized (
    select jsonb_object_agg(queue_limit.queue || ' ' || key.fair_key, key.opens_at) as opens_at
    from queue_limit cross join lateral (
      select fair_key, min(lease_until) as opens_at ${runningOf("queue_limit")} and fair_key is not null
      group by fair_key having count(*) >= queue_limit.per_key
    ) as key
  )`;

/** When the limits of queues and of limit keys let jobs start. If no limit for its limit key is known, a job never starts. */
export const limitsDue = (limits: readonly ClaimLimit[]): DuePiece => ({
  ctes: `${queueLimit}, ${fullKeys}`,
  queueOpensAt: "(select opens_at from queue_limit where queue = served.queue)",
  jobOpensAt: `case
    when fair_key is null then null
    when queue in (select queue from queue_limit where per_key is null) then ${NEVER}
    else ((select opens_at from full_keys) ->> (queue || ' ' || fair_key))::timestamptz
  end`,
  values: {
    limited: textList(limits.map(({ queue }) => queue)),
    most_running: integerList(limits.map(({ running }) => running)),
    most_starts: integerList(limits.map(({ starts }) => starts)),
    per_ms: integerList(limits.map(({ perMs }) => perMs)),
    per_key: integerList(limits.map(({ perKey = null }) => perKey)),
  },
});

const READ_KEY_LIMITS = statement(
  "read_key_limits",
  `select json_object_agg(queue, max_per_key)::text as known from {limits} where max_per_key is not null`,
);

/** The limits are stored for a version of the app that has given them up, and for whoever asks why a job waits. */
const STORE_KEY_LIMITS = statement(
  "store_key_limits",
  `
  insert into {limits} (queue, max_per_key)
  select * from unnest($queues::text::text[], $per_key::text::int[]) as given (queue, per_key)
  -- Mostly nothing has changed, and the start waits for no claim.
  where not exists (select from {limits} where queue = given.queue and max_per_key = given.per_key)
  -- In one order, or two workers that start at once might wait for each other.
  order by queue
  on conflict (queue) do update set max_per_key = excluded.max_per_key`,
);

/** Stores the `perKey` limits of the app's queues. Answers with those that other workers have stored before, by queue. */
export async function storeKeyLimits(
  executor: Executor,
  tables: TableNames,
  limits: QueueLimits,
): Promise<Readonly<Record<string, number>>> {
  const [row] = await executor.run(READ_KEY_LIMITS(tables));
  const keyed = Object.entries(limits).flatMap(([queue, { perKey }]) =>
    perKey === undefined ? [] : [{ queue, running: perKey.running }],
  );
  const queues = textList(keyed.map(({ queue }) => queue));
  const perKey = integerList(keyed.map(({ running }) => running));
  if (keyed.length > 0) await executor.run(STORE_KEY_LIMITS(tables, { queues, per_key: perKey }));
  return readJson(row?.["known"]) ?? {};
}
