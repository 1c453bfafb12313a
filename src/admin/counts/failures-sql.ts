/**
 * Groups failed jobs by error.
 *
 * A "source" is a (queue, job name) pair. Failed jobs have a dedicated index on queue, name and
 * finish time. Queries visit each source with a loose index scan, so that one job's many failures
 * do not hide another's.
 */
import type { UnknownRecord } from "../../base/options.js";
import type { Executor } from "../../db/executor.js";
import { statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { OUTLINED_SQL } from "../../row/error-fingerprint.js";
import { errorGroupCtes, hasErrorSql } from "../../row/error-patterns.js";
import { epochMsToDate } from "../../row/read.js";
import { hasOutcome, isFinished } from "../../row/states.js";
import { HAS_NAME_SQL, type ValidNameFilter } from "../jobs/name-filter.js";
import { hasTimeRange, inTimeRangeSql, type ValidTimeRange } from "../jobs/state-filters.js";
import {
  type GroupPage,
  groupPageCtes,
  type OmittedGroups,
  omittedGroupsSql,
  SUMMARY_PAGE,
} from "./group-pages-sql.js";
import {
  GROUP_TENANTS_SQL,
  type MainTenants,
  mainTenantsSql,
  TENANT_TAG_SQL,
} from "./main-tenants-sql.js";

/**
 * CTEs that list the (queue, job name) pairs with failed jobs, filtered by `$queue` and `$name`.
 */
export const FAILED_JOB_NAMES_CTES = `
  all_sources as (
    (select queue, name from {jobs} where ${hasOutcome("failed")} order by queue, name limit 1)
    union all
    select next.queue, next.name
    from all_sources as source cross join lateral (
      select queue, name from {jobs}
      where ${hasOutcome("failed")} and (queue, name) > (source.queue, source.name)
      order by queue, name limit 1
    ) as next
  ),
  source as (
    select queue, name from all_sources
    where ($queue::text is null or queue = $queue::text) and ($name::text is null or ${HAS_NAME_SQL})
  )`;

/** Matches the failed jobs with the queue and job name of the current `source` row. */
export const FAILED_JOB_FILTER = `${hasOutcome("failed")} and queue = source.queue and name = source.name`;
export const ORDER_BY_LATEST_SQL = "order by finished_at desc, id desc";

/** A group of failed jobs with similar error messages. */
export interface FailureGroup {
  /** The group's id. Pass it as `error` to `listJobs` or `listJobIds`. */
  readonly error: string;
  /** The number of examined jobs that failed with this error. */
  readonly jobs: number;
  /** True if `jobs` is a lower bound because not all failed jobs were examined. */
  readonly isAtLeast: boolean;
  /** The queues and job names in the group, most recently failed first. */
  readonly of: readonly { readonly queue: string; readonly name: string }[];
  /** The earliest examined failure. If `isAtLeast` is true, the error may have begun earlier. */
  readonly firstAt: Date;
  /** The group's most recently failed job. */
  readonly latest: {
    readonly id: number;
    readonly name: string;
    readonly finishedAt: Date;
    readonly lastError: string;
  };
}

/** The result of `listFailures`. */
export interface FailureGroups {
  /** Up to `limit` groups, most recently failed first. */
  readonly groups: readonly FailureGroup[];
  /** The total number of groups among the examined jobs. */
  readonly count: number;
  /** True if `count` is a lower bound because not all failed jobs were examined. */
  readonly isAtLeast: boolean;
}

export interface TenantFailures extends FailureGroups, OmittedGroups {
  readonly groups: readonly (FailureGroup & MainTenants)[];
}

/** The validated options of `listFailures`. */
export interface FailuresRequest extends ValidTimeRange, ValidNameFilter {
  readonly queue: string | null;
  /** Restricts the result to this error hash, given as a signed decimal integer. */
  readonly errorHash: string | null;
  /** Maximum number of groups to return. */
  readonly limit: number;
  /** Maximum number of failed jobs to examine. */
  readonly scanLimit: number;
}

/**
 * The latest failed jobs per queue and job name. ORDER BY with LIMIT forces an index scan for each.
 */
const latestFailuresSql = (filter: string, limit: string): string => `
        source cross join lateral (select id from {jobs} where ${filter} ${ORDER_BY_LATEST_SQL} limit ${limit}) as job`;

const SAMPLES_PER_JOB_NAME_SQL = "$scan_limit::int / greatest(1, (select count(*) from source))";

/**
 * CTEs that sample up to `$scan_limit` failed jobs.
 *
 * 1. Give each (queue, job name) pair an equal quota of the sample, and count its failed jobs.
 * 2. If not all jobs fit in the sample, redistribute unused quota to the pairs that exceed theirs.
 * 3. Read each pair's most recent failures, up to its quota.
 */
const sampleCtes = (filter: string, tenant: string): string => `
  ${FAILED_JOB_NAMES_CTES},
  size as materialized (
    select count(*) as jobs from ${latestFailuresSql(filter, `${SAMPLES_PER_JOB_NAME_SQL} + 1`)} group by source.queue, source.name
  ),
  share as materialized (
    select total.exceeds_scan_limit as is_sampled, case when not total.exceeds_scan_limit then $scan_limit::int else (
      select greatest(1, (${SAMPLES_PER_JOB_NAME_SQL})::numeric + sum(greatest(0, ${SAMPLES_PER_JOB_NAME_SQL} - jobs)) / greatest(1, count(*) filter (where jobs > ${SAMPLES_PER_JOB_NAME_SQL}))::numeric)
      from size
    ) end as max_rows
    from (
      select count(*) > $scan_limit::int as exceeds_scan_limit
      from (select from ${latestFailuresSql(filter, "$scan_limit::int + 1")} limit $scan_limit::int + 1) as job
    ) as total
  ),
  examined as (
    select job.* from source cross join lateral (
      select queue, name, finished_at, last_error, ${tenant} as tenant from {jobs} where ${filter} ${ORDER_BY_LATEST_SQL} limit (select max_rows::int from share)
    ) as job where $errorHash::bigint is null or ${hasErrorSql()}
  )`;

/** Names its columns, because `*` would need a grant on the payload. */
const FAILED_JOBS_SQL = `(select id, name, finished_at, last_error from {jobs} where ${hasOutcome("failed")} and ${isFinished()}
          and coalesce(queue = $queue::text, true) and coalesce(${HAS_NAME_SQL}, true))`;

const OUTLINE_GROUPS_SQL = `
    select outline, ending, queue, name, tenant, count(*) as jobs, min(finished_at) as first_at, max(finished_at) as last_at
    from examined cross join lateral ${OUTLINED_SQL} group by 1, 2, 3, 4, 5`;

/**
 * The latest failures of the names in the CTE `examined`. One tenant may have too few jobs to show
 * which parts of a message vary, so its share of a group would fall apart.
 */
export const LATEST_OUTLINES_SQL = `(
    select outline, ending, name from (select distinct queue, name from examined) as source cross join lateral (
      select last_error from {jobs} where ${FAILED_JOB_FILTER} ${ORDER_BY_LATEST_SQL} limit 250
    ) as job cross join lateral ${OUTLINED_SQL} limit 5000)`;

/** Groups the CTE `examined` by error hash, and finds each group's most recent job in `jobs`. */
export const groupFailuresSql = (
  ctes: string,
  isSampled: string,
  jobs: string,
  evidence?: string,
): string =>
  withoutJit(
    `
  with recursive ${ctes},
  ${errorGroupCtes(OUTLINE_GROUPS_SQL, "$errorHash::bigint", evidence)},
  source_group as materialized (
    select error_hash, queue, name, sum(jobs) as jobs, min(first_at) as first_at, max(last_at) as last_at
    from grouped group by error_hash, queue, name
  ),
  error_group as materialized (
    select error_hash, min(name) as name, sum(jobs)::bigint as jobs, min(first_at) as first_at, max(last_at) as last_at
    from source_group group by error_hash
  ),
  ${groupPageCtes("error_group", "error_hash")}
  select json_build_object(
    'count', (select count(*) from error_group),
    'omitted', ${omittedGroupsSql("source_group where error_hash in (select error_hash from omitted)")},
    'isAtLeast', ${isSampled},
    'groups', (select coalesce(json_agg(json_build_object(
      'error', to_hex(error_hash), 'jobs', jobs, 'firstMs', date_part('epoch', first_at) * 1000::float8,
      'of', (select json_agg(json_build_object('queue', queue, 'name', name) order by last_at desc, queue, name)
        from source_group where source_group.error_hash = found.error_hash),
      'tenants', ${mainTenantsSql("grouped where error_hash = found.error_hash", "sum(jobs)", GROUP_TENANTS_SQL)},
      'latest', (select json_build_object('id', id, 'name', name, 'ms', date_part('epoch', finished_at) * 1000::float8,
          'lastError', coalesce(last_error, ''))
        from ${jobs} as job where finished_at = found.last_at and ${hasErrorSql("found.error_hash")}
        order by id desc limit 1)
    ) order by last_at desc, error_hash), '[]') from shown as found)
  )::text as failures`,
    "failures",
  );

/** Only the variants with tenants need a grant on the tags. */
const LIST_FAILURES = statementByShape<Readonly<Record<"hasRange" | "withTenants", boolean>>>(
  ({ hasRange, withTenants }) =>
    `list_${withTenants ? "tenant_" : ""}failures${hasRange ? "_in_range" : ""}`,
  ({ hasRange, withTenants }) => {
    const range = hasRange ? ` and ${inTimeRangeSql("finished_at")}` : "";
    const ctes = sampleCtes(FAILED_JOB_FILTER + range, withTenants ? TENANT_TAG_SQL : "null::text");
    return groupFailuresSql(ctes, "(select is_sampled from share)", FAILED_JOBS_SQL);
  },
  "list_failures",
);

type FailuresJson = Omit<TenantFailures, "groups"> & {
  readonly groups: readonly FailureGroupJson[];
};

interface FailureGroupJson extends Pick<FailureGroup, "error" | "jobs" | "of">, MainTenants {
  readonly firstMs: number;
  /** The group's most recently failed job. Null if it was concurrently requeued or deleted. */
  readonly latest: (Omit<FailureGroup["latest"], "finishedAt"> & { readonly ms: number }) | null;
}

/** Groups failed jobs by error, reading at most `scanLimit` through an index. Takes no locks. */
export async function listFailures(
  executor: Executor,
  tables: TableNames,
  { scanLimit, limit, ...request }: FailuresRequest & Partial<GroupPage>,
  withTenants: boolean,
): Promise<TenantFailures> {
  const values = {
    ...SUMMARY_PAGE,
    ...request,
    groupLimit: limit,
    scan_limit: scanLimit,
  };
  const shape = { hasRange: hasTimeRange(request), withTenants };
  return readFailures(await executor.run(LIST_FAILURES(tables, shape, values)));
}

export function readFailures([row]: readonly UnknownRecord[]): TenantFailures {
  const { groups, ...totals }: FailuresJson = JSON.parse(String(row?.["failures"]));
  // Unexamined jobs could belong to any group, so truncation makes every count a lower bound.
  return { groups: groups.flatMap((group) => toFailureGroup(group, totals.isAtLeast)), ...totals };
}

function toFailureGroup(json: FailureGroupJson, isAtLeast: boolean): TenantFailures["groups"] {
  const { latest, firstMs, ...group } = json;
  if (latest === null) return [];
  const { id, name, ms, lastError } = latest;
  const latestJob = { id, name, finishedAt: epochMsToDate(ms), lastError };
  return [{ ...group, isAtLeast, firstAt: epochMsToDate(firstMs), latest: latestJob }];
}
