/**
 * The statements that find and delete a tenant's rows.
 *
 * Invariant: steps and output, which mostly name no tenant, are deleted by the same statement as
 * the rows that link them to one. So a crash leaves nothing that the next call cannot find.
 */

import { statement, statementByShape } from "../../db/statements/statement.js";
import { IS_STILL_OPEN_SQL } from "../../db/transactions/caller-transaction.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { OWNER_FIELDS_SQL } from "../../define/job-owner.js";
import { NOTIFY_WORKERS_SQL } from "../../engine/listen/sql.js";
import { notifyOrderingKeysSql } from "../../features/ordering/sql.js";
import { processedKeyMatchesSql } from "../../row/outcome-sql.js";
import {
  DISPLAY_IDEMPOTENCY_KEY_SQL,
  displayLimitKeySql,
  hasLiveLease,
  hasStatus,
  isBlocked,
  isFailedAndBlocksKey,
  isUnfinished,
} from "../../row/states.js";
import { notifyParentsSql } from "../change/sql.js";
import {
  belongsToTargetSql,
  LOCK_UNCHANGED_JOB_SQL,
  lookUpSql,
  REQUESTED_IDS_SQL,
  requestedJobsSql,
} from "./sql.js";

/** The tables that can contain a tenant's data. */
export type TenantTable =
  | "jobs"
  | "steps"
  | "output"
  | "journal"
  | "processedKeys"
  | "messages"
  | "userSchedules"
  | "limits"
  | "controls";

/** A walk through a table, since no index finds all of a tenant's rows. */
export interface TenantScan {
  readonly name: string;
  readonly table: TenantTable;
  /** The primary key, if it is not `id`. */
  readonly key?: "queue";
  /** A partial index to follow backwards, instead of the primary key forwards. */
  readonly index?: { readonly columns: readonly string[]; readonly condition: string };
  /** SQL condition: the row belongs to the tenant or, if `resolveJobOwner` decides, it may. */
  readonly matches: string;
  /** Set if the rows belong to pruned jobs, whose tenants are looked up in the other tables. */
  readonly isOrphanScan?: true;
  /** The column with a job id, if everything that is stored for that job is to be erased. */
  readonly jobId?: string;
  /** The SET list that removes the tenant from a row that must stay. */
  readonly set?: string;
}

const hasPrefixSql = (key: string): string => `pg_catalog.starts_with(${key}, $prefix::text)`;

const isTenantJobSql = (idempotencyKey: string): string =>
  `coalesce(tags ->> 'tenant' = $tenant::text, ${hasPrefixSql(idempotencyKey)} or ${hasPrefixSql("ordering_key")})`;

/** SQL for the `tenant` tag of a processed key's job, which outranks the key's prefix. */
const keyTagSql = (table: "jobs" | "journal"): string => `(
  select tags ->> 'tenant' from {${table}}
  where id = page.job_id and name = page.name and pg_catalog.starts_with(page.idempotency_key, idempotency_key) limit 1
)`;

const NEEDS_CONTEXT_SQL =
  "$reads_context::boolean and tags -> 'tenant' is null and context <> 'null'";

const jobsScan = (name: string): TenantScan => ({
  name,
  table: "jobs",
  jobId: "id",
  matches: `${isTenantJobSql(DISPLAY_IDEMPOTENCY_KEY_SQL)} or (${NEEDS_CONTEXT_SQL})`,
});

const orphanScan = (table: "steps" | "output"): TenantScan => ({
  name: table,
  table,
  jobId: "job_id",
  matches: "(select id from {jobs} where id = page.job_id limit 1) is null",
  isOrphanScan: true,
});

/** Finds the jobs, of any tenant, whose limit key equals the tenant. It erases nothing. */
export const LIMIT_KEY_SCAN: TenantScan = {
  name: "limit_keys",
  table: "jobs",
  matches: `${displayLimitKeySql()} = $tenant::text`,
};

