/** The pages that list jobs. */

import type { Count } from "../../admin/counts/count.js";
import { suggestPayloadConditions } from "../../admin/jobs/payload-filters.js";
import { hasSearchFilter } from "../../admin/jobs/state-filters.js";
import type { ScannedJobPage } from "../../operator/lists/fill-page.js";
import { type JobList, readJobList } from "../../operator/lists/job-list.js";
import { isPartOfState, type ListFilter } from "../../operator/lists/list-counts.js";
import { toJobSelection } from "../../operator/search/filters.js";
import { listTerms, printSearch, printTerm, type Search } from "../../operator/search/grammar.js";
import { suggestSearch } from "../../operator/search/suggest.js";
import { foldedGroups } from "../overview/error-groups.js";
import {
  describeFilter,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseGivenStatus,
  parseJobsQuery,
} from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { pinTimes } from "../ui/typed-time.js";
import { ACTIONS_BY_STATUS, button, capitalize, formatCount, hiddenInput } from "../ui/widgets.js";
import { asTextLink, didYouMean, filterChips } from "./filter-chips.js";
import { filterForm, NARROWING_ADVICE, searchForm } from "./filter-form.js";
import { jobsTable, type ListedJob, loadListDetails } from "./job-table.js";
import { dueTenants, stateLinks, totalLabel } from "./list-counts.js";
import { pager, readPosition } from "./pager.js";

const PAGE_SIZE = 50;

/** Time budget for finding enough matching jobs to fill the first page. */
const SEARCH_BUDGET_MS = 100;
const LONG_SEARCH_BUDGET_MS = 2_000;
/** Lets the recent jobs of a name or a queue be found behind a burst of other jobs. */
const ALL_STATES_BUDGET_MS = 500;

/** Whether matches are likely, or the operator is searching for particular jobs. */
function isWorthLongSearch(request: PageRequest, selection: JobsQuery): boolean {
  if (readPosition(request).after !== undefined || hasSearchFilter(selection)) return true;
  if (selection.status === undefined) return false;
  return selection.status === "running" || isPartOfState(selection);
}

function getSearchBudgetMs(request: PageRequest, selection: JobsQuery): number {
  const { status } = selection;
  if (status === undefined && request.isRefresh) return 0;
  if (isWorthLongSearch(request, selection)) return LONG_SEARCH_BUDGET_MS;
  if (status !== undefined) return SEARCH_BUDGET_MS;
  return listTerms(selection).length > 0 ? ALL_STATES_BUDGET_MS : 0;
}

/** The jobs of all states. A filter that names or implies a state leads to that state's list. */
export async function recentJobsPage(request: PageRequest): Promise<Page | string> {
  const { query, paths } = request;
  const status = parseGivenStatus(query);
  if (status === undefined) return listPage(request, { ...parseJobsQuery(query), status }, true);
  query.set("status", status);
  query.delete("before");
  return paths.to({ page: "jobs" }, query);
}

/** The jobs of one state or tag. */
export const jobsPage = async (request: PageRequest): Promise<Page> =>
  listPage(request, parseJobsQuery(request.query), false);

