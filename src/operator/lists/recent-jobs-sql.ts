/** Lists the jobs of all states, most recently enqueued first. */

import type { JobPage } from "../../admin/jobs/job-pages.js";
import {
  MAX_SCANNED_ROWS,
  optionalFiltersSql,
  unfinishedJobsSql,
  type ValidatedJobFilter,
} from "../../admin/jobs/list-jobs-sql.js";
import { EACH_NAME_SQL, HAS_NAME_SQL } from "../../admin/jobs/name-filter.js";
import { inTimeRangeSql } from "../../admin/jobs/state-filters.js";
import {
  addChildProgress,
  readStoredJob,
  STORED_JOB_COLUMNS,
} from "../../admin/jobs/stored-job-sql.js";
import type { Executor, Row } from "../../db/executor.js";
import { readIntegers, statement, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { jobKindSql } from "../../engine/prune/stored-retention.js";
import { isFinished } from "../../row/states.js";

type RecentJobsRequest = Omit<ValidatedJobFilter, "status"> &
  Readonly<{ before: number; limit: number }>;

/** Returns one job more than the limit, to show whether there is a next page. */
const pageSql = (rows: string): string => `
      select ${STORED_JOB_COLUMNS} from (${rows}) as scanned
      where ($queue::text is null or queue = $queue::text) and ${optionalFiltersSql()}
      limit $limit::int + 1`;

const RECENT_JOBS_SQL = "select * from {jobs} where id < $before::bigint order by id desc";

const LIST_RECENT_JOBS = statement(
  "list_recent_jobs",
  withoutJit(
    `
    with page as materialized (${pageSql(`${RECENT_JOBS_SQL} limit ${MAX_SCANNED_ROWS}`)}
    )
    select to_json(page)::text as job, null as last from page
    union all
    select null, case when (select count(*) from page) <= $limit::int then (
      select id::text from (${RECENT_JOBS_SQL} offset ${MAX_SCANNED_ROWS} - 1 limit 1) as scanned
    ) end`,
    "job",
    "last",
  ),
);

/**
 * Lists the matching jobs with an id below `before`, newest first. Reads at most
 * {@link MAX_SCANNED_ROWS} rows, and takes no locks. `next` is the next page's `before`.
 */
export async function listRecentJobs(
  executor: Executor,
  tables: TableNames,
  request: RecentJobsRequest,
): Promise<JobPage> {
  const rows = await executor.run(LIST_RECENT_JOBS(tables, { ...request }));
  return parsePage(executor, tables, rows, request.limit);
}

/** No index has a name's jobs in the order of their ids, so all of them are read and sorted. */
const MAX_NAMED_JOBS = 10_000;
/** No index has the names of unfinished jobs. */
const MAX_UNFINISHED_JOBS = 300_000;

/**
 * 1. `named` has the ids of the name's finished jobs, and then of its unfinished ones. A null id
 *    means that too many jobs are unfinished.
 * 2. `page` reads those jobs, unless some are missing.
 */
const namedJobsSql = (hasQueue: boolean): string => `
  with named as materialized (
    select job.id from ${EACH_NAME_SQL} cross join unnest(array['done', 'failed', 'cancelled']) as ended (state)
    cross join lateral (
      select id from {jobs}
      where ${isFinished()} and ${jobKindSql()} = state || ' ' || job_name and ${inTimeRangeSql("finished_at")}
      order by finished_at desc, id desc limit (select ${MAX_NAMED_JOBS} + 1)
    ) as job
    union all
    select case when nth <= ${MAX_UNFINISHED_JOBS} then id end from (
      select *, row_number() over () as nth from (${unfinishedJobsSql("id, name", hasQueue, MAX_UNFINISHED_JOBS)}) as job limit ${MAX_UNFINISHED_JOBS} + 1
    ) as job where ${HAS_NAME_SQL} or nth > ${MAX_UNFINISHED_JOBS}
    limit ${MAX_NAMED_JOBS} + 1
  ),
  search as materialized (select count(id) = count(*) and count(*) <= ${MAX_NAMED_JOBS} as is_complete from named),
  page as materialized (${pageSql(`
    select job.* from (select id from named where id < $before::bigint and (table search) order by id desc) as newest
    cross join lateral (select * from {jobs} where id = newest.id limit 1) as job`)}
  )
  select to_json(page)::text as job from page
  union all
  select null from search where not is_complete`;

const LIST_NAMED_JOBS = statementByShape<boolean>(
  (hasQueue) => `list_named${hasQueue ? "_queue" : ""}_jobs`,
  (hasQueue) => withoutJit(namedJobsSql(hasQueue), "job"),
  "list_named_jobs",
);

/**
 * Like {@link listRecentJobs}, but skips the finished jobs of other names, so that it finds a rare
 * name's jobs however old they are. Undefined without a name, or if there are too many jobs to read.
 */
export async function listRecentJobsByName(
  executor: Executor,
  tables: TableNames,
  request: RecentJobsRequest,
): Promise<JobPage | undefined> {
  if (request.name === null) return undefined;
  const rows = await executor.run(LIST_NAMED_JOBS(tables, request.queue !== null, { ...request }));
  if (rows.some(({ job }) => job === null)) return undefined;
  return parsePage(executor, tables, rows, request.limit);
}

async function parsePage(
  executor: Executor,
  tables: TableNames,
  rows: readonly Row[],
  limit: number,
): Promise<JobPage> {
  const found = rows.filter(({ job }) => job !== null);
  const jobs = (await addChildProgress(executor, tables, found.slice(0, limit))).map(readStoredJob);
  const [lastScanned] = readIntegers(rows.find(({ job }) => job === null)?.["last"]);
  const nextId = found.length > jobs.length ? jobs.at(-1)?.id : lastScanned;
  return { jobs, next: nextId?.toString() ?? null };
}
