/** The search field and the fields of the single filters, above a list and again below an error. */
import { parseStateFilters, STATUS_BY_PHASE } from "../../admin/jobs/state-filters.js";
import { isQueryCanceled } from "../../db/errors/sql-errors.js";
import { isQueueError } from "../../errors.js";
import { TIME_FILTER_KEYS } from "../../operator/input/time-filters.js";
import { type FilterName, toStateFilters } from "../../operator/search/filters.js";
import { printTerm } from "../../operator/search/grammar.js";
import { listKnownTerms } from "../../operator/search/suggest.js";
import { JOB_STATES } from "../../row/types.js";
import {
  getQueryParam,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseJobsQuery,
  parseStatus,
} from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { clockOf, pinTimes, timeAttribute, timeLabel } from "../ui/typed-time.js";
import { hiddenInput } from "../ui/widgets.js";
import { asTextLink } from "./filter-chips.js";
import { timeHeading } from "./job-table.js";

export const NARROWING_ADVICE =
  "To search fewer jobs, list one state, and filter by tag or by when they are due or finished.";

const options = (id: string, values: readonly string[]): Markup =>
  html`<datalist id="${id}">${values.map((value) => html`<option value="${value}">`)}</datalist>`;

const filterLabels = ({ status }: JobsQuery): Readonly<Record<FilterName, string>> => ({
  name: "Name",
  queue: "Queue",
  tag: "Tag",
  limitKey: "Limit key",
  where: "Payload",
  behind: "Behind job",
  error: "Error group",
  phase: "Phase",
  retrying: "Retrying",
  since: `${timeHeading(status)} since`,
  until: `${timeHeading(status)} until`,
  enqueuedSince: "Enqueued since",
  enqueuedUntil: "Enqueued until",
});

export const searchSuggestions = (defined: PageRequest["defined"]): Markup =>
  options("suggestions", listKnownTerms(defined).map(printTerm));

/** The field has the whole search, so what it shows is all that applies. A space awaits the next word. */
export const searchForm = ({ paths }: PageRequest, typed: string): Markup =>
  html`<form class="finder" role="search" aria-label="Jobs" action="${paths.to({ page: "search" })}" autocomplete="off">
<input type="search" name="q" value="${typed.replace(/\S$/, "$& ")}" list="suggestions" aria-label="Search jobs" \
placeholder="An id, a key or any words, and filters such as tenant:acme since:2h"><button>Search</button></form>`;

/** The fields of the single filters. They are folded away, except below an error. */
export function filterForm(
  { defined, showPayloads, paths, query }: PageRequest,
  selection: JobsQuery,
  isOpen = false,
): Markup {
  const { status, error, limitKey, phase, behind } = selection;
  const labels = filterLabels(selection);
  const field = (name: FilterName, attributes?: Markup, label?: Markup): Markup =>
    html`<label>${label ?? labels[name]} <input name="${name}" value="${selection[name]}" ${attributes}></label>`;
  const placeholder = html`placeholder="40m, 02:00 or YYYY-MM-DD"`;
  // Text fields, because a `datetime-local` picker takes neither an age nor an offset.
  const times = TIME_FILTER_KEYS.map((key) =>
    field(key, html`${placeholder}${timeAttribute(query, key)}`, timeLabel(labels[key])),
  );
  return html`<details class="filters"${isOpen && html` open`}><summary class="button">Filters</summary>
<form class="filter" action="${paths.to({ page: status === undefined ? "recent" : "jobs" })}" autocomplete="off">
${Object.entries({ status, error, phase, behind, exact: query.get("exact") }).map(([name, value]) => value && hiddenInput(name, value))}
${field("name", html`list="names"`)}${options("names", defined.names)}${field("queue", html`list="queues"`)}${options("queues", defined.queues)}
${field("tag", html`placeholder="name=value"`)}${showPayloads && field("where", html`placeholder="customer.id=42"`)}
${times}${limitKey !== undefined && field("limitKey")}${retryingField(selection)}
<p><button>Filter</button></p>
</form></details>`;
}

function retryingField({ status = "queued", retrying, error }: JobsQuery): Markup | false {
  if (status !== "queued") return false;
  // Of the queued jobs, only retrying ones can be filtered by error.
  if (error !== undefined) return hiddenInput("retrying", "true");
  return html`<label class="tick"><input type="checkbox" name="retrying" value="${retrying ?? "true"}"${retrying && html` checked`}>
${retrying === "false" ? "Not retrying" : "Only retrying"}</label>`;
}

export const isJobList = ({ paths: { route } }: PageRequest): boolean =>
  route?.page === "jobs" || route?.page === "recent";

/**
 * Replaces a list's times with their instants, and returns whether its query changed.
 *
 * @throws {QueueError} `INVALID_OPTION` if a filter is invalid. The query then stays as typed.
 */
export function pinRelativeTimes(request: PageRequest): boolean {
  if (!isJobList(request)) return false;
  const { query, now } = request;
  const pinned = pinTimes(parseJobsQuery(query), now, clockOf(query));
  parseStateFilters(
    "listJobs()",
    toStateFilters({ ...parseJobsQuery(query), ...pinned }),
    JOB_STATES,
  );
  // Without a zone, a date means the same to everyone.
  const isPinned = (key: string): boolean =>
    !clockOf(query) && /^\s*\d{4}-/.test(query.get(key) ?? "");
  const typed = query.toString();
  for (const [key, time] of Object.entries(pinned)) if (!isPinned(key)) query.set(key, time);
  for (const name of ["offsets", "zone"]) query.delete(name);
  return query.toString() !== typed;
}

/** Adds the form to the error page of a list or a search, with what was typed. */
export function withFilterForm(page: Page, request: PageRequest, error: unknown): Page {
  const isTimeout = isQueryCanceled(error);
  const typed = request.paths.route?.page === "search" ? request.query.get("q") : null;
  const hasForm = typed !== null || isJobList(request);
  if (!hasForm || !(isTimeout || isQueueError(error, "INVALID_OPTION"))) return page;
  const form =
    typed === null
      ? typedFilterForm(request)
      : html`<p>${asTextLink(request, typed)}</p>${searchForm(request, typed)}`;
  const content = html`<div role="alert" data-live="0">${page.content}${isTimeout && html`<p>${NARROWING_ADVICE}</p>`}</div>
${form}`;
  return { ...page, content, hasSearchField: typed !== null };
}

/** The form with the request's filters, which may be invalid. */
function typedFilterForm(request: PageRequest): Markup {
  const { query } = request;
  const typed = Object.fromEntries(
    [...query.keys()].map((key) => [key, getQueryParam(query, key)]),
  );
  const isAnyState = typed["status"] === undefined && request.paths.route?.page === "recent";
  const status = isAnyState ? undefined : parseStatus(query);
  // The phase has no field in which to correct it.
  if (!STATUS_BY_PHASE.has(String(typed["phase"]))) delete typed["phase"];
  return filterForm(request, { ...typed, status }, true);
}
