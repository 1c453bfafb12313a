/** The error groups of a list of failed jobs. */

import { hasSearchFilter } from "../../admin/state-filters.js";
import { parseTimeFilters } from "../../admin-shared/time-filters.js";
import { MAX_JOBS_PER_ACTION } from "../actions/actions.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { failureTable } from "./failure-table.js";

/** Maximum number of failed jobs read for grouping by error. */
const MAX_FAILURES_TO_GROUP = 10_000;
/** Maximum number of error groups shown above the list of failed jobs. */
const MAX_ERROR_GROUPS = 20;

/**
 * Renders failed jobs grouped by error. If the user clicked a group's "Count all" link, it reads up
 * to `MAX_JOBS_PER_ACTION` failed jobs and counts those with that error.
 */
export async function errorGroupsSection(
  request: PageRequest,
  { status, tag, limitKey, ...filter }: JobsQuery,
): Promise<Markup | undefined> {
  // Error groups and their requeue buttons cannot apply these filters.
  if (status !== "failed" || (tag ?? limitKey) !== undefined || hasSearchFilter(filter))
    return undefined;
  const isSingleError = filter.error !== undefined;
  const countsAll = isSingleError && request.query.get("count") === "all";
  const failures = await request.admin.listFailures(request.db, {
    queue: filter.queue,
    name: filter.name,
    error: filter.error,
    ...parseTimeFilters(filter),
    limit: MAX_ERROR_GROUPS,
    scanLimit: countsAll ? MAX_JOBS_PER_ACTION : MAX_FAILURES_TO_GROUP,
  });
  if (failures.groups.length === 0) return undefined;
  return html`<h2 id="errors">${isSingleError ? "This error" : "By error"}</h2>
${failureTable(request, failures, "errors", filter)}`;
}
