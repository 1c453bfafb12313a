/**
 * Finds the jobs that are retrying, and counts those that are not due yet.
 *
 * No index has only these jobs, and `countJobs` reads the oldest due jobs, so a backlog hides them
 * from it. A retry is due soon or became due recently, so this scans outward from the present.
 */

import {
  type GroupPage,
  groupPageCtes,
  type OmittedGroups,
  omittedGroupsSql,
  SUMMARY_PAGE,
} from "../../admin/counts/group-pages-sql.js";
import {
  GROUP_TENANTS_SQL,
  type MainTenants,
  mainTenantsSql,
  TENANT_TAG_SQL,
} from "../../admin/counts/main-tenants-sql.js";
import { retryErrorSql } from "../../admin/jobs/retry-error-sql.js";
import type { UnknownRecord } from "../../base/options.js";
import type { Executor } from "../../db/executor.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { ERROR_FINGERPRINT_SQL, OUTLINED_SQL } from "../../row/error-fingerprint.js";
import { errorGroupCtes } from "../../row/error-patterns.js";
import { epochMsToDate } from "../../row/read.js";
import {
  displayStateSql,
  isDue,
  isDueLater,
  isReady,
  isRetrying,
  READY_PAIRS_CTE,
} from "../../row/states.js";

/** The most jobs to examine on each side of the present, per queue and priority. */
export interface SurveyLimits extends Readonly<Record<"due" | "later", number>> {
  /** The queues whose due jobs were all counted, and are no retries. They are not read again. */
  readonly skipped: readonly string[];
}

/** Counts of the examined jobs of one queue and job name. */
export interface WaitingCounts {
  readonly queue: string;
  readonly name: string;
  /** Jobs that are not due yet, including those in a retry backoff. */
  readonly scheduled: number;
  /** Jobs in a retry backoff. */
  readonly backingOff: number;
  /** Jobs in a retry backoff, and retries that are due. */
  readonly retrying: number;
}

/** The retrying jobs of one queue and job name that have similar errors. */
export interface RetryGroup extends MainTenants {
  readonly queue: string;
  readonly name: string;
  /** Selects the group, as the `error` of a filter with `retrying`. */
  readonly error: string;
  readonly jobs: number;
  /** The earliest known failure. Only the oldest job is searched for earlier attempts. */
  readonly firstAt: Date | null;
  /** When the first of their retries is or was due. */
  readonly nextDueAt: Date;
  /** The job that most recently started an attempt. */
  readonly latest: {
    readonly id: number;
    readonly attempts: number;
    readonly maxAttempts: number;
    readonly lastError: string;
  };
}

export type LatestError = Readonly<{ error: string | null; startedMs: number | null }>;

/** The result of {@link surveyWaitingJobs}. */
export interface WaitingSurvey extends OmittedGroups {
  readonly counts: readonly WaitingCounts[];
  /** A page of the groups, largest first. */
  readonly groups: readonly RetryGroup[];
  /** The error of each name's retry that started last, whether or not its group is listed. */
  readonly latestErrors: readonly (Pick<RetryGroup, "queue" | "name"> & LatestError)[];
  /** The number of groups, including those not listed. */
  readonly groupCount: number;
  /** Whether some jobs were not examined, so that more may be retrying. */
  readonly isAtLeast: boolean;
}

const MAX_GROUPS = 8;

export const SURVEYED_COLUMNS = `id, name, attempts, max_attempts, available_at, started_at, last_error,
          case when ${isRetrying()} then ${TENANT_TAG_SQL} end as tenant, ${isRetrying()} as is_retrying, ${displayStateSql()} as state`;

/** Listed, because a role may be denied other columns, such as the payload. */
const SCANNED_COLUMNS = `id, name, status, attempts, max_attempts, available_at, started_at,
          unshifted_at, line_checked_at, limit_key, parent_id, lease_version, lease_until, blockers, waits_for, last_error, tags`;

/** Reads up to `limit` jobs of one queue and priority, on one side of the present. */
const scanSql = (condition: string, direction: string, limit: string, wanted = "true"): string => `
      select ${SURVEYED_COLUMNS}, nth = ${limit} as is_at_limit from (
        select *, row_number() over () as nth from (
          select ${SCANNED_COLUMNS} from {jobs} where queue = pair.queue and priority = pair.priority and ${isReady()} and ${condition}
          order by available_at ${direction}, id ${direction} limit (select ${limit})
        ) as nearest
      ) as nearest where nth = ${limit} or ${wanted}`;

/** `countJobs` counts the due jobs, so they are read here only for retries and the latest names. */
const DUE_JOBS_SQL = scanSql(
  `${isDue()} and pair.queue <> all((select $skipped::text::text[])::text[])`,
  "desc",
  "$dueLimit::int",
  `nth <= 20 or ${isRetrying()}`,
);

/** Scans each queue and priority in both directions from the present. */
const NEAREST_JOBS_CTES = `${READY_PAIRS_CTE},
  examined as materialized (
    select pair.queue, job.*
    from pair cross join lateral ((${scanSql(isDueLater(), "asc", "$limit::int")}) union all (${DUE_JOBS_SQL})) as job
  )`;

