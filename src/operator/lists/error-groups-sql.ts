/** The statements that group the retrying jobs of a filter, and the failed jobs of a tag, by error. */

import { groupFailuresSql, LATEST_OUTLINES_SQL } from "../../admin/counts/failures-sql.js";
import { TENANT_TAG_SQL } from "../../admin/counts/main-tenants-sql.js";
import { optionalFiltersSql } from "../../admin/jobs/list-jobs-sql.js";
import { hasRetryErrorSql } from "../../admin/jobs/retry-error-sql.js";
import { jobFilterSql } from "../../admin/jobs/tag-lookup.js";
import { statement } from "../../db/statements/statement.js";
import { newestTaggedIdsSql } from "../../features/tags/sql.js";
import {
  hasStatus,
  isDue,
  isDueLater,
  isReady,
  isRetrying,
  READY_PAIRS_CTE,
} from "../../row/states.js";
import { SURVEYED_COLUMNS, surveySql } from "../diagnosis/survey-waiting-sql.js";

/** A retry is due soon or became due recently, so this scans outward from the present. */
const scanSql = (condition: string, direction: string): string => `
      select array_agg(id) filter (where is_retrying) as ids, count(*) = $scanLimit::int as is_at_limit from (
        select id, ${isRetrying()} as is_retrying from {jobs}
        where queue = pair.queue and priority = pair.priority and ${isReady()} and ${condition}
        order by available_at ${direction}, id ${direction} limit (select $scanLimit::int)
      ) as side`;

export const LIST_RETRIES = statement(
  "list_retries",
  surveySql(
    `${READY_PAIRS_CTE},
  nearest as materialized (
    select job.* from pair cross join lateral ((${scanSql(isDueLater(), "asc")}) union all (${scanSql(isDue(), "desc")})) as job
    where $queue::text is null or pair.queue = $queue::text
  ),
  examined as materialized (
    select queue, ${SURVEYED_COLUMNS}
    from (select * from {jobs} where id = any(array(select unnest(ids) from nearest)) offset 0) as scanned
    where ${optionalFiltersSql(hasRetryErrorSql("scanned"))}
  )`,
    "exists (select from nearest where is_at_limit)",
  ),
);

/** The other filters apply after the limit, so that a rare match does not prolong the scan. */
const matchingCtes = (state: string, filter: string): string => `
  newest as materialized (${newestTaggedIdsSql("{jobs}", state, "$scanLimit::int + 1")}),
  matching as not materialized (
    select * from (select * from {jobs} where id = any(array(select id from newest order by id desc limit $scanLimit::int)) offset 0) as job
    where ${filter}
  )`;

const IS_SAMPLED_SQL = "(select count(*) > $scanLimit::int from newest)";

export const GROUP_TAGGED_FAILURES = statement(
  "group_tagged_failures",
  groupFailuresSql(
    `${matchingCtes(hasStatus("failed"), jobFilterSql(false))},
  examined as materialized (select id, queue, name, finished_at, last_error, ${TENANT_TAG_SQL} as tenant from matching)`,
    IS_SAMPLED_SQL,
    "examined",
    LATEST_OUTLINES_SQL,
  ),
);

export const GROUP_TAGGED_RETRIES = statement(
  "group_tagged_retries",
  surveySql(
    `${matchingCtes(isRetrying(), jobFilterSql(true))},
  examined as materialized (select queue, ${SURVEYED_COLUMNS} from matching)`,
    IS_SAMPLED_SQL,
  ),
);
