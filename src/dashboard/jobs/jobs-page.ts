/** The pages that list jobs. */

import { parseRecentFilter } from "../../admin/job-pages.js";
import { suggestPayloadConditions } from "../../admin/payload-filters.js";
import type { ListContext, ScannedJobPage } from "../../admin/report/fill-page.js";
import { listFullJobPage } from "../../admin/report/fill-page.js";
import { MAX_SCANNED_ROWS } from "../../admin/sql/list-jobs.js";
import { listRecentJobs, listRecentJobsByName } from "../../admin/sql/recent-jobs.js";
import { hasSearchFilter } from "../../admin/state-filters.js";
import type { TaggedJob } from "../../admin/tag-lookup.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import type { Count } from "../../admin-shared/count.js";
import { checkInteger } from "../../base/options.js";
import { errorGroupsSection } from "../overview/error-groups.js";
import {
  describeFilter,
  getQueryParam,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseJobsQuery,
  toJobSelection,
  toStateFilters,
} from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { ACTIONS_BY_STATUS, button, capitalize, formatCount } from "../ui/widgets.js";
import { dueTenants } from "./due-tenants.js";
import { filterChips } from "./filter-chips.js";
import { filterForm, NARROWING_ADVICE } from "./filter-form.js";
import { jobsTable, type ListedJob, loadListDetails } from "./job-table.js";
import { loadListCounts, readCountsOnce, stateLinks, totalLabel } from "./list-counts.js";
import { otherReadings } from "./other-readings.js";

const PAGE_SIZE = 50;

/** Time budget for finding enough matching jobs to fill the first page. */
const SEARCH_BUDGET_MS = 100;
/**
 * A longer time limit for finding jobs that match a filter. It applies where matches are likely:
 * after the first page, and when filtering by error, phase, `retrying` or the "running" status.
 * A search by payload or enqueue time gets it too.
 */
const LONG_SEARCH_BUDGET_MS = 2_000;
/** Lets the recent jobs of a common name be found behind a burst of other jobs. */
const NAME_BUDGET_MS = 500;

const getSearchBudgetMs = (
  { status, error, phase, retrying, ...rest }: JobsQuery,
  after: string | undefined,
): number =>
  after !== undefined ||
  status === "running" ||
  (error ?? phase ?? retrying) !== undefined ||
  hasSearchFilter(rest)
    ? LONG_SEARCH_BUDGET_MS
    : SEARCH_BUDGET_MS;

/** Hides the "Live" switch, since each refresh would repeat a long scan. */
const NEVER_LIVE = html` data-live="0"`;

/** The jobs of all states and queues, most recently enqueued first. The first page is live. */
export async function recentJobsPage(request: PageRequest): Promise<Page> {
  const { query, paths } = request;
  const hasStatus = getQueryParam(query, "status") !== undefined;
  const selection = { ...parseJobsQuery(query), ...(!hasStatus && { status: undefined }) };
  const { jobs, next, searched, isLong } = await findRecentJobs(request, selection);
  const live = isLong ? NEVER_LIVE : !query.has("before") && html` data-live="2"`;
  const listed = await loadListDetails(request, jobs);
  const pageUrl = (before: string | null): string => {
    const params = new URLSearchParams(query);
    for (const name of ["before", "told", "count"]) params.delete(name);
    if (before !== null) params.set("before", before);
    return `?${params.toString()}`;
  };
  const counts = await loadListCounts(request, selection, { jobs, next, searched });
  return {
    status: 200,
    title: `Recent ${describeFilter(selection)}`,
    // This page is live from the start, so its total goes where a refresh leaves it.
    sidebar: stateLinks(request, selection, counts, totalLabel(request, selection, counts.total)),
    hasJobs: jobs.length > 0,
    content: html`<div class="list-head"><h1 id="title"${live}>Recent ${describeFilter({ status: selection.status })}</h1></div>
${filterForm(request, selection)}${filterChips(request, selection)}
${listed.length > 0 && jobsTable(request, selection, listed, false)}
${await scanNote(request, selection, { jobs, next, searched })}
<nav class="pager" aria-label="Pagination">
${query.has("before") && html`<a href="${paths.to({ page: "recent" })}${pageUrl(null)}">First page</a>`}
${next !== null && html`<a rel="next" href="${pageUrl(next)}">${searched > 0 ? "Search further" : "Next page"}</a>`}
</nav>`,
  };
}

type RecentPage = ScannedJobPage & { readonly isLong: boolean };