const messageFingerprintSql = (error: string): string =>
  `(select ${ERROR_FINGERPRINT_SQL} from (select ${error} ->> 'message' as last_error) as stored)`;

/**
 * When the job `oldest_id` began its retrying step, or first had its current error. The time stays
 * JSON, because a cast would fail on a manually edited history.
 */
const FIRST_FAILURE_SQL = `coalesce(
        (select to_jsonb(step.started_at) from {steps} as step where job_id = oldest_id and ended_at is null and kind = 'retry' order by due_at, id limit 1),
        (select entry -> 'at' from {jobs} as job, jsonb_path_query(error_history, 'lax $[*]') as entry
          where job.id = oldest_id and ${messageFingerprintSql("entry")} = ${messageFingerprintSql("error_history -> -1")} limit 1))`;

const RETRIES_SQL = `
    select * from (
      select queue, name, id, attempts, max_attempts, available_at, started_at, tenant, ${retryErrorSql("examined")} as last_error
      from examined where is_retrying offset 0
    ) as job cross join lateral ${OUTLINED_SQL}`;

/** Counts the jobs of the CTE `examined`, and groups the retrying ones by error. */
export const surveySql = (ctes: string, isSampled: string): string =>
  withoutJit(
    `
  with recursive ${ctes},
  ${errorGroupCtes(RETRIES_SQL, "$errorHash::bigint")},
  retry_group as materialized (
    select distinct on (queue, name, error_hash) queue, name, error_hash, id, attempts, max_attempts, last_error, started_at as last_at,
      count(*) over alike as jobs, min(available_at) over alike as next_due_at, min(started_at) over alike as first_at, min(id) over alike as oldest_id
    from grouped
    window alike as (partition by queue, name, error_hash)
    order by queue, name, error_hash, started_at desc nulls last, id desc
  ),
  ${groupPageCtes("retry_group", "id desc")}
  select json_build_object(
    'counts', (select coalesce(json_agg(counts), '[]') from (
      select queue, name, count(*) filter (where state = 'scheduled') as scheduled,
        count(*) filter (where is_retrying and state = 'scheduled') as "backingOff", count(*) filter (where is_retrying) as retrying
      from examined group by queue, name
    ) as counts),
    'groups', (select coalesce(json_agg(json_build_object(
      'queue', queue, 'name', name, 'error', to_hex(error_hash), 'jobs', jobs, 'nextDueMs', date_part('epoch', next_due_at) * 1000::float8,
      'tenants', ${mainTenantsSql("grouped where (error_hash, queue, name) = (largest.error_hash, largest.queue, largest.name)", "count(*)", GROUP_TENANTS_SQL)},
      'failureTimes', json_build_array(first_at, ${FIRST_FAILURE_SQL}),
      'latest', json_build_object('id', id, 'attempts', attempts, 'maxAttempts', max_attempts, 'lastError', last_error)
    ) order by jobs desc, id desc), '[]') from shown as largest),
    'latestErrors', array(
      select distinct on (queue, name) json_build_object('queue', queue, 'name', name, 'error', last_error, 'startedMs', date_part('epoch', last_at) * 1000::float8)
      from retry_group order by queue, name, last_at desc nulls last
    ),
    'omitted', ${omittedGroupsSql("omitted")},
    'groupCount', (select count(*) from retry_group),
    'isAtLeast', ${isSampled}
  )::text as survey`,
    "survey",
  );

const SURVEY_WAITING = statement(
  "survey_waiting",
  surveySql(NEAREST_JOBS_CTES, "exists (select from examined where is_at_limit)"),
);

interface SurveyJson extends Omit<WaitingSurvey, "groups"> {
  readonly groups: readonly (Omit<RetryGroup, "nextDueAt" | "firstAt"> & {
    readonly nextDueMs: number;
    readonly failureTimes: readonly unknown[];
  })[];
}

/** Takes no locks. */
export async function surveyWaitingJobs(
  executor: Executor,
  tables: TableNames,
  { due, later, skipped }: SurveyLimits,
  page: GroupPage = SUMMARY_PAGE,
): Promise<WaitingSurvey> {
  const limits = { limit: later, dueLimit: due, skipped: pgTextArray(skipped) };
  const values = { ...limits, groupLimit: MAX_GROUPS, errorHash: null, ...page };
  return readSurvey(await executor.run(SURVEY_WAITING(tables, values)));
}

export function readSurvey([row]: readonly UnknownRecord[]): WaitingSurvey {
  const survey: SurveyJson = JSON.parse(String(row?.["survey"]));
  const groups = survey.groups.map(({ nextDueMs, failureTimes, ...group }) => {
    const times = failureTimes.map((at) => Date.parse(String(at))).filter(Number.isFinite);
    const firstAt = times.length === 0 ? null : new Date(Math.min(...times));
    return { ...group, firstAt, nextDueAt: epochMsToDate(nextDueMs) };
  });
  return { ...survey, groups };
}