/** `$queues` are the queues in which the limit key that equals the tenant is the tenant's. */
const inTenantQueueSql = (queue: string): string => `${queue} = any($queues::text::text[])`;
const IS_TENANT_LIMIT_SQL = `limit_key = $tenant::text and ${inTenantQueueSql("of_queue")}`;

/** In the order in which data moves, so that a row cannot slip into a table already scanned. */
export const TENANT_SCANS: readonly TenantScan[] = [
  { name: "user_schedules", table: "userSchedules", matches: hasPrefixSql("key") },
  // Empty each ordering key from the back, or a job could start without its predecessors.
  {
    ...jobsScan("blocked_jobs"),
    index: {
      columns: ["queue", "ordering_key", "id"],
      condition: `${isBlocked()} and ordering_key is not null`,
    },
  },
  // Oldest first, so that a parent is erased before its missing children can wake it.
  jobsScan("jobs"),
  { name: "journal", table: "journal", jobId: "id", matches: isTenantJobSql("idempotency_key") },
  {
    name: "keys",
    table: "processedKeys",
    jobId: "job_id",
    matches: `${hasPrefixSql("idempotency_key")} and coalesce(${keyTagSql("jobs")}, ${keyTagSql("journal")}, $tenant::text) = $tenant::text`,
  },
  orphanScan("output"),
  orphanScan("steps"),
  { name: "messages", table: "messages", matches: "tenant = $tenant::text" },
  // After the jobs, or lifting a throttle or an override could start them.
  {
    name: "queue_usage",
    table: "limits",
    key: "queue",
    matches: `${inTenantQueueSql("queue")} and ($tenant::text in (select value from jsonb_each_text(turns))
      or pending_key_starts @> jsonb_build_array(jsonb_build_object('key', $tenant::text)))`,
    set: `turns = turns - array(select key from jsonb_each_text(turns) where value = $tenant::text),
      pending_key_starts = (
        select coalesce(jsonb_agg(start), '[]') from jsonb_array_elements(pending_key_starts) as start where start ->> 'key' <> $tenant::text
      )`,
  },
  { name: "key_usage", table: "limits", key: "queue", matches: IS_TENANT_LIMIT_SQL },
  { name: "overrides", table: "controls", key: "queue", matches: IS_TENANT_LIMIT_SQL },
];

/** Returns those of the jobs `$ids` that are still running. */
export const FIND_RUNNING_JOBS = statement(
  "find_running_jobs",
  `select string_agg(id::text, ',') as ids from {jobs} where id = any($ids::text::bigint[]) and ${hasStatus("running")}`,
);

/** Few of a table's rows are one tenant's, so a page reads many more rows than it may return. */
const ROWS_PER_PAGE = 50_000;
const CANDIDATES_PER_PAGE = 2_000;
/** How long a statement should take: half a second, or a quarter of the app's statement timeout. */
const BUDGET_SQL =
  "(select least(interval '500 ms', nullif(current_setting('statement_timeout'), '0')::interval / 4::float8))";
/** Rows that are not cached can take a disk read each. */
const IS_LATE_SQL = `clock_timestamp() > statement_timestamp() + ${BUDGET_SQL}`;

const keyType = (key: string): string => (key === "id" ? "bigint" : "text");

/**
 * Reads the page after the cursor `$after`, and returns its candidate rows and the next cursor. No
 * locks.
 *
 * 1. Number the rows in the order of the index. The hidden limit keeps the planner from sorting them.
 * 2. Keep the candidates, and the page's last row as the cursor. Once the statement is late, keep
 *    every row, so that the limit on candidates soon ends the page.
 * 3. Return a cursor if either limit was reached.
 */