async function findRecentJobs(request: PageRequest, selection: JobsQuery): Promise<RecentPage> {
  const { admin, db, query, isRefresh } = request;
  const before = Number(query.get("before") ?? Number.MAX_SAFE_INTEGER);
  checkInteger("before", before, 1, Number.MAX_SAFE_INTEGER);
  if (selection.tag !== undefined) {
    const page = { after: query.has("before") ? String(before) : undefined, limit: PAGE_SIZE };
    const found = await listFullJobPage(
      admin,
      db,
      { ...toJobSelection(selection), ...page },
      toListContext(request),
    );
    return { ...found, isLong: hasSearchFilter(selection) };
  }
  const isSearch = hasSearchFilter(selection) || query.has("typed") || query.has("before");
  const briefMs = selection.name === undefined ? 0 : NAME_BUDGET_MS;
  const budgetMs = isSearch ? LONG_SEARCH_BUDGET_MS : briefMs;
  const deadlineMs = isRefresh ? 0 : performance.now() + budgetMs;
  return fillRecentPage(request, selection, before, deadlineMs);
}

const toCursor = ({ nextId }: { nextId: number | null }): string | null =>
  nextId?.toString() ?? null;

async function fillRecentPage(
  { db, tables, appQueue, isRefresh }: PageRequest,
  selection: JobsQuery,
  before: number,
  deadlineMs: number,
): Promise<RecentPage> {
  const { status, name, queue, error, limitKey } = selection;
  const filter = { status, name, queue, error, limitKey, ...toStateFilters(selection) };
  const request = { ...parseRecentFilter(filter, appQueue.jobs), before, limit: PAGE_SIZE };
  const jobs: TaggedJob[] = [];
  const executor = toExecutor("dashboard", db);
  for (let scans = 1; ; scans += 1) {
    const page = await listRecentJobs(executor, tables, request);
    jobs.push(...page.jobs);
    const searched = page.nextId !== null && jobs.length < PAGE_SIZE ? scans * MAX_SCANNED_ROWS : 0;
    Object.assign(request, { before: page.nextId, limit: PAGE_SIZE - jobs.length });
    const mayBeRare = searched === MAX_SCANNED_ROWS && !isRefresh;
    const rest = mayBeRare && (await listRecentJobsByName(executor, tables, request));
    if (rest)
      return { jobs: [...jobs, ...rest.jobs], next: toCursor(rest), searched: 0, isLong: true };
    if (searched === 0 || performance.now() >= deadlineMs)
      return { jobs, next: toCursor(page), searched, isLong: scans > 1 };
  }
}

/** Says that no job was found, or that the search stopped before it had read every job. */
async function scanNote(
  request: PageRequest,
  selection: JobsQuery,
  { jobs, next, searched }: ScannedJobPage,
): Promise<Markup | false> {
  const isMiss = jobs.length === 0;
  const hint = isMiss && payloadHint(request, selection);
  const readings = isMiss && (await otherReadings(request, request.query.get("typed") ?? ""));
  if (searched > 0)
    return html`${readings}<p class="empty">${isMiss ? "No" : "Showing"} matches among the
${formatScannedJobCount(searched, next)}.${hint}${hasSearchFilter(selection) && ` ${NARROWING_ADVICE}`}</p>`;
  return (
    isMiss && html`${readings}<p class="empty">${noJobsMessage(request, selection)}${hint}</p>`
  );
}

/** A paginated list of jobs, filtered by state or tag. */
export async function jobsPage(request: PageRequest): Promise<Page> {
  const { admin, db, query } = request;
  const selection = parseJobsQuery(query);
  const after = query.get("after") || undefined;
  const fillMs = getSearchBudgetMs(selection, after);
  const filter = { ...toJobSelection(selection), after, limit: PAGE_SIZE, fillMs };
  const { jobs, next, searched } = await listFullJobPage(admin, db, filter, toListContext(request));
  const failures = after === undefined && (await foldedGroups(request, selection));
  const listed = await loadListDetails(request, jobs);
  const counts = await loadListCounts(request, selection, { jobs, next, searched });
  const { status, phase, retrying } = selection;
  return {
    status: 200,
    title: capitalize(describeFilter(selection)),
    sidebar: stateLinks(request, selection, counts),
    hasJobs: jobs.length > 0,
    content: html`<div class="list-head">
<h1 id="title"${hasSearchFilter(selection) && NEVER_LIVE}>${capitalize(describeFilter({ status, phase, retrying }))}</h1>
${totalLabel(request, selection, counts.total)}</div>
${filterForm(request, selection)}${filterChips(request, selection)}
${failures}${after === undefined && (await dueTenants(request, selection))}
${jobs.length > 0 && bulkActionsForm(request, selection, listed, counts.total)}
${await scanNote(request, selection, { jobs, next, searched })}
${paginationLinks(request, { ...selection, after }, next, searched)}`,
  };
}

