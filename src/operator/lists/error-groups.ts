/** Groups the jobs of a list by error, for the dashboard and the `failures` command. */

import {
  listFailures,
  readFailures,
  type TenantFailures,
} from "../../admin/counts/failures-sql.js";
import type { GroupPage } from "../../admin/counts/group-pages-sql.js";
import { checkFailuresFilter, parseJobIdsFilter } from "../../admin/jobs/job-pages.js";
import { hasSearchFilter } from "../../admin/jobs/state-filters.js";
import { isTagSelector, parseTagSelector, toQueryParams } from "../../admin/jobs/tag-lookup.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { readSurvey, type WaitingSurvey } from "../diagnosis/survey-waiting-sql.js";
import { GROUP_TAGGED_FAILURES, GROUP_TAGGED_RETRIES, LIST_RETRIES } from "./error-groups-sql.js";
import type { ListFilter, ListScope } from "./list-counts.js";

export interface GroupRequest extends GroupPage {
  /** @default 20 */
  readonly limit?: number | undefined;
  /** The most jobs to examine. Retries have it for each queue, priority and side of the present. */
  readonly scanLimit: number;
  /** Without tenants, the groups of failed jobs need no grant on the tags. */
  readonly withTenants: boolean;
}

/** Without a tag, the groups of failed jobs cannot apply a search or a limit key. */
export const canGroup = (filter: ListFilter): boolean =>
  filter.retrying === true ||
  (filter.status === "failed" &&
    (isTagSelector(filter) || !(hasSearchFilter(filter) || "limitKey" in filter)));

/** Groups the failed or retrying jobs of a filter that passes {@link canGroup}. Takes no locks. */
export async function readErrorGroups(
  { db, tables, appQueue: { jobs } }: ListScope,
  filter: ListFilter,
  { withTenants, limit, scanLimit, ...page }: GroupRequest,
): Promise<TenantFailures | WaitingSurvey> {
  const executor = toExecutor("listFailures", db);
  const { queue, name, error, since, until, retrying } = filter;
  const request = checkFailuresFilter(jobs, { queue, name, error, since, until, limit, scanLimit });
  const limits = { ...page, groupLimit: request.limit, scanLimit };
  if (isTagSelector(filter)) {
    const values = {
      ...toQueryParams(parseTagSelector("findJobs()", filter, { jobs })),
      ...limits,
    };
    return retrying
      ? readSurvey(await executor.run(GROUP_TAGGED_RETRIES(tables, values)))
      : readFailures(await executor.run(GROUP_TAGGED_FAILURES(tables, values)));
  }
  if (!retrying) return listFailures(executor, tables, { ...request, ...page }, withTenants);
  const values = { ...parseJobIdsFilter({ ...filter, status: "queued" }, jobs), ...limits };
  return readSurvey(await executor.run(LIST_RETRIES(tables, values)));
}