export const FIND_TENANT_ROWS = statementByShape<TenantScan>(
  ({ name }) => `find_tenant_${name}`,
  ({ table, key = "id", jobId = key, index, matches }) => {
    const { columns = [key], condition = "true" } = index ?? {};
    const [follows, direction] = index ? ["<", "desc"] : [">", "asc"];
    const order = columns.map((column) => `${column} ${direction}`).join(", ");
    const after = columns.map((each, nth) => `($after::text::json ->> ${nth})::${keyType(each)}`);
    const page = `
  select case when count(*) = ${CANDIDATES_PER_PAGE} or max(nth) = ${ROWS_PER_PAGE}
      then (array_agg(json_build_array(${columns.join(", ")}) order by nth desc))[1]::text
    end as next,
    max(nth)::text as scanned,
    (json_agg(json_build_object(
      'id', ${jobId}::text ${table === "jobs" ? `, 'queue', queue, ${OWNER_FIELDS_SQL.jobs}` : ""}
    ) order by nth) filter (where ${matches}))::text as candidates
  from (
    select * from (
      select *, row_number() over (order by ${order} rows unbounded preceding) as nth from {${table}}
      where ${condition} and ($after::text is null or (${columns.join(", ")}) ${follows} (${after.join(", ")}))
      order by ${order} limit (select ${ROWS_PER_PAGE})
    ) as page
    where (${matches}) or nth = ${ROWS_PER_PAGE} or ${IS_LATE_SQL} limit ${CANDIDATES_PER_PAGE}
  ) as page`;
    return withoutJit(page, "next", "scanned", "candidates");
  },
  "find_tenant_rows",
);

/** The columns that can be large, in the tables whose rows are erased in batches. */
const LARGE_COLUMNS: Partial<Record<TenantTable, readonly string[]>> = {
  jobs: ["payload", "result", "context", "error_history"],
  steps: ["value", "children"],
  output: ["chunks", "log"],
  processedKeys: ["result"],
  messages: ["value"],
  userSchedules: ["payload"],
};

const ROWS_DELETED_PER_SECOND = 10_000;
/** PostgreSQL stores a large value in TOAST rows of about this size, and deletes each of them. */
const TOAST_ROW_BYTES = 2_000;

/**
 * Returns how many of the `$ids`, from the first, make a batch, or no row if all do. A job can have
 * one row or thousands, so only the number of rows keeps a statement and its locks short. The ids
 * are those of the first table, and the other tables refer to them.
 */
export const MEASURE_TENANT_BATCH = statementByShape<readonly TenantTable[]>(
  (tables) => `measure_tenant_${tables.join("_").toLowerCase()}`,
  (tables) => {
    const sizes = tables.map((table) => {
      const bytes = LARGE_COLUMNS[table]?.map((each) => `coalesce(pg_column_size(${each}), 0)`);
      const column = table === tables[0] ? "id" : "job_id";
      return `select ${bytes?.join(" + ")} as bytes from (${lookUpSql(table, column, "requested.id")}) as owned`;
    });
    return `
  select nth::text as size from ${REQUESTED_IDS_SQL} with ordinality as requested(id, nth)
  cross join lateral (${sizes.join(" union all ")}) as stored
  cross join lateral generate_series(0, bytes / ${TOAST_ROW_BYTES})
  offset (date_part('epoch', ${BUDGET_SQL}) * ${ROWS_DELETED_PER_SECOND}::float8)::int limit 1`;
  },
  "measure_tenant_batch",
);

/**
 * Erases rows that belong to no job. It waits for row locks, so a scheduler that has locked a
 * schedule commits its job before the jobs are scanned.
 */
export const ERASE_TENANT_ROWS = statementByShape<TenantScan>(
  ({ name }) => `erase_tenant_${name}`,
  ({ table, key = "id", set }) => `
  ${set === undefined ? `delete from {${table}}` : `update {${table}} set ${set}`}
  where ${key} = any($ids::text::${keyType(key)}[]) and ${IS_STILL_OPEN_SQL}
  -- Other tenants' jobs may share the limit key, and be waiting for it.
  returning ${key === "queue" ? NOTIFY_WORKERS_SQL : "0"} as notified`,
  "erase_tenant_rows",
);

