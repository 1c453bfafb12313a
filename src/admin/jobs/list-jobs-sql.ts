/** Lists jobs, either with keyset pagination or as a complete list of ids. */
import type { Executor, Row } from "../../db/executor.js";
import {
  pgIntArray,
  readIntegers,
  statementByShape,
  type Values,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { jobKindSql } from "../../engine/prune/stored-retention.js";
import { hasErrorSql } from "../../row/error-patterns.js";
import type { StoredJob } from "../../row/read.js";
import {
  displayLimitKeySql,
  hasOutcome,
  isBlocked,
  isDueLater,
  isFinished,
  isReady,
} from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import {
  FAILED_JOB_FILTER,
  FAILED_JOB_NAMES_CTES,
  ORDER_BY_LATEST_SQL,
} from "../counts/failures-sql.js";
import { EACH_NAME_SQL, HAS_NAME_SQL, type ValidNameFilter } from "./name-filter.js";
import { hasRetryErrorSql } from "./retry-error-sql.js";
import {
  hasSearchFilter,
  hasTimeRange,
  inTimeRangeSql,
  SEARCH_FILTERS_SQL,
  STATE_FILTERS_SQL,
  type ValidStateFilters,
} from "./state-filters.js";
import { addChildProgress, readStoredJob, STORED_JOB_COLUMNS } from "./stored-job-sql.js";

/** A keyset pagination cursor: the sort key of the last job scanned. */
export interface PageCursor {
  readonly id: number;
  /** The job's due or finish time: microseconds since 1970, `infinity` or `-infinity`. */
  readonly at: string;
  /** `queue` and `priority` are part of the sort key only for unfinished jobs. */
  readonly queue: string;
  readonly priority: number;
  /** The job's ordering key if it is waiting for an earlier job with that key, otherwise null. */
  readonly key: string | null;
}

/** A validated job filter. */
export interface ValidatedJobFilter extends ValidStateFilters, ValidNameFilter {
  readonly status: JobState;
  /** The queue whose jobs to list, or null for all queues. */
  readonly queue: string | null;
  /** The error hash to match, as a signed decimal integer. Null matches any error. */
  readonly errorHash: string | null;
  /** Lists only jobs with this limit key. Null matches all jobs. */
  readonly limitKey: string | null;
}

/** The WHERE conditions on `scanned` for all job filters except the state and the queue. */
export const optionalFiltersSql = (
  hasError = hasErrorSql(),
  isSearch = true,
): string => `($name::text is null or ${HAS_NAME_SQL})
  and ${STATE_FILTERS_SQL} ${isSearch ? `and ${SEARCH_FILTERS_SQL}` : ""}
  and ($errorHash::bigint is null or ${hasError})
  and ($limitKey::text is null or ${displayLimitKeySql()} = $limitKey::text)`;

export interface ListJobsRequest extends ValidatedJobFilter {
  readonly limit: number;
  /** The position at which the previous page ended. Null for the first page. */
  readonly after: PageCursor | null;
}

interface ListJobsResult {
  readonly jobs: readonly StoredJob[];
  /** The cursor for the next page. Null on the last page. */
  readonly next: PageCursor | null;
}

/**
 * SQL that converts a timestamp to microseconds since 1970. Exact up to the year 294246, regardless
 * of the session's TimeZone and DateStyle.
 */
export const epochMicrosTextSql = (column: string): string =>
  `case when isfinite(${column}) then trunc(extract(epoch from ${column}) * 1000000::numeric)::text else ${column}::text end`;

/**
 * SQL that converts `$at` from microseconds back to a timestamp. Interval multiplication uses a
 * double, which is exact only up to the year 2255, so whole days and the remainder are added
 * separately, in UTC.
 */
const CURSOR_TIMESTAMP_SQL = `case when $at::text like '%infinity' then $at::text::timestamptz else (
  'epoch'::timestamp + div($at::text::numeric, 86400000000)::float8 * interval '1 day'
    + mod($at::text::numeric, 86400000000)::float8 * interval '1 microsecond'
) at time zone 'UTC' end`;

export const toCursorParams = ({ at, id, queue, priority, key }: PageCursor): Values => ({
  at,
  after_id: id,
  after_queue: queue,
  after_priority: priority,
  after_key: key,
});

/**
 * Parses a page's rows. `job` contains a job and its cursor as JSON. The page ends at the first row
 * with a null `job`, whose `last` column contains the cursor at which the scan stopped.
 */
function parsePage(rows: readonly Row[], limit: number): ListJobsResult {
  const end = rows.findIndex((row) => row["job"] === null);
  const found = rows.slice(0, end < 0 ? limit : Math.min(end, limit));
  const last = found.length < limit ? rows[end]?.["last"] : found.at(-1)?.["job"];
  const next = typeof last === "string" ? parseRowCursor(last) : null;
  return { jobs: found.map(readStoredJob), next };
}

interface CursorJson extends Omit<PageCursor, "key"> {
  readonly ordering_key: string | null;
  readonly is_blocked: boolean;
}

function parseRowCursor(text: string): PageCursor {
  const { id, at, queue, priority, ordering_key, is_blocked }: CursorJson = JSON.parse(text);
  return { id, at, queue, priority, key: is_blocked ? ordering_key : null };
}

/**
 * Maximum index rows scanned per page. A selective filter makes pages shorter rather than slower.
 */
export const MAX_SCANNED_ROWS = 20_000;

/** SQL fragments for paginating along one index. */
export interface IndexScan {
  /** Becomes part of the prepared statement's name. */
  readonly name: string;
  readonly where: string;
  readonly orderBy: string;
  readonly afterCursorSql: string;
  /** The condition of the `error` filter. @default one on `last_error` */
  readonly hasError?: string;
  readonly at: string;
  /** Set if the scan is repeated for each of a job's names, which `where` reads as `job_name`. */
  readonly isPerName?: true;
}

/** Unfinished jobs that no ordering key blocks, by queue and then in claim order. */
export const UNBLOCKED_JOBS_SCAN: IndexScan = {
  name: "open",
  where: isReady(),
  orderBy: "queue, priority, available_at, id",
  afterCursorSql: `(queue, priority, available_at, id) > ($after_queue::text, $after_priority::smallint, ${CURSOR_TIMESTAMP_SQL}, $after_id::bigint)`,
  at: "available_at",
};

/** Jobs blocked by their ordering key, in the order in which they will run. */
export const BLOCKED_JOBS_SCAN: IndexScan = {
  name: "blocked",
  where: isBlocked(),
  orderBy: "queue, ordering_key, id",
  afterCursorSql:
    "(queue, ordering_key, id) > ($after_queue::text, $after_key::text, $after_id::bigint)",
  at: "available_at",
};

/**
 * Restricts a scan to one queue. It gets its own prepared statement, because an optional `$queue`
 * parameter could keep PostgreSQL from using the index.
 */
export const restrictToQueue = (scan: IndexScan): IndexScan => ({
  ...scan,
  name: `${scan.name}_queue`,
  where: `${scan.where} and queue = $queue::text`,
});

/** The scans that together cover the queued and running jobs, of all queues or of `$queue`. */
export const unfinishedScans = (hasQueue: boolean): readonly [IndexScan, blocked: IndexScan] =>
  hasQueue
    ? [restrictToQueue(UNBLOCKED_JOBS_SCAN), restrictToQueue(BLOCKED_JOBS_SCAN)]
    : [UNBLOCKED_JOBS_SCAN, BLOCKED_JOBS_SCAN];

/** SQL for `columns` of the queued and running jobs. Each of their indexes yields `limit` + 1. */
export const unfinishedJobsSql = (columns: string, hasQueue: boolean, limit: number): string =>
  unfinishedScans(hasQueue)
    // With a constant limit, a planner that expects few rows may read and sort all of them.
    .map(
      ({ where, orderBy }) =>
        `(select ${columns} from {jobs} where ${where} order by ${orderBy} limit (select ${limit} + 1))`,
    )
    .join(" union all ");

/** Moves the filters that the index can check into the scan, so that it skips the other rows. */
function narrowScan(scan: IndexScan, filter: ValidatedJobFilter): IndexScan {
  let { name, where } = scan;
  if (hasTimeRange(filter) && filter.status !== "running") {
    name += "_range";
    where += ` and ${inTimeRangeSql(scan.at)}`;
  } else if (filter.phase === "scheduled") {
    name += "_later";
    where += ` and ${isDueLater()}`;
  }
  // Only this variant needs a grant on the steps table.
  return filter.retrying === true && filter.errorHash !== null
    ? { ...scan, name: `${name}_retry`, where, hasError: hasRetryErrorSql("scanned") }
    : { ...scan, name, where };
}

/** Finished jobs, latest first. */
const FINISHED_JOBS_SCAN: IndexScan = {
  name: "ended",
  where: `${isFinished()} and outcome = $status::text`,
  orderBy: "finished_at desc, id desc",
  afterCursorSql: `(finished_at, id) < (${CURSOR_TIMESTAMP_SQL}, $after_id::bigint)`,
  at: "finished_at",
};

/** The finished jobs of one name, latest first, using the index for retention. */
const FINISHED_JOBS_BY_NAME_SCAN: IndexScan = {
  ...FINISHED_JOBS_SCAN,
  name: "ended_named",
  where: `${isFinished()} and ${jobKindSql()} = $status::text || ' ' || job_name`,
  isPerName: true,
};

/** The failed jobs of one queue and job name, latest first, using their dedicated index. */
const FAILED_JOBS_BY_NAME_SCAN: IndexScan = {
  ...FINISHED_JOBS_SCAN,
  name: "failed_named",
  where: `${isFinished()} and ${hasOutcome("failed")} and queue = $queue::text and name = $name::text`,
};

/** Selects a page query's variant: the index to scan, and whether it starts from a cursor. */
export interface PageQueryVariant extends IndexScan {
  readonly isFirst: boolean;
}

/**
 * Merges the pages of a job's names, latest first. The row that marks where one scan stopped sorts
 * among the jobs and ends the page, since that name may have unread jobs beyond it.
 */
const mergeNamesSql = (pageSql: string): string => `
  select job, last from ${EACH_NAME_SQL} cross join lateral (${pageSql}) as part
  cross join lateral json_to_record(coalesce(job, last)::json) as sort_key (at numeric, id bigint)
  order by sort_key.at desc nulls last, sort_key.id desc, job is null`;

const jobPageSql = (variant: PageQueryVariant): string => {
  const { where, orderBy, afterCursorSql, at, hasError, isFirst } = variant;
  // Select raw rows here, so that result columns are computed only for rows that pass the filter.
  // With a constant limit, a planner that expects few rows may read and sort all of them.
  const scanSql = `
    select * from {jobs} where ${where} ${isFirst ? "" : `and ${afterCursorSql}`} order by ${orderBy}`;
  const text = `
    with page as materialized (
      select ${STORED_JOB_COLUMNS}, ${epochMicrosTextSql(at)} as at from (${scanSql} limit (select ${MAX_SCANNED_ROWS})) as scanned
      where status = $status::text and ${optionalFiltersSql(hasError)} and ($queue::text is null or queue = $queue::text)
      limit $limit::int
    )
    select to_json(page)::text as job, null as last from page
    union all
    -- If the page is not full, either the list has ended, or the limit of rows was reached.
    select null, case when (select count(*) from page) < $limit::int then (
      select to_json(last_scanned)::text
      from (
        select id, queue, priority, ordering_key, ${isBlocked()} as is_blocked, ${epochMicrosTextSql(at)} as at
        -- Asking only for the id spares reading the rows a second time.
        from {jobs} where id = (select id from (${scanSql} offset (select ${MAX_SCANNED_ROWS} - 1) limit 1) as scanned)
      ) as last_scanned
    ) end`;
  return withoutJit(variant.isPerName ? mergeNamesSql(text) : text, "job", "last");
};

const LIST_JOBS = statementByShape<PageQueryVariant>(
  ({ name, isFirst }) => `list_${isFirst ? "" : "further_"}${name}_jobs`,
  jobPageSql,
  "list_jobs",
);

/**
 * Returns a page of the jobs in one state. Takes no locks.
 *
 * Reads at most {@link MAX_SCANNED_ROWS} rows of one index. Queued jobs span two indexes: those
 * that an ordering key blocks are listed after the others. Finished jobs filtered by name, and
 * failed jobs filtered by queue, use an index that skips the others.
 */
export async function listJobs(
  executor: Executor,
  tables: TableNames,
  request: ListJobsRequest,
): Promise<ListJobsResult> {
  const { status, queue, phase, retrying, limit, after } = request;
  if (status !== "queued" && status !== "running")
    return listFinishedJobs(executor, tables, request);
  const [unblocked, blocked] = unfinishedScans(queue !== null);
  if (phase === "blocked" || typeof after?.key === "string")
    return scanPage(executor, tables, blocked, request);
  const found = await scanPage(executor, tables, unblocked, request);
  const mayBeBlocked = status === "queued" && phase === null && retrying !== true;
  if (!mayBeBlocked || found.next !== null) return found;
  const rest = { ...request, after: null, limit: limit - found.jobs.length };
  const blockedPage = await scanPage(executor, tables, blocked, rest);
  return { jobs: [...found.jobs, ...blockedPage.jobs], next: blockedPage.next };
}

/** Returns a page of the given unfinished jobs, in the order of {@link listJobs}. */
export function listJobsAmong(
  executor: Executor,
  tables: TableNames,
  request: ListJobsRequest,
  ids: readonly number[],
): Promise<ListJobsResult> {
  const where = "id = any((select $ids::text::bigint[])::bigint[])";
  const scan = { ...UNBLOCKED_JOBS_SCAN, name: "given", where };
  return scanPage(executor, tables, scan, { ...request, ids: pgIntArray(ids) });
}

/** Whether there is a filter that {@link LIST_FAILED_JOBS} would ignore. */
const filtersWithinName = (filter: ValidatedJobFilter): boolean =>
  (filter.errorHash ?? filter.limitKey) !== null || hasTimeRange(filter) || hasSearchFilter(filter);

async function listFinishedJobs(
  executor: Executor,
  tables: TableNames,
  request: ListJobsRequest,
): Promise<ListJobsResult> {
  const { status, queue, name, earlierNames } = request;
  const anyQueueScan = name === null ? FINISHED_JOBS_SCAN : FINISHED_JOBS_BY_NAME_SCAN;
  if (status !== "failed" || (queue ?? name) === null)
    return scanPage(executor, tables, anyQueueScan, request);
  if (filtersWithinName(request)) {
    const isOneSource = queue !== null && name !== null && earlierNames === null;
    const scan = isOneSource ? FAILED_JOBS_BY_NAME_SCAN : anyQueueScan;
    return scanPage(executor, tables, scan, request);
  }
  const isFirst = request.after === null;
  const rows = await executor.run(LIST_FAILED_JOBS(tables, isFirst, toQueryParams(request)));
  const hasManySources = rows.some(({ overflow }) => overflow === true);
  if (hasManySources) return scanPage(executor, tables, anyQueueScan, request);
  return parsePage(rows, request.limit);
}

const toQueryParams = ({ after, ...request }: ListJobsRequest): Values => ({
  ...request,
  ...(after && toCursorParams(after)),
});

async function scanPage(
  executor: Executor,
  tables: TableNames,
  scan: IndexScan,
  request: ListJobsRequest & { readonly ids?: string },
): Promise<ListJobsResult> {
  const shape = { ...narrowScan(scan, request), isFirst: request.after === null };
  const rows = await executor.run(LIST_JOBS(tables, shape, toQueryParams(request)));
  return parsePage(await addChildProgress(executor, tables, rows), request.limit);
}

/**
 * Failed jobs are listed with one index scan per (queue, job name) pair, up to this many pairs.
 * Beyond that, a single scan of all failed jobs is faster.
 */
const MAX_PER_NAME_SCANS = 100;

const failedJobsPageSql = (cursorCondition: string): string => `
  with recursive ${FAILED_JOB_NAMES_CTES},
  first_sources as materialized (select * from source limit ${MAX_PER_NAME_SCANS} + 1),
  page as materialized (
    select ${STORED_JOB_COLUMNS}, ${epochMicrosTextSql("finished_at")} as at
    from (
      select job.*
      from (select * from first_sources where (select count(*) from first_sources) <= ${MAX_PER_NAME_SCANS}) as source
      cross join lateral (
        select * from {jobs} where ${FAILED_JOB_FILTER} ${cursorCondition} ${ORDER_BY_LATEST_SQL} limit $limit::int
      ) as job
      ${ORDER_BY_LATEST_SQL} limit $limit::int
    ) as found
  )
  select to_json(page)::text as job, null as last, null as overflow from page
  union all
  select null, null, (select count(*) from first_sources) > ${MAX_PER_NAME_SCANS}`;

/**
 * A page of the failed jobs of a queue or job name, latest first. The dedicated index finds rare
 * matches however many other jobs have failed.
 */
const LIST_FAILED_JOBS = statementByShape<boolean>(
  (isFirst) => (isFirst ? "list_failed_jobs" : "list_further_failed_jobs"),
  (isFirst) => failedJobsPageSql(isFirst ? "" : `and ${FINISHED_JOBS_SCAN.afterCursorSql}`),
  "list_failed_jobs",
);

/** A search has its own variant, so that only it needs a grant on the payload. */
interface MatchShape {
  readonly scans: readonly IndexScan[];
  readonly isSearch: boolean;
}

const allMatchesSql = ({ scans, isSearch }: MatchShape): string =>
  scans
    .map(
      ({ where, hasError }) => `
      select id from {jobs} as scanned
      where ${where} and status = $status::text and ${optionalFiltersSql(hasError, isSearch)}`,
    )
    .join(" union all ");

const LIST_JOB_IDS = statementByShape<MatchShape>(
  ({ scans: [first], isSearch }) => `${isSearch ? "search" : "list"}_${first?.name}_job_ids`,
  (shape) =>
    `select string_agg(id::text, ',' order by id) as ids from (${allMatchesSql(shape)}) as job`,
  "list_job_ids",
);

const COUNT_MATCHING_JOBS = statementByShape<MatchShape>(
  ({ scans: [first], isSearch }) => `count_${isSearch ? "searched" : "listed"}_${first?.name}_jobs`,
  (shape) => `select count(*)::text as jobs from (${allMatchesSql(shape)}) as job`,
  "count_matching_jobs",
);

/**
 * Returns the ids of all matching jobs from a single snapshot, in enqueue order. Takes no locks.
 *
 * Scans every job in the state. For unfinished jobs, a queue filter limits the scan to that queue.
 */
export async function listJobIds(
  executor: Executor,
  tables: TableNames,
  filter: ValidatedJobFilter,
): Promise<readonly number[]> {
  const [row] = await executor.run(LIST_JOB_IDS(tables, ...toMatchQuery(filter)));
  return readIntegers(row?.["ids"]);
}

/** Counts the jobs that {@link listJobIds} would return. */
export async function countMatchingJobs(
  executor: Executor,
  tables: TableNames,
  filter: ValidatedJobFilter,
): Promise<number> {
  const [row] = await executor.run(COUNT_MATCHING_JOBS(tables, ...toMatchQuery(filter)));
  return Number(row?.["jobs"]);
}

function toMatchQuery(filter: ValidatedJobFilter): readonly [MatchShape, Values] {
  const { status, queue } = filter;
  const isOpen = status === "queued" || status === "running";
  const scans = isOpen ? [UNBLOCKED_JOBS_SCAN, BLOCKED_JOBS_SCAN] : [FINISHED_JOBS_SCAN];
  const narrowed = scans.map((scan) =>
    narrowScan(queue === null ? scan : restrictToQueue(scan), filter),
  );
  return [{ scans: narrowed, isSearch: hasSearchFilter(filter) }, { ...filter }];
}
