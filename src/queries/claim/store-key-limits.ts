import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, textList } from "../list-literals.js";
import { template } from "../template.js";

const readText = `
  select json_object_agg(queue, max_per_key)::text as known from {limits} where max_per_key is not null`;

/** The limits are stored for a version of the app that has given them up, and for whoever asks why a job waits. */
const storeText = `
  insert into {limits} (queue, max_per_key)
  select * from unnest($queues::text::text[], $per_key::text::int[]) as given (queue, per_key)
  -- Mostly nothing has changed, and the start waits for no claim.
  where not exists (select from {limits} where queue = given.queue and max_per_key = given.per_key)
  -- In one order, or two workers that start at once might wait for each other.
  order by queue
  on conflict (queue) do update set max_per_key = excluded.max_per_key`;

/**
 * Stores the `perKey` limits of the app's queues.
 *
 * @returns A function that answers how many jobs of each limit key may run, by queue, as far as other workers have stored it.
 */
export function storeKeyLimits(
  tables: TableNames,
  limits: Readonly<Record<string, { readonly perKey?: { readonly running: number } | undefined }>>,
): (executor: Executor) => Promise<Readonly<Record<string, number>>> {
  const read = template("read_key_limits", readText, tables);
  const store = template("store_key_limits", storeText, tables);
  const keyed = Object.entries(limits).flatMap(([queue, { perKey }]) =>
    perKey === undefined ? [] : [{ queue, running: perKey.running }],
  );
  const values = {
    queues: textList(keyed.map(({ queue }) => queue)),
    per_key: integerList(keyed.map(({ running }) => running)),
  };
  return async (executor) => {
    const [row] = await executor.run(read.bind({}));
    if (keyed.length > 0) await executor.run(store.bind(values));
    const known = row?.["known"] as string | undefined;
    return JSON.parse(known ?? "{}");
  };
}
