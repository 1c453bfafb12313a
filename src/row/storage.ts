/** The storage settings of the jobs table, which Drizzle cannot express. */
import type { Executor } from "../db/executor.js";
import { statement } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";

/**
 * The storage settings of the jobs table, as PostgreSQL writes them.
 *
 * Each comment tells what its setting changed in a measurement: the share of claims that are HOT
 * updates, the most dead rows, and the size of the index of ready jobs. The queue ran 4,000 jobs a
 * second for 32 s beside 1,000,000 finished rows, with `done` jobs deleted at once, and autovacuum
 * started every 5 s.
 */
export const STORAGE_SETTINGS: readonly string[] = [
  // From 2 % · 238,000 · 11.5 MB to 100 % · 99,000 · 6.3 MB. A claim makes the row longer, and the
  // new version now fits into the same page. The price is disk space: 194 MB of rows take 319 MB.
  "fillfactor = 45",
  // To 62,000 dead rows · 3.4 MB. By default, the more finished rows are kept, the later a vacuum
  // begins.
  "autovacuum_vacuum_scale_factor = 0.01",
  // To 21,000 dead rows · 2.1 MB. With its default pauses, a vacuum is slower than the queue.
  "autovacuum_vacuum_cost_delay = 0",
  // Not set, since they gained nothing: a fixed threshold, vacuuming after inserts, and settings
  // for the TOAST table. The other tables change too little to need any.
];

/**
 * If anything is set on the table, an operator has chosen it, and it stays. A role that does not
 * own the table may not set anything.
 */
const MAY_SET_STORAGE = statement(
  "may_set_storage",
  `
  select pg_has_role(relowner, 'usage') and not pg_is_in_recovery() as may_be_set
  from pg_class where oid = $jobs::text::regclass and reloptions is null and relkind = 'r'`,
);

const SET_STORAGE = statement(
  "set_storage",
  `alter table {jobs} set (${STORAGE_SETTINGS.join(", ")})`,
);

/**
 * Sets the storage settings of the jobs table if it has none and the role may do so.
 *
 * They cannot be part of the app's migrations, since Drizzle cannot express them (ADR 0009). The
 * lock that this takes stops neither readers nor writers. Vacuum takes the same lock.
 *
 * @returns Whether the settings were made.
 */
export async function setStorage(executor: Executor, tables: TableNames): Promise<boolean> {
  const [row] = await executor.run(MAY_SET_STORAGE(tables, { jobs: tables.jobs }));
  if (row?.["may_be_set"] !== true) return false;
  await executor.run(SET_STORAGE(tables));
  return true;
}
