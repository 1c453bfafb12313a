/**
 * The statements of the job search. Each reads a bounded number of rows and takes no locks.
 *
 * Every index on a key starts with a job name or a queue, and a key may start with a tenant. The
 * user knows only the key, so the search skips through the index to list the names and tenants, and
 * looks up the key under each.
 */

import { type KeyTable, keyUsesSql } from "../../admin/jobs/key-match.js";
import { optionalFiltersSql } from "../../admin/jobs/list-jobs-sql.js";
import { hasRetryErrorSql } from "../../admin/jobs/retry-error-sql.js";
import { STORED_JOB_COLUMNS } from "../../admin/jobs/stored-job-sql.js";
import { statement, statementByShape } from "../../db/statements/statement.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { TENANT_PREFIX } from "../../define/tenant.js";
import { deletedOutcomeSql, keyOutcomeSql } from "../../row/deleted-key.js";
import { RELEASED_KEY_MARKER } from "../../row/outcome-sql.js";
import {
  DISPLAY_IDEMPOTENCY_KEY_SQL,
  displayLimitKeySql,
  hasOutcome,
  isBlocked,
  isFailedAndBlocksKey,
  isFinished,
  isReady,
} from "../../row/states.js";

/** The maximum number of results of each kind. */
export const MAX_RESULTS = 50;
/** The maximum number of (name, tenant) pairs visited in one index. */
const MAX_TENANT_STEPS = 2_000;
const MAX_SCOPES = 2_000;
/** The maximum number of rows read for one stored key. */
const MAX_ROWS_PER_KEY = 1_000;

/** An index on a job name or queue, followed by a key. */
export interface KeyIndex {
  /** Becomes part of the prepared statement's name. */
  readonly name: string;
  readonly table: KeyTable;
  readonly scope: "name" | "queue";
  readonly key: "idempotency_key" | "ordering_key";
  /** The index's predicate. */
  readonly where: string;
}

/** What each table records of a job, as the fields of a `PrunedJob`. */
const RECORD_COLUMNS: Readonly<Record<KeyTable, string>> = {
  jobs: "name",
  processedKeys: `name, regexp_replace(idempotency_key, ${RELEASED_KEY_MARKER} || '[0-9a-f-]{36}$', '') as key,
    ${keyOutcomeSql()} as outcome, ${deletedOutcomeSql()} is not null as "isDeleted", date_part('epoch', processed_at) * 1000::float8 as "finishedMs",
    coalesce(expires_at > statement_timestamp(), true) and idempotency_key !~ (${RELEASED_KEY_MARKER} || '[0-9a-f-]{36}$') as "isKeyInUse"`,
  journal: `name, idempotency_key as key, outcome, false as "isDeleted", date_part('epoch', finished_at) * 1000::float8 as "finishedMs", false as "isKeyInUse"`,
};

export const idempotencyIndex = (table: KeyTable): KeyIndex => ({
  name: table,
  table,
  scope: "name",
  key: "idempotency_key",
  where: "idempotency_key is not null",
});

/** The ordering keys of finished jobs are indexed only while they block other jobs. */
export const ORDERING_INDEXES: readonly KeyIndex[] = Object.entries({
  heads: `${isReady()} and ordering_key is not null`,
  blocked: isBlocked(),
  blocking: isFailedAndBlocksKey(),
}).map(([name, where]) => ({ name, table: "jobs", scope: "queue", key: "ordering_key", where }));

/** A released key ends in a UUID, which sorts before "g" in every collation. */
const RELEASED_KEY_USES_SQL = `(
  select job_id as used_by, ${RECORD_COLUMNS.processedKeys} from {processedKeys}
  where name = wanted.scope and idempotency_key > wanted.key || ${RELEASED_KEY_MARKER} and idempotency_key < wanted.key || ${RELEASED_KEY_MARKER} || 'g'
    and pg_catalog.starts_with(idempotency_key, wanted.key || ${RELEASED_KEY_MARKER})
  offset 0
)`;

function wantedRowsSql({ table, key, where }: KeyIndex): string {
  if (key === "ordering_key")
    return `select id as used_by from {jobs} where ${where} and queue = wanted.scope and ordering_key = wanted.key order by queue, ordering_key`;
  const uses = keyUsesSql(table, RECORD_COLUMNS[table], "wanted.scope", "wanted.key");
  return table === "processedKeys" ? `${uses} union all ${RELEASED_KEY_USES_SQL}` : uses;
}

