/**
 * How a stored idempotency key is matched, for every admin method, command and page.
 *
 * A key matches exactly, in its stored form, under any name that its job has had.
 * `parseIdempotencyKeySelector` computes that form and those names.
 */

import type { Executor } from "../../db/executor.js";
import { pgTextArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { KeyLookupRequest } from "../../feature-admin/arguments.js";
import { processedKeyMatchesSql, RELEASED_KEY_RETENTION } from "../../row/outcome-sql.js";

/** The tables that record keys, each with an index on `(name, idempotency_key)`. */
export type KeyTable = "jobs" | "processedKeys" | "journal";

const JOB_ID_COLUMNS: Readonly<Record<KeyTable, string>> = {
  jobs: "id",
  processedKeys: "job_id",
  journal: "id",
};

/**
 * SQL for the rows of `table` that have a key, with the job's id as `used_by`. The defaults read
 * the parameters of a {@link KeyLookupRequest}.
 *
 * "offset 0" keeps the planner on the key's index, whatever order the caller asks for.
 */
export const keyUsesSql = (
  table: KeyTable,
  columns = "name",
  name = "any($scope::text::text[])",
  key = "$key::text",
): string => `(
  select ${JOB_ID_COLUMNS[table]} as used_by, ${columns} from {${table}} where name = ${name} and idempotency_key = ${key} offset 0
)`;

/**
 * `keepKey` frees a processed key by adding a suffix. The key's index cannot search for a prefix in
 * every collation, so the short life of these rows narrows the search instead.
 */
const RELEASED_KEY_USES_SQL = `(
  select job_id as used_by, name from {processedKeys}
  where expires_at <= statement_timestamp() + ${RELEASED_KEY_RETENTION} and name = any($scope::text::text[]) and ${processedKeyMatchesSql("$key::text")} offset 0
)`;

const latestPrunedUseSql = (uses: string): string => `(
  select max(used_by) from ${uses} as pruned
  -- If the id has been reused, it now names an unrelated job.
  where (select id from {jobs} where id = pruned.used_by limit 1) is null
)`;

const FIND_LATEST_KEY_USE = statement(
  "find_latest_key_use",
  `
  select coalesce(
    (select max(used_by) from ${keyUsesSql("jobs")} as job),
    greatest(
      coalesce(${latestPrunedUseSql(keyUsesSql("processedKeys"))}, ${latestPrunedUseSql(RELEASED_KEY_USES_SQL)}),
      ${latestPrunedUseSql(keyUsesSql("journal"))}
    )
  )::text as id`,
);

/**
 * Returns the id of the latest job with a key, even if only its processed key or its journal entry
 * remains. The list is empty if there is none. Takes no locks.
 */
export async function findLatestKeyUse(
  executor: Executor,
  tables: TableNames,
  { key, scope }: KeyLookupRequest,
): Promise<readonly number[]> {
  const [row] = await executor.run(FIND_LATEST_KEY_USE(tables, { key, scope: pgTextArray(scope) }));
  return readIntegers(row?.["id"]);
}
