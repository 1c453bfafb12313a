/** Groups the retrying jobs that match a filter by error. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { isDue, isDueLater, isReady, isRetrying, READY_PAIRS_CTE } from "../../row/states.js";
import type { GroupLimits } from "./group-pages.js";
import { optionalFiltersSql, type ValidatedJobFilter } from "./list-jobs.js";
import {
  hasRetryErrorSql,
  readSurvey,
  SURVEYED_COLUMNS,
  surveySql,
  type WaitingSurvey,
} from "./survey-waiting.js";

/** A retry is due soon or became due recently, so this scans outward from the present. */
const scanSql = (condition: string, direction: string): string => `
      select *, row_number() over () = $scanLimit::int as is_at_limit from (
        select id, ${isRetrying()} as is_retrying from {jobs}
        where queue = pair.queue and priority = pair.priority and ${isReady()} and ${condition}
        order by available_at ${direction}, id ${direction} limit (select $scanLimit::int)
      ) as side`;

const LIST_RETRIES = statement(
  "list_retries",
  surveySql(
    `${READY_PAIRS_CTE},
  nearest as materialized (
    select job.* from pair cross join lateral ((${scanSql(isDueLater(), "asc")}) union all (${scanSql(isDue(), "desc")})) as job
    where $queue::text is null or pair.queue = $queue::text
  ),
  examined as materialized (
    select queue, ${SURVEYED_COLUMNS}
    from (select * from {jobs} where id = any(array(select id from nearest where is_retrying)) offset 0) as scanned
    where ${optionalFiltersSql(hasRetryErrorSql("scanned"))}
  )`,
    "exists (select from nearest where is_at_limit)",
  ),
);

/** `scanLimit` is the most jobs to examine on each side of the present, per queue and priority. */
export async function listRetries(
  executor: Executor,
  tables: TableNames,
  { limitKey, ...filter }: ValidatedJobFilter,
  page: GroupLimits,
): Promise<WaitingSurvey> {
  const values = { ...filter, limit_key: limitKey, ...page };
  return readSurvey(await executor.run(LIST_RETRIES(tables, values)));
}
