/** The form that filters a list of jobs, above the list and again below an error. */
import { parseStateFilters } from "../../admin/state-filters.js";
import { formatUtc } from "../../admin-shared/format.js";
import {
  parseRelativeTime,
  TIME_FILTER_KEYS,
  type TimeFilterKey,
} from "../../admin-shared/time-filters.js";
import { isQueryCanceled } from "../../db/errors/sql-errors.js";
import { isQueueError } from "../../errors.js";
import { JOB_STATES } from "../../row/types.js";
import {
  getQueryParam,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseJobsQuery,
  parseStatus,
  toStateFilters,
} from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { hiddenInput } from "../ui/widgets.js";
import { timeHeading } from "./job-table.js";

export const NARROWING_ADVICE =
  "To search fewer jobs, list one state, and filter by tag or by when they are due or finished.";

export function filterForm({ defined, showPayloads }: PageRequest, selection: JobsQuery): Markup {
  const { status, tag, queue, name, error, limitKey, phase, where } = selection;
  const options = (id: string, values: readonly string[]): Markup =>
    html`<datalist id="${id}">${values.map((value) => html`<option value="${value}">`)}</datalist>`;
  return html`<form class="filter">
<input type="hidden" name="status" value="${status}">${error !== undefined && html`<input type="hidden" name="error" value="${error}">`}${phase && hiddenInput("phase", phase)}
<label>Name <input name="name" value="${name}" list="names" maxlength="128" autocomplete="off"></label>${options("names", defined.names)}
<label>Queue <input name="queue" value="${queue}" list="queues" maxlength="128" autocomplete="off"></label>${options("queues", defined.queues)}
${limitKey === undefined ? html`<label>Tag <input name="tag" value="${tag}" placeholder="name=value" pattern=".+=.+" autocomplete="off"></label>` : html`<label>Limit key <input name="limitKey" value="${limitKey}" autocomplete="off"></label>`}
${showPayloads && html`<label>Payload <input name="where" value="${where}" placeholder="customer.id=42" autocomplete="off"></label>`}
${timeField(selection, "since", `${timeHeading(status)} since`)}${timeField(selection, "until", `${timeHeading(status)} until`)}
${timeField(selection, "enqueuedSince", "Enqueued since")}${timeField(selection, "enqueuedUntil", "Enqueued until")}${retryingField(selection)}
<button>Filter</button>
</form>`;
}

/** A text field, because users would read a `datetime-local` picker as their local time. */
const timeField = (selection: JobsQuery, key: TimeFilterKey, label: string): Markup =>
  html`<label>${label} (UTC) <input name="${key}" value="${selection[key]}" class="time" placeholder="40m, 02:00 or YYYY-MM-DD" autocomplete="off"></label>`;

function retryingField({ status = "queued", retrying, error }: JobsQuery): Markup | false {
  if (status !== "queued") return false;
  // Of the queued jobs, only retrying ones can be filtered by error.
  if (error !== undefined) return hiddenInput("retrying", "true");
  return html`<label><input type="checkbox" name="retrying" value="${retrying ?? "true"}"${retrying && html` checked`}> ${retrying === "false" ? "Not retrying" : "Only retrying"}</label>`;
}

const isJobList = ({ paths: { route } }: PageRequest): boolean =>
  route?.page === "jobs" || route?.page === "recent";

/**
 * Replaces times such as `40m` in a list's query with their instants, and returns whether it had
 * any. Later pages, refreshes and confirmations then mean the same jobs.
 *
 * @throws {QueueError} `INVALID_OPTION` if a filter is invalid. The query then stays as typed.
 */
export function pinRelativeTimes(request: PageRequest): boolean {
  if (!isJobList(request)) return false;
  const { query, now } = request;
  parseStateFilters("listJobs()", toStateFilters(parseJobsQuery(query)), JOB_STATES);
  const typed = query.toString();
  for (const key of TIME_FILTER_KEYS) {
    const time = parseRelativeTime(query.get(key) ?? "", now);
    if (time !== undefined) query.set(key, formatUtc(time));
  }
  return query.toString() !== typed;
}

/** Adds the form to a list's error page, if another filter could help, with what was typed. */
export function withFilterForm(page: Page, request: PageRequest, error: unknown): Page {
  const isTimeout = isQueryCanceled(error);
  if (!isJobList(request) || !(isTimeout || isQueueError(error, "INVALID_OPTION"))) return page;
  const { query } = request;
  const typed = Object.fromEntries(
    [...query.keys()].map((key) => [key, getQueryParam(query, key)]),
  );
  const status = typed["status"] === undefined ? undefined : parseStatus(query);
  const content = html`<div role="alert" data-live="0">${page.content}${isTimeout && html`<p>${NARROWING_ADVICE}</p>`}</div>
${filterForm(request, { ...typed, status })}`;
  return { ...page, content };
}
