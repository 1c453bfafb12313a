/** The error groups of a list of failed or retrying jobs. */

import { checkFailuresFilter } from "../../admin/job-pages.js";
import { listFailures, type TenantFailures } from "../../admin/sql/list-failures.js";
import type { WaitingSurvey } from "../../admin/sql/survey-waiting.js";
import { groupTaggedFailures, groupTaggedRetries } from "../../admin/sql/tagged-groups.js";
import { hasSearchFilter } from "../../admin/state-filters.js";
import { isTagSelector, parseTagSelector, type TagLookupRequest } from "../../admin/tag-lookup.js";
import { drizzleExecutor } from "../../db/executor.js";
import { MAX_JOBS_PER_ACTION } from "../actions/actions.js";
import { type JobsQuery, type PageRequest, toJobSelection } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { failureTable } from "./failure-table.js";
import { retryTable } from "./retry-table.js";

/** Maximum number of failed jobs read for grouping by error. */
const MAX_FAILURES_TO_GROUP = 10_000;
/** The same under a tag, whose index is slower to read. */
const MAX_TAGGED_TO_GROUP = 500;
/** Maximum number of error groups shown above the list of failed jobs. */
const MAX_ERROR_GROUPS = 20;

/**
 * Renders failed jobs, or a tag's retrying jobs, grouped by error. If the user clicked a
 * "Count all" link, it reads up to `MAX_JOBS_PER_ACTION` jobs.
 */
export async function errorGroupsSection(
  request: PageRequest,
  query: JobsQuery,
): Promise<Markup | undefined> {
  const selection = toJobSelection(query);
  const tagged =
    isTagSelector(selection) &&
    parseTagSelector("findJobs()", selection, { jobs: request.appQueue.jobs });
  const countsAll = request.query.get("count") === "all";
  const sampleSize = tagged ? MAX_TAGGED_TO_GROUP : MAX_FAILURES_TO_GROUP;
  const found = await loadGroups(
    request,
    query,
    tagged,
    countsAll ? MAX_JOBS_PER_ACTION : sampleSize,
  );
  if (found === undefined) return undefined;
  if (found.groups.length === 0) return offerToCount(request, query, found.isAtLeast && !countsAll);
  const title = query.error === undefined ? "By error" : "This error";
  const { status: _status, retrying: _retrying, ...filter } = query;
  return "counts" in found
    ? html`<h2 id="retrying">${title}</h2>${retryTable(request, found, query)}`
    : html`<h2 id="errors">${title}</h2>${failureTable(request, found, "errors", filter)}`;
}

const offerToCount = (
  { paths }: PageRequest,
  query: JobsQuery,
  mayFindMore: boolean,
): Markup | undefined =>
  mayFindMore
    ? html`<p>The sample for error groups has no match. <a href="${paths.jobsUrl({ ...query, count: "all" })}">Group by error among more jobs</a></p>`
    : undefined;

async function loadGroups(
  { db, tables, appQueue }: PageRequest,
  query: JobsQuery,
  tagged: TagLookupRequest | false,
  scanLimit: number,
): Promise<TenantFailures | WaitingSurvey | undefined> {
  const executor = drizzleExecutor(db);
  const limits = { limit: MAX_ERROR_GROUPS, scanLimit };
  if (tagged && query.retrying === "true")
    return groupTaggedRetries(executor, tables, tagged, scanLimit);
  if (query.status !== "failed") return undefined;
  if (tagged) return groupTaggedFailures(executor, tables, tagged, limits);
  // Without a tag, the groups cannot apply these filters.
  if (query.limitKey !== undefined || hasSearchFilter(query)) return undefined;
  const { queue, name, error, since, until } = toJobSelection(query);
  const filter = checkFailuresFilter(appQueue.jobs, {
    queue,
    name,
    error,
    since,
    until,
    ...limits,
  });
  return listFailures(executor, tables, filter, true);
}