interface EraseJobsShape {
  readonly dryRun: boolean;
  readonly hasOutput: boolean;
}

/** A job that has only a `tenant` tag has no prefix on its processed key. */
const IS_TENANT_KEY_SQL = `${hasPrefixSql("idempotency_key")}
  or (target.is_erased and owned.name = target.name and ${processedKeyMatchesSql("target.key")})
  or exists (
    select from erased_journal as entry
    where entry.id = target.id and entry.name = owned.name and ${processedKeyMatchesSql("entry.key")}
  )`;

const WAKE_WAITING_JOBS_SQL = `
  ${notifyOrderingKeysSql("select * from erased_jobs where is_awaited")}
    + ${notifyParentsSql("select from erased_jobs where is_awaited and parent_id is not null")}`;

/**
 * Erases what is stored under the job ids `$ids`. Job rows are erased only with `$owns_jobs`: an id
 * found in another table may have been reused by another tenant's job.
 *
 * 1. Lock the jobs that have no live lease. The fence stops a worker whose lease has expired.
 * 2. Delete them, and the tenant's journal entries and processed keys.
 * 3. Delete the steps and output of the jobs that are now gone.
 * 4. Wake the jobs that were waiting, and return the counts.
 */
function eraseJobsSql({ dryRun, hasOutput }: EraseJobsShape): string {
  const erase = (table: TenantTable, condition: string, columns = "id"): string =>
    dryRun
      ? `select ${columns} from {${table}} where ${condition}`
      : `delete from {${table}} where ${condition} returning ${columns}`;
  const eraseDependents = (table: "steps" | "output"): string =>
    erase(table, belongsToTargetSql(table, "target.is_erased or target.version is null"));
  const jobColumns = `id, queue, name, ordering_key, parent_id, ${isUnfinished()} or ${isFailedAndBlocksKey()} as is_awaited`;
  return `
  with target as materialized (
    select *, case when $owns_jobs::boolean and not is_running then ${dryRun ? "true" : LOCK_UNCHANGED_JOB_SQL} end as is_erased
    from (${requestedJobsSql(`(${hasLiveLease()}) is true as is_running`)}) as item where ${IS_STILL_OPEN_SQL}
  ),
  erased_jobs as (${erase("jobs", "id = any(array(select id from target where is_erased))", jobColumns)}),
  erased_journal as (
    ${erase("journal", `id = any(array(select id from target)) and ${isTenantJobSql("idempotency_key")}`, "id, name, idempotency_key as key")}
  ),
  erased_keys as (${erase("processedKeys", belongsToTargetSql("processedKeys", IS_TENANT_KEY_SQL))}),
  erased_steps as (${eraseDependents("steps")}),
  erased_output as (${hasOutput ? eraseDependents("output") : "select where false"})
  select json_build_object(
    'jobs', (select count(*) from erased_jobs), 'journal', (select count(*) from erased_journal),
    'processedKeys', (select count(*) from erased_keys), 'steps', (select count(*) from erased_steps),
    'output', (select count(*) from erased_output)
  )::text as counts,
    (select string_agg(id::text, ',') from (select id from erased_jobs union select id from erased_journal) as erased) as erased,
    (select string_agg(id::text, ',') from target where $owns_jobs::boolean and is_running) as running,
    ${dryRun ? "0" : WAKE_WAITING_JOBS_SQL} as notified`;
}

export const ERASE_TENANT_JOBS = statementByShape<EraseJobsShape>(
  ({ dryRun, hasOutput }) =>
    `${dryRun ? "count" : "erase"}_jobs_of_tenant${hasOutput ? "_and_output" : ""}`,
  eraseJobsSql,
  ({ dryRun }) => (dryRun ? "count_tenant_jobs" : "erase_tenant_jobs"),
);
