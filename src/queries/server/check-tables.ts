import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, textList } from "../list-literals.js";
import { template } from "../template.js";

/**
 * Names one column of each table. A new column that every claim needs belongs here too.
 *
 * `max_per_key` is not named: an app that upgrades adds it by its next migration, and needs it only if it limits keys.
 */
const text = `
  select (select expired_leases from {jobs} limit 0) as jobs,
    (select expires_at from {processedKeys} limit 0) as processed_keys,
    (select poll_interval_ms from {workers} limit 0) as workers, (select paused_at from {controls} limit 0) as controls,
    (select starts from {limits} limit 0) as limits,
    (select json_object_agg(queue, to_jsonb(limited) -> 'max_per_key')::text from {limits} as limited
      where to_jsonb(limited) ->> 'max_per_key' is not null) as known`;

/** The limits are stored for a version of the app that has given them up, and for whoever asks why a job waits. */
const textOfKeys = `
  with stored as (
    insert into {limits} (queue, max_per_key)
    select * from unnest($queues::text::text[], $per_key::text::int[]) as given (queue, per_key)
    -- Mostly nothing has changed, and the start waits for no claim.
    where not exists (select from {limits} where queue = given.queue and max_per_key = given.per_key)
    -- In one order, or two workers that start at once might wait for each other.
    order by queue
    on conflict (queue) do update set max_per_key = excluded.max_per_key
  )
  select (select fair_key from {jobs} limit 0) as jobs, (select turns from {limits} limit 0) as limits`;

/**
 * Errors when the queue's tables do not exist, or lack a column that this version needs.
 *
 * @param limits The limits of the app's queues. Those of keys are stored.
 * @returns A function that answers how many jobs of each limit key may run, by queue, as far as other workers have stored it.
 */
export function checkTables(
  tables: TableNames,
  limits: Readonly<Record<string, { readonly perKey?: { readonly running: number } | undefined }>>,
): (executor: Executor) => Promise<Readonly<Record<string, number>>> {
  const prepared = template("check_tables", text, tables);
  const ofKeys = template("check_fair_keys", textOfKeys, tables);
  const keyed = Object.entries(limits).flatMap(([queue, { perKey }]) =>
    perKey === undefined ? [] : [{ queue, running: perKey.running }],
  );
  const values = {
    queues: textList(keyed.map(({ queue }) => queue)),
    per_key: integerList(keyed.map(({ running }) => running)),
  };
  return async (executor) => {
    const [row] = await executor.run(prepared.bind({}));
    if (keyed.length > 0) await executor.run(ofKeys.bind(values));
    const known = row?.["known"] as string | undefined;
    return JSON.parse(known ?? "{}");
  };
}
