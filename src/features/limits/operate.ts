import type { Executor } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { hasLiveLease, hasNoLease, shownDueAt, shownLimitKey } from "../../row/states.js";
import { keyInLine } from "./turns-sql.js";

/** The place of a job among those of its limit key, as of one moment. */
export interface KeyState {
  readonly key: string;
  /** The ids of the key's jobs that run. */
  readonly running: readonly number[];
  /** How many jobs of the key may run at once. Null if no worker has ever known `perKey` for the job's queue. */
  readonly maxRunning: number | null;
  /** How many due jobs of the key come before the job. {@link MOST_COUNTED} means that many or more. */
  readonly ahead: number;
}

/** At most this many jobs of a key are counted. */
const MOST_COUNTED = 10_000;

/** The jobs of a queue's row that still run, with their keys. */
const running = (limited: string): string => `
  select id, fair_key from {jobs}
  where id = any(array(select jsonb_array_elements_text(${limited}.running)::bigint))
    and ${hasLiveLease()} and fair_key is not null`;

const stateText = `
  select to_json(found)::text as state from (
    select ${shownLimitKey("job.")} as key, limited.max_per_key as "maxRunning",
      (select coalesce(json_agg(id order by id), '[]') from (${running("limited")}) as started where fair_key = ${shownLimitKey("job.")}) as running,
      (select count(*) from (
        select from generate_series(0, job.priority) as level(priority) cross join lateral (
          select from {jobs} as earlier
          where ${keyInLine("job.queue", "level.priority::smallint", shownLimitKey("job."))} and ${hasNoLease()}
            and (level.priority < job.priority or (available_at, id) < (${shownDueAt("job.")}, job.id))
          order by name limit ${MOST_COUNTED}
        ) as earlier limit ${MOST_COUNTED}
      ) as earlier) as ahead
    from {jobs} as job left join {limits} as limited on limited.queue = job.queue
    where job.id = $id::bigint
  ) as found`;

/** Reads the state of the limit key of a job. Locks nothing. */
export function keyState(
  tables: TableNames,
): (executor: Executor, id: number) => Promise<KeyState | null> {
  const prepared = template("key_state", stateText, tables);
  return async (executor, id) => {
    const [row] = await executor.run(prepared.bind({ id }));
    return row === undefined ? null : JSON.parse(String(row["state"]));
  };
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

const fullText = `
  select to_json(full_key)::text as key from (
    select queue, fair_key as key, started as running, max_per_key as "maxRunning", (
      select count(*) from (
        select from generate_series(0, 9) as level(priority) cross join lateral (
          select from {jobs}
          where ${keyInLine("full_key.queue", "level.priority::smallint", "full_key.fair_key")} and ${hasNoLease()}
          order by name limit ${MOST_COUNTED}
        ) as waiting limit ${MOST_COUNTED}
      ) as waiting
    ) as waiting
    from (
      select limited.queue, limited.max_per_key, started.fair_key, count(*) as started
      from {limits} as limited cross join lateral (${running("limited")}) as started
      group by limited.queue, limited.max_per_key, started.fair_key having count(*) >= limited.max_per_key
    ) as full_key
  ) as full_key
  where waiting > 0 order by waiting desc, queue, key limit $limit::int`;

/** Lists the full keys, those with the most waiting jobs first. Locks nothing. */
export function listFullKeys(
  tables: TableNames,
): (executor: Executor, limit: number) => Promise<readonly FullKey[]> {
  const prepared = template("full_keys", fullText, tables);
  return async (executor, limit) => {
    const rows = await executor.run(prepared.bind({ limit }));
    return rows.map(({ key }) => JSON.parse(String(key)));
  };
}

/** Says who waits for whose place: `"acme" in queue sync: 3 of 3 run, 120 wait`. */
export const fullKeyText = ({ queue, key, running, maxRunning, waiting }: FullKey): string =>
  `"${key}" in queue ${queue}: ${running} of ${maxRunning} run, ${waiting.toLocaleString("en")}${waiting >= MOST_COUNTED ? " or more" : ""} wait`;
