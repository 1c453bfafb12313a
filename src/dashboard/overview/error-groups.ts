/** The error groups of a list of failed or retrying jobs. */

import { checkFailuresFilter, parseJobIdsFilter } from "../../admin/job-pages.js";
import { type GroupLimits, SUMMARY_PAGE } from "../../admin/sql/group-pages.js";
import { listFailures, type TenantFailures } from "../../admin/sql/list-failures.js";
import { listRetries } from "../../admin/sql/list-retries.js";
import type { WaitingSurvey } from "../../admin/sql/survey-waiting.js";
import { groupTaggedFailures, groupTaggedRetries } from "../../admin/sql/tagged-groups.js";
import { hasSearchFilter } from "../../admin/state-filters.js";
import { isTagSelector, parseTagSelector } from "../../admin/tag-lookup.js";
import { checkInteger } from "../../base/options.js";
import { drizzleExecutor } from "../../db/executor.js";
import { MAX_JOBS_PER_ACTION } from "../actions/select-jobs.js";
import { type JobsQuery, type PageRequest, toJobSelection } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { failureTable } from "./failure-table.js";
import { retryTable } from "./retry-table.js";

/** Maximum number of jobs read for grouping by error. */
const MAX_JOBS_TO_GROUP = 10_000;
/** The same under a tag, whose index is slower to read. */
const MAX_TAGGED_TO_GROUP = 500;
/** Maximum number of error groups shown above a list. */
const MAX_ERROR_GROUPS = 20;

/**
 * Renders failed or retrying jobs grouped by error. If the user clicked a "Count all" link, it
 * reads up to `MAX_JOBS_PER_ACTION` jobs.
 *
 * @throws {QueueError} `INVALID_OPTION` if the parameter `groups` is not a number of groups.
 */
export async function errorGroupsSection(
  request: PageRequest,
  query: JobsQuery,
): Promise<Markup | undefined> {
  const groupOffset = request.query.has("groups") ? Number(request.query.get("groups")) : null;
  checkInteger("groups", groupOffset ?? 0, 0, Number.MAX_SAFE_INTEGER);
  const sampleSize = query.tag === undefined ? MAX_JOBS_TO_GROUP : MAX_TAGGED_TO_GROUP;
  const scanLimit = request.query.get("count") === "all" ? MAX_JOBS_PER_ACTION : sampleSize;
  const limits = { ...SUMMARY_PAGE, groupOffset, groupLimit: MAX_ERROR_GROUPS, scanLimit };
  const found = await loadGroups(request, query, limits);
  if (found === undefined) return undefined;
  if (found.groups.length === 0) return offerOtherGroups(request, query, found.isAtLeast);
  const title = query.error === undefined ? "By error" : "This error";
  const { status: _status, retrying: _retrying, ...filter } = query;
  return "counts" in found
    ? html`<h2 id="retrying">${title}</h2>${retryTable(request, found, query)}`
    : html`<h2 id="errors">${title}</h2>${failureTable(request, found, "errors", filter)}`;
}

/** For a page without groups, which is beyond the last one or has too small a sample. */
function offerOtherGroups(
  { paths, query }: PageRequest,
  filter: JobsQuery,
  isSample: boolean,
): Markup | undefined {
  const count = query.get("count") === "all" ? "all" : undefined;
  if (Number(query.get("groups")) > 0)
    return html`<p>There are no more errors. <a href="${paths.jobsUrl({ ...filter, count, groups: "0" })}">First errors</a></p>`;
  if (!isSample || count === "all") return undefined;
  const href = paths.jobsUrl({ ...filter, count: "all", groups: "0" });
  return html`<p>The sample for error groups has no match. <a href="${href}">Group by error among more jobs</a></p>`;
}

async function loadGroups(
  { db, tables, appQueue: { jobs } }: PageRequest,
  query: JobsQuery,
  limits: GroupLimits,
): Promise<TenantFailures | WaitingSurvey | undefined> {
  const executor = drizzleExecutor(db);
  const selection = toJobSelection(query);
  const isRetrying = query.retrying === "true";
  if (!isRetrying && query.status !== "failed") return undefined;
  if (isTagSelector(selection)) {
    const group = isRetrying ? groupTaggedRetries : groupTaggedFailures;
    return group(executor, tables, parseTagSelector("findJobs()", selection, { jobs }), limits);
  }
  if (isRetrying) return listRetries(executor, tables, parseJobIdsFilter(selection, jobs), limits);
  // Without a tag, the groups of failed jobs cannot apply these filters.
  if (query.limitKey !== undefined || hasSearchFilter(query)) return undefined;
  const { queue, name, error, since, until } = selection;
  const { groupLimit: limit, scanLimit } = limits;
  const filter = checkFailuresFilter(jobs, { queue, name, error, since, until, limit, scanLimit });
  return listFailures(executor, tables, { ...filter, ...limits }, true);
}
