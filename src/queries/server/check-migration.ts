import type { Executor } from "../../drizzle/executor.js";
import { QueueError } from "../../errors.js";
import type { TableNames } from "../../tables/table-names.js";
import { textList } from "../list-literals.js";
import { template } from "../template.js";

/** The columns that the latest migration adds. */
const ADDED: readonly (readonly [table: keyof TableNames, column: string])[] = [
  ["jobs", "replaced_at"],
  ["jobs", "followed_up_at"],
  ["jobs", "fair_key"],
  ["jobs", "line_checked_at"],
  ["jobs", "waits_for"],
  ["jobs", "unshifted_at"],
  ["steps", "job_created_at"],
  ["steps", "races_lost"],
  ["steps", "after_position"],
  ["journal", "reused_id"],
  ["limits", "pending_starts"],
  ["workers", "cancel_names"],
];

/** Asks the catalog, since a worker without steps or a journal may have no privilege on their tables. */
const text = `
  select string_agg(case when to_regclass(name) is null then name else concat(name, '.', added) end, ', ') as missing
  from unnest($tables::text::text[], $columns::text::text[]) as wanted (name, added)
  where not exists (select from pg_attribute where attrelid = to_regclass(name) and attname::text = added)`;

/**
 * Checks that the migration of this version has run.
 *
 * @throws {QueueError} `TABLES_MISSING` that names what is missing, and the remedy.
 */
export async function checkMigration(executor: Executor, tables: TableNames): Promise<void> {
  const values = {
    tables: textList(ADDED.map(([table]) => tables[table])),
    columns: textList(ADDED.map(([, column]) => column)),
  };
  const [row] = await executor.run(template("check_migration", text, tables).bind(values));
  const missing = row?.["missing"];
  if (typeof missing !== "string") return;
  throw new QueueError(
    "TABLES_MISSING",
    `This version of drizzle-queue needs a migration that has not run: the database lacks ${missing}. See that the app's schema exports all of "drizzle-queue/schema", or each table that createQueueTables() gives. Then run npx drizzle-kit generate and npx drizzle-kit migrate.`,
  );
}
