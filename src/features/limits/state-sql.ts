/** Reads how far the limits of queues and of limit keys are used, for operators. These go by what workers have stored, and by the overrides. */
import type { Executor } from "../../db/executor.js";
import { readJson, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { HELD } from "../../engine/claim/request.js";
import { hasNoLease, shownDueAt, shownLimitKey } from "../../row/states.js";
import { keyLimit, limitIn, limitOfQueue, NOW_US, useOfKey } from "./key-sql.js";
import { runningOf, startsOf } from "./sql.js";
import { keyInLine } from "./turns-sql.js";

/** How far the limit of a queue is used. */
export interface LimitState {
  readonly running: number;
  /** How many jobs may run at once. Null for any number. */
  readonly maxRunning: number | null;
  /** How many jobs may start in any `perMs`. Null for any number. */
  readonly maxStarts: number | null;
  readonly perMs: number | null;
  /** When the next job may start. Null if it may start now. */
  readonly nextStartAt: Date | null;
}

/** The row of a queue as `limited`, and its limit as `given`. */
const LIMITED = `{limits} as limited cross join lateral (${limitOfQueue("limited.queue", limitIn("limited"))}) as given`;

const NEXT_START_US = `(
  select counts_from + given.per_ms * 1000 from (${startsOf("limited")}) as start
  order by counts_from desc offset given.max_starts - 1 limit 1
)`;

const KEY_LIMIT = keyLimit({
  queue: "limited.queue",
  overridden: "limited.queue",
  inCode: ["limited.max_per_key", "limited.max_key_starts", "limited.key_per_ms"],
  pending: "limited.pending_key_starts",
});

/** Joins what a limit key of the queue `limited` may start, as `use`. */
const withUseOf = (key: string): string =>
  `cross join lateral (${KEY_LIMIT}) as key_limit cross join lateral (${useOfKey("key_limit", key)}) as use`;

/** SQL for the {@link LimitState} of the queue of `job`, with the time in milliseconds. Null if the queue has no limit. */
export const LIMIT_STATE = `(
  select json_build_object(
    'maxRunning', given.max_running, 'maxStarts', given.max_starts, 'perMs', given.per_ms,
    'running', (select count(*) ${runningOf("limited")}),
    'nextStartAt', ${NEXT_START_US} / 1000
  ) from ${LIMITED} where limited.queue = job.queue)`;

/** SQL for whether a limit or a hold keeps the due jobs of a queue and limit key back. Both are SQL, and the limit key may be null. */
export const isHeldBack = (queue: string, limitKey: string): string => `(
  ${queue} in (select queue from (${HELD}) as hold) or exists (
    select from ${LIMITED} ${withUseOf(limitKey)} where limited.queue = ${queue} and (
      given.max_running <= (select count(*) ${runningOf("limited")})
      or ${NEXT_START_US} > ${NOW_US}
      or use.max_running <= (select count(*) ${runningOf("limited")} and fair_key = ${limitKey})
      or use.opens_us is not null
    )
  ))`;

/** How a job stands among the jobs of its limit key, as of one moment. Times are milliseconds since 1970. */
export interface LimitKeyState {
  readonly key: string;
  /** The ids of the key's jobs that run. */
  readonly running: readonly number[];
  /** How many jobs of the key may run at once. Null if no worker has ever known `perKey` for the job's queue. */
  readonly maxRunning: number | null;
  /** How many jobs of the key may start in any `perMs`. Null for any number. */
  readonly maxStarts: number | null;
  readonly perMs: number | null;
  /** When the key's holds end. Null if it is not held. */
  readonly heldUntilMs: number | null;
  /** When its rate and its holds let the next job start. Null if they do so now. */
  readonly nextStartMs: number | null;
  /** How many due jobs of the key come before the job. {@link MOST_COUNTED} means that many or more. */
  readonly ahead: number;
}

/** At most this many jobs of a limit key are counted. */
export const MOST_COUNTED = 10_000;

/** The jobs of a queue's row that still run, with their limit keys. */
const RUNNING = `select id, fair_key ${runningOf("limited")} and fair_key is not null`;

const keyStateText = `
  select to_json(found)::text as state from (
    select shown.key, case when limited.max_per_key is not null then use.max_running end as "maxRunning",
      use.max_starts as "maxStarts", use.per_ms as "perMs", use.held_us / 1000 as "heldUntilMs", use.opens_us / 1000 as "nextStartMs",
      (select coalesce(json_agg(id order by id), '[]') from (${RUNNING}) as started where fair_key = shown.key) as running,
      (select count(*) from (
        select from generate_series(0, job.priority) as level(priority) cross join lateral (
          select from {jobs} as earlier
          where ${keyInLine("job.queue", "level.priority::smallint", "shown.key")} and ${hasNoLease()}
            and (level.priority < job.priority or (available_at, id) < (${shownDueAt("job.")}, job.id))
          order by name limit ${MOST_COUNTED}
        ) as earlier limit ${MOST_COUNTED}
      ) as earlier) as ahead
    from {jobs} as job cross join lateral (select ${shownLimitKey("job.")} as key) as shown
    left join {limits} as limited on limited.queue = job.queue
    ${withUseOf("shown.key")}
    where job.id = $id::bigint
  ) as found`;

const KEY_STATE = statement("key_state", withoutJit(keyStateText, "state"));

/** Reads the state of the limit key of a job. Locks nothing. */
export async function limitKeyState(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<LimitKeyState | null> {
  const [row] = await executor.run(KEY_STATE(tables, { id }));
  return readJson(row?.["state"]);
}

/** A limit key of which as many jobs run as may, while others wait for their ends. */
export interface FullKey {
  readonly queue: string;
  readonly key: string;
  readonly running: number;
  readonly maxRunning: number;
  /** How many due jobs of the key wait. 10,000 means that many or more. */
  readonly waiting: number;
}

const fullKeysText = `
  select to_json(full_key)::text as key from (
    select queue, fair_key as key, running, max_running as "maxRunning", (
      select count(*) from (
        select from generate_series(0, 9) as level(priority) cross join lateral (
          select from {jobs}
          where ${keyInLine("full_key.queue", "level.priority::smallint", "full_key.fair_key")} and ${hasNoLease()}
          order by name limit ${MOST_COUNTED}
        ) as waiting limit ${MOST_COUNTED}
      ) as waiting
    ) as waiting
    from (
      select limited.queue, started.*, use.max_running
      from {limits} as limited
      cross join lateral (select fair_key, count(*) as running from (${RUNNING}) as job group by fair_key) as started
      ${withUseOf("started.fair_key")}
      where limited.max_per_key is not null and started.running >= use.max_running
    ) as full_key
  ) as full_key
  where waiting > 0 order by waiting desc, queue, key limit $limit::int`;

const FULL_KEYS = statement("full_keys", withoutJit(fullKeysText, "key"));

/** Lists the full limit keys, those with the most waiting jobs first. Locks nothing. */
export async function listFullKeys(
  executor: Executor,
  tables: TableNames,
  limit: number,
): Promise<readonly FullKey[]> {
  const rows = await executor.run(FULL_KEYS(tables, { limit }));
  return rows.map(({ key }): FullKey => JSON.parse(String(key)));
}
