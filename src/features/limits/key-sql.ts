/**
 * What a limit key may start now (ADR 0053). Claims, the question of what is due and operators all ask by {@link useOfKey}.
 *
 * | what | where | written by |
 * |---|---|---|
 * | an override of the key, or of its queue's `perKey` | a row of the controls table | `setLimit` |
 * | the key's holds | rows of the limits table | the statement that settles |
 * | its confirmed starts | a row of the limits table | `key-starts-sql.ts` |
 * | its pending starts | the queue's row | `key-starts-sql.ts` |
 *
 * Each parameter is SQL. A column must be named with its table.
 */
import { microsecondsOf } from "../../row/fence.js";

/** SQL for the time of the statement, in microseconds since 1970. A claim tells its worker the same number. */
export const NOW_US = microsecondsOf("statement_timestamp()");

/** SQL for the instant of a time in microseconds since 1970. */
export const instantOf = (us: string): string =>
  `('epoch'::timestamptz + (${us}) * interval '1 microsecond')`;

/** Stands for the whole queue where an override or a hold names a limit key. */
export const WHOLE_QUEUE = "''";

/** The name of an override's row. The primary key of the controls table has only one column, on which 0.2.0 relies. */
export const overrideName = (queue: string, key: string): string => `array[${queue}, ${key}]::text`;

/** An override as jsonb, in the form in which `setLimit` takes it. Null if there is none. */
export const overrideOf = (queue: string, key = WHOLE_QUEUE): string =>
  `(select limits from {controls} where queue = ${overrideName(queue, key)})`;

/** How many jobs may run, and how many may start in how many milliseconds. */
export type LimitInSql = readonly [running: string, starts: string, perMs: string];

/** The columns `max_running`, `max_starts` and `per_ms`: those of an override, or else those of `otherwise`. */
const merged = (override: string, [running, starts, perMs]: LimitInSql): string => `
  coalesce((${override} ->> 'running')::int, ${running}) as max_running,
  coalesce((${override} -> 'starts' ->> 'count')::int, ${starts}) as max_starts,
  coalesce((${override} -> 'starts' ->> 'perMs')::bigint, ${perMs}) as per_ms`;

/** The same columns of a table. */
export const limitIn = (table: string): LimitInSql => [
  `${table}.max_running`,
  `${table}.max_starts`,
  `${table}.per_ms`,
];

/** Without "offset 0" the override would be looked up for each column. */
const withOverride = (queue: string): string =>
  `(select ${overrideOf(queue)} as limits offset 0) as override`;

/** A query for the limit of a queue, with its override. That changes `running` only if the code has it. */
export const limitOfQueue = (overridden: string, inCode: LimitInSql): string =>
  `select ${merged(`(override.limits - case when ${inCode[0]} is null then 'running' else '' end)`, inCode)} from ${withOverride(overridden)}`;

/** What all limit keys of a queue go by. */
export interface KeyLimitInSql {
  readonly queue: string;
  /** The queue once more. Null if overrides do not count. */
  readonly overridden: string;
  readonly inCode: LimitInSql;
  /** `pending_key_starts` of the queue's row. */
  readonly pending: string;
  /** The time that is asked about. @default now */
  readonly atUs?: string;
}

/** The same in a statement that takes the values of a `ClaimLimit`. */
export const GIVEN_KEY_LIMIT = {
  queue: "$limited::text",
  overridden: "$overridden::text",
  inCode: ["$per_key::int", "$key_starts::int", "$key_per_ms::bigint"],
} as const;

/** A query for the one row that {@link useOfKey} reads. */
export const keyLimit = ({ atUs = NOW_US, ...given }: KeyLimitInSql): string => `
  select ${given.queue} as queue, ${given.overridden} as overridden, ${atUs} as at_us,
    ${merged("override.limits -> 'perKey'", given.inCode)},
    -- A pending start counts as if it happened right now, until its handler may no longer be called.
    (
      select jsonb_object_agg(key, starts::text) from (
        select key, array_agg(least((select ${atUs}), call_by) order by call_by) as starts
        from jsonb_to_recordset(${given.pending}) as start (key text, call_by bigint, number int) cross join pg_catalog.generate_series(1, number)
        group by key
      ) as of_key
    ) as pending
  from ${withOverride(given.overridden)}
  offset 0`;

/**
 * Those of some ascending starts that lie in the window which ends at `atUs`. A start that lies more than a window ahead is from
 * before somebody put the server's clock back.
 */
export const inWindow = (starts: string, atUs: string, perMs: string): string =>
  `(${starts})[width_bucket(${atUs} - ${perMs} * 1000, ${starts}) + 1 : width_bucket(${atUs} + ${perMs} * 1000, ${starts})]`;

/**
 * A query for one row about a limit key. `limit` names a row of {@link keyLimit}. Times are microseconds since 1970.
 *
 * - `max_running`, `max_starts`, `per_ms`: the key's limit.
 * - `held_us`: when its holds end. Null if it is not held.
 * - `opens_us`: when its rate and its holds let a job start. Null if they do so now.
 * - `starts_left`: how many jobs they let start now. Null for any number.
 * - `more_us`: when they let more jobs start than now. Null if nothing limits its starts.
 */
export const useOfKey = (limit: string, key: string): string => `
  select max_running, max_starts, per_ms, held_us, opens_us,
    case when opens_us is null then max_starts - cardinality(recent) else 0 end as starts_left,
    coalesce(opens_us, coalesce(recent[1], ${limit}.at_us) + per_ms * 1000) as more_us
  from (
    select *, greatest(held_us, recent[cardinality(recent) - max_starts + 1] + per_ms * 1000) as opens_us from (
      select *, ${inWindow("own.starts", `${limit}.at_us`, "own.per_ms")} as recent from (
        select ${merged("stored.override", limitIn(limit))},
          case when stored.held_us > ${limit}.at_us then stored.held_us end as held_us,
          coalesce(stored.starts, '{}') || (${limit}.pending ->> ${key})::bigint[] as starts
        from (
          -- Of several rows with starts the newest has all that count, and it sorts last.
          select ${microsecondsOf("max(held_until)")} as held_us, max(key_starts) as starts,
            ${overrideOf(`${limit}.overridden`, key)} as override
          from {limits} where limit_key = ${key} and of_queue = ${limit}.queue
        ) as stored
        offset 0
      ) as own
      offset 0
    ) as own
  ) as own`;
