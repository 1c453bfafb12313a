/** Counts a backlog that is too large for `countJobs`, which reads every row. Takes no locks. */
import type { Count } from "../../admin/counts/count.js";
import {
  type MainTenants,
  mainTenantsSql,
  TENANT_TAG_SQL,
} from "../../admin/counts/main-tenants-sql.js";
import type { ValidatedJobFilter } from "../../admin/jobs/list-jobs-sql.js";
import { HAS_NAME_SQL } from "../../admin/jobs/name-filter.js";
import type { Executor } from "../../db/executor.js";
import {
  pgTextArray,
  readJson,
  serverStatement,
  statement,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import {
  hasLease,
  hasLiveLease,
  hasNoLease,
  hasStatus,
  isDue,
  isDueLater,
  isReady,
  READY_PAIRS_CTE,
} from "../../row/states.js";

/** The index entries of one queue and priority. A number above its limit means "more". */
export interface IndexedJobs {
  readonly queue: string;
  /** Includes running jobs, since a claim changes no indexed column. */
  readonly due: number;
  readonly later: number;
  readonly isAtLeast: boolean;
}

/** With a constant limit, a planner that expects few rows may read and sort all of them. */
const scanPairSql = (columns: string, condition: string, limit: string): string => `
      select ${columns} from {jobs} where queue = pair.queue and priority = pair.priority and ${isReady()} and ${condition}
      order by available_at, id limit (select ${limit}::int + 1)`;

const COUNT_INDEXED_JOBS = statement(
  "count_indexed_jobs",
  withoutJit(
    `
  with recursive ${READY_PAIRS_CTE}
  select json_build_object('queue', queue, 'due', due, 'later', later, 'isAtLeast', due > $due_limit::int)::text as counts
  from pair,
    lateral (select count(*) as due from (${scanPairSql("", isDue(), "$due_limit")}) as entry) as due_jobs,
    lateral (select count(*) as later from (${scanPairSql("", isDueLater(), "$later_limit")}) as entry) as later_jobs
  where $queues::text is null or queue = any((select $queues::text::text[])::text[])`,
    "counts",
  ),
);

/** Reads only the index, which costs a tenth as much as reading the rows. */
export async function countIndexedJobs(
  executor: Executor,
  tables: TableNames,
  limits: Readonly<Record<"due_limit" | "later_limit", number>>,
  queues?: readonly string[],
): Promise<readonly IndexedJobs[]> {
  const values = { ...limits, queues: queues === undefined ? null : pgTextArray(queues) };
  const rows = await executor.run(COUNT_INDEXED_JOBS(tables, values));
  return rows.map(({ counts }) => JSON.parse(String(counts)));
}

/** The running jobs of one queue. */
export interface RunningJobs {
  readonly queue: string;
  /** Whether the queue has `perKey`, whose claims list every running job in its row. */
  readonly isListed: boolean;
  readonly names: readonly {
    readonly name: string;
    readonly running: number;
    readonly lost: number;
    readonly firstLeaseEndMs: number;
  }[];
}

const COUNT_RUNNING_JOBS = statement(
  "count_running_jobs",
  withoutJit(
    `
  with recursive ${READY_PAIRS_CTE}
  select json_build_object('queue', wanted.queue, 'isListed', queue_row.max_per_key is not null, 'names', array(
    select json_build_object('name', name, 'firstLeaseEndMs', date_part('epoch', min(lease_until)) * 1000::float8,
      'running', count(*) filter (where ${hasLiveLease()}), 'lost', count(*) filter (where not ${hasLiveLease()})
    ) from (
      select id, name, lease_until from {jobs}
      where id = any(array(select jsonb_array_elements_text(queue_row.running)::bigint)) and ${hasLease()}
      union
      select id, name, lease_until from pair cross join lateral (${scanPairSql("id, name, lease_until", isDue(), "$limit")}) as job
      where pair.queue = wanted.queue and $limit::int > 0 and ${hasLease()}
    ) as running group by name
  ))::text as counts
  from unnest($queues::text::text[]) as wanted(queue) left join {limits} as queue_row on queue_row.queue = wanted.queue`,
    "counts",
  ),
);

/** Counts the jobs that a limit lists as running, and those among the first `limit` due jobs. */
export async function countRunningJobs(
  executor: Executor,
  tables: TableNames,
  queues: readonly string[],
  limit: number,
): Promise<readonly RunningJobs[]> {
  const values = { queues: pgTextArray(queues), limit };
  const rows = await executor.run(COUNT_RUNNING_JOBS(tables, values));
  return rows.map(({ counts }) => JSON.parse(String(counts)));
}

/**
 * The range covers all queues. The planner assumes that it is narrow, so it never scans the table,
 * and usually reads each page once although many queues share it.
 */
const FIND_RUNNING_IDS = statement(
  "find_running_ids",
  withoutJit(
    `
  select to_json(array(
    select id from {jobs} where ${isReady()} and ${hasStatus("running")}
      and queue between (select ''::text) and (select queue from {jobs} where ${isReady()} order by queue desc limit 1)
  ))::text as ids
  where (select id from {jobs} where ${isReady()} order by queue, priority, available_at, id offset (select $limit::int) limit 1) is null`,
    "ids",
  ),
);

/** Finds all running jobs. Null if that would read more than `limit` unfinished jobs. */
export async function findRunningIds(
  executor: Executor,
  tables: TableNames,
  limit: number,
): Promise<readonly number[] | null> {
  const [row] = await executor.run(FIND_RUNNING_IDS(tables, { limit }));
  return readJson(row?.["ids"]);
}

const MAX_JOBS_FOR_TENANTS = 50_000;

const COUNT_DUE_TENANTS = statement(
  "count_due_tenants",
  withoutJit(
    `
  with recursive ${READY_PAIRS_CTE},
  scanned as materialized (
    select ${TENANT_TAG_SQL} as tenant, ${hasNoLease()} and ($name::text is null or ${HAS_NAME_SQL}) as matches
    from pair cross join lateral (${scanPairSql("name, tags, lease_until", isDue(), "$limit")}) as job
    where $queue::text is null or pair.queue = $queue::text limit (select $limit::int + 1)
  )
  select json_build_object('jobs', count(*) filter (where matches), 'isAtLeast', count(*) > $limit::int,
    'tenants', ${mainTenantsSql("scanned where matches", "count(*)")})::text as counts from scanned`,
    "counts",
  ),
);

/** Finds the main tenants among the first due jobs. Applies only the filter's queue and name. */
export async function countDueTenants(
  executor: Executor,
  tables: TableNames,
  { queue, name, earlierNames }: ValidatedJobFilter,
): Promise<MainTenants & Count> {
  const values = { queue, name, earlierNames, limit: MAX_JOBS_FOR_TENANTS };
  const [row] = await executor.run(COUNT_DUE_TENANTS(tables, values));
  return JSON.parse(String(row?.["counts"]));
}

/** The estimated number of due jobs of one name, or of the whole queue if `name` is null. */
export interface DueEstimate {
  readonly queue: string;
  readonly name: string | null;
  readonly jobs: number;
}

const SAMPLED_PAGES = 2_000;
/** Jobs that were enqueued together share pages, so the error depends on pages, not rows. */
const MIN_MATCHING_PAGES = 100;

const COUNT_PAGES = serverStatement(
  "count_pages",
  `select (pg_relation_size(to_regclass($table::text)) / current_setting('block_size')::bigint)::text as pages
  -- Grants on single columns do not cover ctid.
  where has_table_privilege($table::text, 'select')`,
);

/** The fixed seed keeps the estimate of an unchanged backlog from jumping at each refresh. */
const SAMPLE_DUE_JOBS = statement(
  "sample_due_jobs",
  `
  select json_build_object('queue', queue, 'name', name, 'jobs', count(*))::text as sampled
  from {jobs} tablesample pg_catalog.system ($percent::float4) repeatable (0)
  where ${isReady()} and ${isDue()} and ${hasNoLease()}
  group by queue, rollup (name)
  having count(distinct split_part(ctid::text, ',', 1)) >= ${MIN_MATCHING_PAGES}`,
);

/** Estimates from a sample of the table's pages. Omits whatever the sample cannot support. */
export async function estimateDueJobs(
  executor: Executor,
  tables: TableNames,
): Promise<readonly DueEstimate[]> {
  const [size] = await executor.run(COUNT_PAGES({ table: tables.jobs }));
  const pages = Number(size?.["pages"]);
  // On Citus the rows are in a shard, whose size is not known here.
  if (!(pages > 0)) return [];
  const share = Math.min(1, SAMPLED_PAGES / pages);
  const rows = await executor.run(SAMPLE_DUE_JOBS(tables, { percent: 100 * share }));
  return rows
    .map(({ sampled }): DueEstimate => JSON.parse(String(sampled)))
    .map((each) => ({ ...each, jobs: each.jobs / share }));
}
