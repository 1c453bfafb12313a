/** The error groups of a list of failed or retrying jobs. */

import { checkInteger } from "../../base/options.js";
import { canGroup, readErrorGroups } from "../../operator/lists/error-groups.js";
import type { ListFilter } from "../../operator/lists/list-counts.js";
import { MAX_JOBS_PER_ACTION } from "../actions/select-jobs.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { failureTable } from "./failure-table.js";
import { retryTable } from "./retry-table.js";

/** Maximum number of jobs read for grouping by error. */
const MAX_JOBS_TO_GROUP = 10_000;
/** The same under a tag, whose index is slower to read. */
const MAX_TAGGED_TO_GROUP = 500;

export async function foldedGroups(
  request: PageRequest,
  selection: JobsQuery,
  filter: ListFilter,
): Promise<Markup | undefined> {
  const { query, paths, isRefresh } = request;
  if (!canGroup(filter)) return undefined;
  // Without a tag, no index finds the retrying jobs, so they are grouped only on request.
  const isOnRequest = selection.retrying === "true" && selection.tag === undefined;
  if (isOnRequest && !query.has("groups"))
    return html`<p class="none"><a href="${paths.jobsUrl({ ...selection, groups: "0" })}">Group by error</a></p>`;
  // These groups are too costly to repeat with each refresh.
  if (isRefresh && (isOnRequest || selection.tag !== undefined))
    return html`<div id="groups" data-keep></div>`;
  const groups = await errorGroupsSection(request, selection, filter);
  return groups && html`<div id="groups">${selection.error ? groups : fold(query, groups)}</div>`;
}

/** Twenty groups would push the jobs off the screen. */
const fold = (query: URLSearchParams, groups: Markup): Markup =>
  html`<details class="groups"${(query.has("count") || query.has("groups")) && html` open`}>
<summary><b>Error groups</b> <small>Since when, and for whom</small></summary>${groups}</details>`;

/**
 * Renders failed or retrying jobs grouped by error. If the user clicked a "Count all" link, it
 * reads up to `MAX_JOBS_PER_ACTION` jobs.
 *
 * @throws {QueueError} `INVALID_OPTION` if the parameter `groups` is not a number of groups.
 */
async function errorGroupsSection(
  request: PageRequest,
  query: JobsQuery,
  selection: ListFilter,
): Promise<Markup | undefined> {
  const groupOffset = request.query.has("groups") ? Number(request.query.get("groups")) : null;
  checkInteger("groups", groupOffset ?? 0, 0, Number.MAX_SAFE_INTEGER);
  const sampleSize = query.tag === undefined ? MAX_JOBS_TO_GROUP : MAX_TAGGED_TO_GROUP;
  const scanLimit = request.query.get("count") === "all" ? MAX_JOBS_PER_ACTION : sampleSize;
  const page = { groupOrder: "both", groupOffset, scanLimit, withTenants: true } as const;
  const found = await readErrorGroups(request, selection, page);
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