const tenantPrefixSql = (key: string): string => `substring(${key}, $tenant_pattern::text)`;

/**
 * 1. List the job names or queues in the index.
 * 2. Under each, visit the first key of every tenant. ";" follows ":" in the C collation, and the
 *    letters skip a tenant's keys in the others. Those may interleave two tenants and miss one.
 * 3. Look up each form of the key without a tenant, and with each tenant.
 */
function searchIndexSql(index: KeyIndex): string {
  const { table, scope, key, where } = index;
  const firstSql = (column: string, condition: string): string =>
    `(select ${column} from {${table}} where ${where} and ${condition} order by ${scope}, ${key} limit 1)`;
  const text = `
    with recursive all_scopes (scope) as (
      select ${firstSql(scope, "true")}
      union all
      select ${firstSql(scope, `${scope} > all_scopes.scope`)} from all_scopes where scope is not null
    ),
    scopes as materialized (select scope from all_scopes where scope is not null limit ${MAX_SCOPES}),
    tenant_keys (scope, key) as (
      select scope, ${firstSql(key, `${scope} = scopes.scope and ${key} >= '${TENANT_PREFIX}'`)} from scopes
      union all
      select scope, ${firstSql(key, `${scope} = visited.scope and ${key} > greatest(visited.key, left(prefix, -1) || ';', prefix || 'zzzzzzzz')`)}
      from (select scope, key, ${tenantPrefixSql("key")} as prefix from tenant_keys offset 0) as visited
      where prefix is not null
    ),
    tenants as materialized (
      select scope, ${tenantPrefixSql("key")} as prefix from tenant_keys
      where $prefix::text is null and pg_catalog.starts_with(key, '${TENANT_PREFIX}') limit ${MAX_TENANT_STEPS}
    ),
    wanted as (
      select scope, key from scopes, unnest($stored_keys::text::text[]) as key
      union
      select scope, prefix || key from tenants, unnest($keys::text::text[]) as key
    )
    select json_build_object('hasTenants', exists (select from tenants), 'rows', array(
      select to_json(used) from wanted cross join lateral (select * from (${wantedRowsSql(index)}) as uses limit ${MAX_ROWS_PER_KEY}) as used
      order by used_by desc limit ${MAX_RESULTS} + 1
    ))::text as found`;
  return withoutJit(text, "found");
}

export const SEARCH_KEYS = statementByShape<KeyIndex>(
  ({ name }) => `search_${name}_keys`,
  searchIndexSql,
  "search_keys",
);

/** Finds the latest job of a schedule by its name, or of a user schedule by its key. */
export const FIND_LATEST_RUNS = statementByShape<"schedules" | "userSchedules">(
  (table) => `find_latest_runs_of_${table}`,
  (table) => `
  select last_job_id::text as id from {${table}} where last_job_id is not null
    and ${table === "schedules" ? "name" : "name = any($names::text::text[]) and key"} = any($keys::text::text[]) limit ${MAX_RESULTS}`,
  "find_latest_runs",
);

/** The tags of one name on the newest jobs and the latest failures, for suggestions. */
export const LIST_LIKELY_TAGS = statement(
  "list_likely_tags",
  withoutJit(
    `
    select distinct key || '=' || value as tag from (
      (select tags from {jobs} order by id desc limit 10000)
      union
      (select tags from {jobs} where ${isFinished()} and ${hasOutcome("failed")} order by finished_at desc, id desc limit 5000)
    ) as job, jsonb_each_text(tags)
    where lower(key) = lower($name::text)`,
    "tag",
  ),
);

/** SQL condition: the job `scanned` passes the `ValidFilters`. */
const passesFiltersSql = (byRetryError: boolean): string => `
  ($status::text is null or status = $status::text) and ($queue::text is null or queue = $queue::text)
  and ($tags::text is null or tags @> (select $tags::text::jsonb))
  and ${optionalFiltersSql(byRetryError ? hasRetryErrorSql("scanned") : undefined)}`;

export const FILTER_JOBS = statementByShape<boolean>(
  (byRetry) => `filter_jobs${byRetry ? "_retry" : ""}`,
  (byRetry) =>
    `select id::text as found from {jobs} as scanned where id = any($ids::text::bigint[]) and ${passesFiltersSql(byRetry)}`,
  "filter_jobs",
);

