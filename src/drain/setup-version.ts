/**
 * Tells a drain whether what its last start has read still holds, without a statement of its own.
 * Otherwise a restart would use up the attempts of jobs on a table or a grant that has gone.
 */
import { pgTextArray } from "../db/statements/statement.js";
import type { TableNames } from "../db/table-names.js";
import type { NextDueFragment } from "../engine/next-due.js";
import { expectedTables } from "../row/installed.js";

/** DDL and GRANT write a new version of a relation's or a column's row. VACUUM does not. */
const CATALOG_SQL = `
  select sum(xmin::text::bigint + (
    select sum(xmin::text::bigint) from pg_attribute where attrelid = class.oid and attnum > 0
  )::bigint)
  from pg_class as class
  where relname = any($relations::text::name[])
    and relnamespace = (select oid from pg_namespace where nspname = $schema::text::name)`;

/**
 * The shared retention, and the per-key limits of the drain's queues. Every claim changes the `xmin`
 * of a queue's row. The table may also have a row for each limit key, so it is read by primary key.
 */
const SETTINGS_SQL = `
  select sum(hashtext(concat_ws(' ', case when queue = '' then xmin::text else queue end, max_per_key, max_key_starts, key_per_ms)))
  from {limits} where queue = any(array_append($queues::text::text[], ''))`;

/** Adds `setupVersion` to the check for due work. */
export function setupVersionFragment(tables: TableNames): NextDueFragment {
  const relations = expectedTables(tables).flatMap(({ name, indexes }) => [
    name,
    ...indexes.filter((index) => index.endsWith("_unique")),
  ]);
  return {
    values: { relations: pgTextArray(relations), schema: tables.schema },
    resultFields: { setupVersion: `concat_ws(' ', (${CATALOG_SQL}), (${SETTINGS_SQL}))` },
  };
}
