/** Small HTML components shared by several pages. */
import type { StoredJob, TaggedJob } from "../../admin/index.js";
import { splitTenantPrefix } from "../../define/tenant.js";
import { formatRelativeTime, formatUtc, type TextSegment } from "../../feature-admin/format.js";
import { formatProgress } from "../../features/progress/admin.js";
import { formatTags } from "../../operator/text/format.js";
import type { JobState, Progress } from "../../row/types.js";
import type { Page, PageRequest, Paths } from "../request.js";
import { type HtmlValue, html, type Markup } from "./html.js";

/** Renders one segment of an admin report, such as a name, a time or a job link, as HTML. */
export function renderTextSegment({ paths, now }: PageRequest, segment: TextSegment): HtmlValue {
  if (typeof segment === "string") return segment;
  switch (segment.kind) {
    case "name":
      return html`<b>${formatKey(segment.text)}</b>`;
    case "code":
      return renderKey(segment.text);
    case "time":
      return absoluteTime(segment.at, now);
    case "progress":
      return progressBar(segment.progress);
    case "job":
      return jobWithState(paths, segment);
    case "id":
      return html`<a href="${paths.to({ page: "job", id: segment.id })}">${segment.id}</a>`;
    case "jobs":
      return html`<a href="${paths.jobsUrl(segment.filter)}">${segment.text}</a>`;
    case "tags":
      return tagLinks(paths, segment.tags);
  }
}

/** Renders a stored key without its prefix, followed by its tenant unless that is already shown. */
export function renderKey(stored: string, shownTenant?: string): Markup {
  const [key, tenant] = splitTenantPrefix(stored);
  return html`<code>${key}</code>${tenant !== undefined && tenant !== shownTenant && ` (tenant ${tenant})`}`;
}

/** Like {@link renderKey}, as plain text. */
export function formatKey(stored: string): string {
  const [key, tenant] = splitTenantPrefix(stored);
  return tenant === undefined ? key : `${key} (tenant ${tenant})`;
}

/** A job's state or outcome, in its colour. */
export const badge = (state: string): Markup => html`<span class="badge ${state}">${state}</span>`;

/** Table headings. Omits those that are `false`. */
export const headings = (...texts: readonly HtmlValue[]): HtmlValue =>
  texts.map((text) => text && html`<th scope="col">${text}</th>`);

export const ACTION_HEADING = html`<span class="unseen">Action</span>`;

export const joinWithOr = (choices: readonly Markup[]): HtmlValue =>
  choices.map((choice, index) => [index > 0 && " or ", choice]);

const dangerClass = (action: string): HtmlValue =>
  /^(cancel|delete|free-key)\b/.test(action) && html` class="danger"`;

/** A submit button for an action of `performAction`. `label` is for screen readers. */
export const button = (action: string, text: string, label?: string): Markup =>
  html`<button name="action" value="${action}"${label !== undefined && html` aria-label="${label}"`}${dangerClass(action)}>${text}</button>`;

export const hiddenInput = (name: string, value: string): Markup =>
  html`<input type="hidden" name="${name}" value="${value}">`;

/** Renders a time that the script shows in the chosen zone. `text` must be that time in UTC. */
export const timeElement = (at: Date, text = formatUtc(at)): Markup =>
  html`<time datetime="${at.toISOString()}">${text}</time>`;

/** Renders a sentence, in which a time is followed by the relative time in parentheses. */
export const renderSentence = (request: PageRequest, text: readonly TextSegment[]): HtmlValue =>
  text.map((segment) =>
    typeof segment !== "string" && segment.kind === "time"
      ? html`${timeElement(segment.at)} (${formatRelativeTime(segment.at, request.now)})`
      : renderTextSegment(request, segment),
  );

/** Renders a relative time, with the absolute time as a tooltip. */
export const relativeTime = (at: Date, now: Date): Markup =>
  html`<time datetime="${at.toISOString()}" title="${formatUtc(at)}">${formatRelativeTime(at, now)}</time>`;

/** Renders an absolute time followed by the relative time. */
export const absoluteTime = (at: Date, now: Date): Markup =>
  html`${timeElement(at)} <small>${formatRelativeTime(at, now)}</small>`;

/** Renders a job's progress as text, with a bar if the total is known. */
const progressBar = (progress: Progress | null): Markup | null =>
  progress &&
  html`${progress.of && html`<progress max="${progress.of}" value="${progress.done ?? 0}"></progress> `}${formatProgress(progress)}`;

/** A link to a job, with its name and id. */
const jobAnchor = (paths: Paths, { id, name }: Pick<StoredJob, "id" | "name">): Markup =>
  html`<a href="${paths.to({ page: "job", id })}">${name} <small>#${id}</small></a>`;

const jobWithState = (paths: Paths, job: Extract<TextSegment, { kind: "job" }>): Markup =>
  html`${jobAnchor(paths, job)}${job.status && html` ${badge(job.status)}`}`;

/** For each tag, a link to the jobs that have it. */
const tagLinks = (paths: Paths, tags: StoredJob["tags"]): readonly Markup[] =>
  formatTags(tags).map((tag) => html` <a class="tag" href="${paths.jobsUrl({ tag })}">${tag}</a>`);

/** A link to a job, followed by its progress and tags. */
export const jobSummary = (paths: Paths, { id, name, status, tags, progress }: TaggedJob): Markup =>
  html`${jobAnchor(paths, { id, name })}${(status === "running" || status === "queued") && progress && html` <small>${progressBar(progress)}</small>`}${tagLinks(paths, tags)}`;

type ActionButton = readonly [action: string, text: string];

/** The action buttons offered for jobs in each state. */
export const ACTIONS_BY_STATUS: Readonly<Record<JobState, readonly ActionButton[]>> = {
  queued: [
    ["run-now", "Run now"],
    ["cancel", "Cancel"],
  ],
  running: [["cancel", "Cancel"]],
  done: [],
  failed: [["requeue", "Requeue"]],
  cancelled: [["requeue", "Requeue"]],
};

/** A page with only a message. */
export const messagePage = (status: number, title: string, text: HtmlValue): Page => ({
  status,
  title,
  content: html`<h1>${title}</h1><p>${text}</p>`,
});

const numberFormat = new Intl.NumberFormat("en");

/** Formats a count, with a trailing "+" if it is a lower bound other than zero. */
export const formatCount = (count: number, isCapped = false): string =>
  `${numberFormat.format(count)}${isCapped && count > 0 ? "+" : ""}`;

export const capitalize = (text: string): string => text.charAt(0).toUpperCase() + text.slice(1);

export const DIMMED_ZERO = html`<span class="zero">0</span>`;