async function listPage(
  request: PageRequest,
  selection: JobsQuery,
  isRecent: boolean,
): Promise<Page> {
  const { query, isRefresh } = request;
  const { status, phase, retrying } = selection;
  const position = readPosition(request);
  const isFirst = position.after === undefined;
  const filter: ListFilter = { ...toJobSelection(selection), status };
  const count = query.get("count") === "all" ? "all" : "capped";
  const list = await readJobList(request, filter, {
    ...position,
    limit: PAGE_SIZE,
    fillMs: getSearchBudgetMs(request, selection),
    isRefresh,
    count: isRefresh ? undefined : count,
  });
  const summary = isFirst && [
    await foldedGroups(request, selection, filter),
    await dueTenants(request, selection),
  ];
  const listed = await loadListDetails(request, list.jobs);
  const total = totalLabel(request, list.total);
  const name = (shown: JobsQuery): string =>
    isRecent ? `Recent ${describeFilter(shown)}` : capitalize(describeFilter(shown));
  const search = { filters: { ...selection, ...pinTimes(selection) }, text: "" };
  const live = liveAttribute(list, selection, isRecent && isFirst);
  return {
    status: 200,
    title: name(selection),
    // The recent jobs are live from the start, so their total goes where a refresh leaves it.
    sidebar: stateLinks(request, selection, list, isRecent && total),
    hasSearchField: true,
    hasJobs: listed.length > 0,
    content: html`<div class="list-head">
<h1 id="title"${live}>${name(status ? { status, phase, retrying } : {})}</h1>
${!isRecent && total}</div>
<div class="finders">${searchForm(request, printSearch(search))}${filterForm(request, selection)}</div>${filterChips(request, search)}
${summary}
${listed.length > 0 && bulkActionsForm(request, selection, listed, list.total)}
${listed.length === 0 && (await otherReadings(request, search))}${scanNote(request, selection, list)}
${pager(request, list)}`,
  };
}

/** "0" hides the "Live" switch, since each refresh would repeat a long scan. */
function liveAttribute(list: JobList, selection: JobsQuery, isNewest: boolean): Markup | false {
  if (list.isLong ?? hasSearchFilter(selection)) return html` data-live="0"`;
  return isNewest && html` data-live="2"`;
}

/** What an empty list adds. A single filter may have been meant as a key. */
async function otherReadings(request: PageRequest, search: Search): Promise<Markup | false> {
  const [term, ...others] = listTerms({ ...search.filters, status: undefined });
  if (term === undefined) return false;
  if (request.isRefresh) return html`<div id="readings" data-keep></div>`;
  const isAlone = others.length === 0 && search.filters.status === undefined;
  return html`<div id="readings">${didYouMean(request, await suggestSearch(request, request.defined, search))}
${isAlone && html`<p class="none">${asTextLink(request, printTerm(term))}</p>`}</div>`;
}

/** Says that no job was found, or that the search stopped before it had read every job. */
function scanNote(
  request: PageRequest,
  selection: JobsQuery,
  { jobs, next, searched }: ScannedJobPage,
): Markup | false {
  const isMiss = jobs.length === 0;
  const hint = isMiss && payloadHint(request, selection);
  if (searched > 0)
    return html`<p class="empty">${isMiss ? "No" : "Showing"} matches among the
${formatScannedJobCount(searched, next)}.${hint}${hasSearchFilter(selection) && ` ${NARROWING_ADVICE}`}</p>`;
  return isMiss && html`<p class="empty">${noJobsMessage(request)}${hint}</p>`;
}

function payloadHint({ paths }: PageRequest, selection: JobsQuery): Markup | false {
  if (selection.where === undefined) return false;
  const hint = suggestPayloadConditions(selection.where);
  if (hint === undefined) return html` A payload filter compares whole values, and case matters.`;
  return html` ${hint.reason} Did you mean <a href="${paths.listUrl({ ...selection, where: hint.where })}">${hint.where}</a>?`;
}

function noJobsMessage(request: PageRequest): string {
  return readPosition(request).after === undefined ? "No jobs found." : "No more jobs found.";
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
  const buttons = (scope: string, label: string): readonly Markup[] =>
    actions.map(([action, text]) => button(action + scope, text, `${text}: ${label}`));
  const isCounted = !request.isRefresh || !total.isAtLeast;
  return html`<form method="post">
${hiddenInput("shown", jobs.map(({ id }) => id).join())}
${table}
<div class="actions">
<span>Selected: ${buttons("", "selected jobs")}</span>
<span>All matching${isCounted && ` (${formatCount(total.jobs, total.isAtLeast)})`}: ${buttons(":all", `all ${describeFilter(selection)}`)}</span>
<details><summary>More</summary><span>All ${jobs.length} shown: ${buttons(":shown", "all jobs shown")}</span></details>
</div>
${jobs.some(({ isBlocked }) => isBlocked) && html`<p class="none">Cancelling a job lets the next job with the same ordering key start.</p>`}
</form>`;
}