/** Twenty groups would push the jobs off the screen. */
async function foldedGroups(
  request: PageRequest,
  selection: JobsQuery,
): Promise<Markup | undefined> {
  const { query, paths, isRefresh } = request;
  // Without a tag, no index finds the retrying jobs, so they are grouped only on request.
  const isOnRequest = selection.retrying === "true" && selection.tag === undefined;
  if (isOnRequest && !query.has("groups"))
    return html`<p class="none"><a href="${paths.jobsUrl({ ...selection, groups: "0" })}">Group by error</a></p>`;
  // These groups are too costly to repeat with each refresh.
  if (isRefresh && (isOnRequest || selection.tag !== undefined))
    return html`<div id="groups" data-keep></div>`;
  const groups = await errorGroupsSection(request, selection);
  if (groups === undefined) return undefined;
  if (selection.error !== undefined) return html`<div id="groups">${groups}</div>`;
  const isOpen = ["count", "groups"].some((name) => query.has(name));
  return html`<div id="groups"><details class="groups"${isOpen && html` open`}>
<summary><b>Error groups</b> <small>Since when, and for whom</small></summary>${groups}</details></div>`;
}

function paginationLinks(
  { paths }: PageRequest,
  { after, ...selection }: JobsQuery,
  next: string | null,
  searched: number,
): Markup {
  const nextLabel = searched > 0 ? "Search further" : "Next page";
  return html`<nav class="pager" aria-label="Pagination">
${after !== undefined && html`<a href="${paths.jobsUrl(selection)}">First page</a>`}
${next !== null && html`<a rel="next" href="${paths.jobsUrl({ ...selection, after: next })}">${nextLabel}</a>`}
</nav>`;
}

function payloadHint({ paths }: PageRequest, selection: JobsQuery): Markup | false {
  if (selection.where === undefined) return false;
  const hint = suggestPayloadConditions(selection.where);
  if (hint === undefined) return html` A payload filter compares whole values, and case matters.`;
  return html` ${hint.reason} Did you mean <a href="${paths.listUrl({ ...selection, where: hint.where })}">${hint.where}</a>?`;
}

/**
 * Returns the message for an empty job list. Filters are case-sensitive, so it suggests any job or
 * queue name that differs from the filter only in case.
 */
function noJobsMessage({ defined }: PageRequest, { name, queue }: JobsQuery): string {
  const findCaseVariant = (names: readonly string[], input = ""): string | undefined =>
    names.includes(input)
      ? undefined
      : names.find((each) => each.toLowerCase() === input.toLowerCase());
  const suggestion = findCaseVariant(defined.names, name) ?? findCaseVariant(defined.queues, queue);
  return suggestion === undefined
    ? "No jobs found."
    : `No jobs found. Names are case-sensitive: did you mean "${suggestion}"?`;
}

const formatScannedJobCount = (searched: number, next: string | null): string =>
  `${formatCount(searched)} jobs searched${next === null ? " per queue and priority. Filter by queue to search an entire queue" : ""}`;

function bulkActionsForm(
  request: PageRequest,
  selection: JobsQuery,
  jobs: readonly ListedJob[],
  total: Count,
): Markup {
  const { status } = selection;
  const actions = request.mayAct && status !== undefined ? ACTIONS_BY_STATUS[status] : [];
  const table = jobsTable(request, selection, jobs, actions.length > 0);
  if (actions.length === 0) return table;
  const shown = jobs.map(({ id }) => id).join(",");
  const buttons = (scope: string, label: string): readonly Markup[] =>
    actions.map(([action, text]) => button(action + scope, text, `${text}: ${label}`));
  return html`<form method="post">
<input type="hidden" name="shown" value="${shown}">
${table}
<div class="actions">
<span>Selected: ${buttons("", "selected jobs")}</span>
<span>All matching (${formatCount(total.jobs, total.isAtLeast)}): ${buttons(":all", `all ${describeFilter(selection)}`)}</span>
<details><summary>More</summary><span>All ${jobs.length} shown: ${buttons(":shown", "all jobs shown")}</span></details>
</div>
${jobs.some(({ isBlocked }) => isBlocked) && html`<p class="none">Cancelling a job lets the next job with the same ordering key start.</p>`}
</form>`;
}

const toListContext = (request: PageRequest): ListContext => ({
  definitions: request.appQueue.jobs,
  readCounts: () => readCountsOnce(request),
});