/** The values of a job that are searched besides its payload, by their labels. */
export const SEARCHED_FIELDS = {
  name: "name",
  queue: "queue",
  status: "status",
  "idempotency key": DISPLAY_IDEMPOTENCY_KEY_SQL,
  "ordering key": "ordering_key",
  "limit key": displayLimitKeySql(),
  worker: "locked_by",
  error: "last_error",
  tags: "tags",
};
const FIELDS_JSON_SQL = `json_strip_nulls(json_build_object(${Object.entries(SEARCHED_FIELDS)
  .map(([label, value]) => `'${label}', ${value}`)
  .join(", ")}))`;

const SCAN = { rows: 10_000, bytes: 4_000_000 };

/**
 * Returns the jobs before an id that may mention a text, and the row at which it stopped.
 *
 * 1. Turn the jobs that pass the filters into text, newest first, and add up their lengths. The
 *    stored size would not do: a compressed payload can be a hundred times as long.
 * 2. Find the row that reaches a limit. PostgreSQL computes only as much of a CTE as is read.
 * 3. Return the candidates up to that row, or all of them if the table ended first.
 */
const scanJobsSql = (filters: string): string => `
    with bodies as materialized (
      select id, created_at, row_number() over so_far as nth, sum(octet_length(body)) over so_far as bytes,
        body is not null and body ~ all((select case current_setting('server_encoding') when 'UTF8' then $utf8_patterns::text else $ascii_patterns::text end::text[])::text[]) as is_candidate
      from (
        select id, created_at, case when ${filters}
          then concat_ws(' ', ${Object.values(SEARCHED_FIELDS).join(", ")}, case when $hasPayloads::boolean then payload end) end as body
        -- With a constant limit, a planner that expects few rows may read and sort all of them.
        from (select * from {jobs} where id < $before::bigint order by id desc limit (select ${SCAN.rows})) as scanned
        offset 0
      ) as job
      -- An ORDER BY here could add a sort, which would read every payload first.
      window so_far as (rows unbounded preceding)
    ),
    stop as materialized (select nth from bodies where nth = ${SCAN.rows} or bytes >= ${SCAN.bytes} limit 1)
    select to_json(found)::text as found from (
      select id, date_part('epoch', created_at) * 1000::float8 as created_ms, nth in (select nth from stop) as is_last,
        (select array[case when $hasPayloads::boolean then payload::text else '{}' end, ${FIELDS_JSON_SQL}::text]
          from {jobs} where is_candidate and id = searched.id) as candidate
      from (select * from bodies limit (select nth from stop)) as searched
      where is_candidate or nth = (select nth from stop)
      order by id desc
    ) as found`;

export const SCAN_JOBS = statementByShape<boolean>(
  (byRetry) => `scan_jobs${byRetry ? "_retry" : ""}`,
  (byRetry) => withoutJit(scanJobsSql(passesFiltersSql(byRetry)), "found"),
  "scan_jobs",
);

export const FIND_RECORDS_BY_ID = statementByShape<Exclude<KeyTable, "jobs">>(
  (table) => `find_${table}_by_id`,
  (table) => `
  select to_json(found)::text as found from unnest((select $ids::text::bigint[])) as wanted cross join lateral (
    select wanted as used_by, ${RECORD_COLUMNS[table]} from {${table}}
    -- The empty key is not a job's: it records that a job name has the whenCancelled option.
    where ${table === "journal" ? "id" : "job_id"} = wanted and idempotency_key is distinct from '' limit ${MAX_RESULTS}
  ) as found`,
  "find_records_by_id",
);

export const FIND_PROCESSED_KEY = statement(
  "find_processed_key",
  `select to_json(used)::text as found from ${keyUsesSql("processedKeys", RECORD_COLUMNS.processedKeys)} as used order by used_by desc limit 1`,
);

export const COUNT_KEYS_IN_USE = statement(
  "count_keys_in_use",
  `
  select count(*)::text as keys from unnest((select $ids::text::bigint[])) as requested(id) cross join lateral (
    select ${RECORD_COLUMNS.processedKeys} from {processedKeys}
    where job_id = requested.id and ${deletedOutcomeSql()} is not null offset 0
  ) as record
  where "isKeyInUse"`,
);

export const GET_FOUND_JOBS = statement(
  "get_found_jobs",
  `
  select to_json(row)::text as job
  from (select ${STORED_JOB_COLUMNS} from {jobs} where id = any($ids::text::bigint[])) as row
  order by row.id desc`,
);
