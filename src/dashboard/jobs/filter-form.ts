/** The form that filters a list of jobs, above the list and again below an error. */
import { parseStateFilters, STATUS_BY_PHASE } from "../../admin/jobs/state-filters.js";
import { isQueryCanceled } from "../../db/errors/sql-errors.js";
import { isQueueError } from "../../errors.js";
import { TIME_FILTER_KEYS } from "../../operator/input/time-filters.js";
import { JOB_STATES } from "../../row/types.js";
import {
  type FilterName,
  getQueryParam,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseJobsQuery,
  parseStatus,
  toStateFilters,
} from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { pinTimes, timeAttribute, timeLabel } from "../ui/typed-time.js";
import { hiddenInput } from "../ui/widgets.js";
import { filterLabels } from "./filter-chips.js";
import { lookupUrl, STATE_WORDS } from "./search-text.js";

export const NARROWING_ADVICE =
  "To search fewer jobs, list one state, and filter by tag or by when they are due or finished.";

const options = (id: string, values: readonly string[]): Markup =>
  html`<datalist id="${id}">${values.map((value) => html`<option value="${value}">`)}</datalist>`;

/** What the search fields suggest. A name that could be read as something else gets its prefix. */
export function searchSuggestions({ names }: PageRequest["defined"]): Markup {
  const spell = (name: string): string =>
    /^[a-z][\w.-]*$/i.test(name) ? name : `name:${JSON.stringify(name)}`;
  return options("suggestions", [...STATE_WORDS, ...names.map(spell)]);
}

/** One search field. The fields of the single filters are folded away, except below an error. */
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
  return html`<form class="finder" role="search" aria-label="This list" \
action="${paths.to({ page: status === undefined ? "recent" : "jobs" })}" autocomplete="off">
${Object.entries({ status, error, phase, behind, exact: query.get("exact") }).map(([name, value]) => value && hiddenInput(name, value))}
<div><input type="search" name="q" value="${query.get("q")}" list="suggestions" aria-label="Search jobs" \
placeholder="Id, key, job name, queue, tenant, tag=value, ${showPayloads && "payload.field=value, "}since:2h"><button>Search</button></div>
<details${isOpen && html` open`}><summary class="button">Filters</summary><div class="filter">
${field("name", html`list="names"`)}${options("names", defined.names)}${field("queue", html`list="queues"`)}${options("queues", defined.queues)}
${field("tag", html`placeholder="name=value"`)}${showPayloads && field("where", html`placeholder="customer.id=42"`)}
${times}${limitKey !== undefined && field("limitKey")}${retryingField(selection)}
<p><button>Filter</button> <small>Or search for several at once: <code>failed name:invoice queue:mails tenant=acme since:2h</code></small></p>
</div></details>
</form>`;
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
 * Replaces a list's times with their instants, and returns whether its query changed. Later pages,
 * confirmations and links then mean the same jobs.
 *
 * @throws {QueueError} `INVALID_OPTION` if a filter is invalid. The query then stays as typed.
 */
export function pinRelativeTimes(request: PageRequest): boolean {
  if (!isJobList(request)) return false;
  const { query, now } = request;
  const pinned = new URLSearchParams(query);
  pinTimes(pinned, now);
  parseStateFilters("listJobs()", toStateFilters(parseJobsQuery(pinned)), JOB_STATES);
  const typed = query.toString();
  pinTimes(query, now);
  return query.toString() !== typed;
}

/** A key may merely look like a filter. */
function lookupLink(request: PageRequest): Markup | false {
  const text = getQueryParam(request.query, "q") ?? getQueryParam(request.query, "typed");
  return (
    text !== undefined && html`<p><a href="${lookupUrl(request, text)}">Look it up as a key</a></p>`
  );
}

/** Adds the form to a list's error page, if another filter could help, with what was typed. */
export function withFilterForm(page: Page, request: PageRequest, error: unknown): Page {
  const isTimeout = isQueryCanceled(error);
  if (!isJobList(request) || !(isTimeout || isQueueError(error, "INVALID_OPTION"))) return page;
  const content = html`<div role="alert" data-live="0">${page.content}${isTimeout && html`<p>${NARROWING_ADVICE}</p>`}</div>
${lookupLink(request)}${typedFilterForm(request, true)}`;
  return { ...page, content };
}

/** The form with the request's filters, which may be invalid. */
export function typedFilterForm(request: PageRequest, isOpen: boolean): Markup {
  const { query } = request;
  const typed = Object.fromEntries(
    [...query.keys()].map((key) => [key, getQueryParam(query, key)]),
  );
  const isAnyState = typed["status"] === undefined && request.paths.route?.page === "recent";
  const status = isAnyState ? undefined : parseStatus(query);
  // The phase has no field in which to correct it.
  if (!STATUS_BY_PHASE.has(String(typed["phase"]))) delete typed["phase"];
  return filterForm(request, { ...typed, status }, isOpen);
}
