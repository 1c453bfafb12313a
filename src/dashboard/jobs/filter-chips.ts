/** Shows a list's active filters, and how a search was understood. */
import { splitPayloadConditions } from "../../admin/jobs/payload-filters.js";
import { parseTimeFilters, type TimeFilterKey } from "../../operator/input/time-filters.js";
import type { FilterName, JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { timeElement } from "../ui/widgets.js";
import { timeHeading } from "./job-table.js";
import { lookupUrl } from "./search-text.js";

export const filterLabels = ({ status }: JobsQuery): Readonly<Record<FilterName, string>> => ({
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

/** Renders a link for each filter and payload condition, to the same list without it. */
export function filterChips(request: PageRequest, selection: JobsQuery): Markup | false {
  const { paths, query, showPayloads } = request;
  const chips = Object.entries(filterLabels(selection)).flatMap(([field, label]) => {
    const text = selection[field as FilterName];
    if (text === undefined) return [];
    const at = parseTimeFilters({ [field]: text })[field as TimeFilterKey];
    return (field === "where" ? splitPayloadConditions(text) : [text]).map((value, index, all) => {
      const rest = { ...selection, [field]: all.toSpliced(index, 1).join(" ") || undefined };
      // Of the queued jobs, only retrying ones can be filtered by error.
      if (field === "retrying" && text === "true") rest.error = undefined;
      return html`<a class="chip" href="${paths.listUrl(rest)}"><span class="unseen">Remove filter: </span>${label} <bdi>${at ? timeElement(at) : value}</bdi></a>`;
    });
  });
  const typed = query.get("typed");
  if (chips.length === 0 && typed === null) return false;
  return html`<div class="chips">${chips}${chips.length > 1 && html`<a href="${paths.listUrl({ status: selection.status })}">Clear all</a>`}
${
  typed !== null &&
  html`<small><code>${typed}</code> was read as a filter.
${!showPayloads && typed.includes("=") && "Payloads are hidden, and were not searched."}
<a href="${lookupUrl(request, typed)}">Look it up as a key</a></small>`
}</div>`;
}
