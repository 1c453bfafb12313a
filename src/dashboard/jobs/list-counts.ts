/** Shows a list's counts: its total, the links to the other states, and a backlog's tenants. */

import { type Count, describeCount } from "../../admin/counts/count.js";
import type { JobList } from "../../operator/lists/job-list.js";
import { readDueTenants, sumCounts } from "../../operator/lists/list-counts.js";
import type { JobState } from "../../row/types.js";
import { tenantLinks } from "../overview/group-cells.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { capitalize, formatCount, timeElement } from "../ui/widgets.js";

const STATES: readonly JobState[] = ["queued", "running", "failed", "done", "cancelled"];

/** Removes the filters that apply to only one state. */
const WHOLE_STATE = { error: undefined, phase: undefined, retrying: undefined } as const;

/** "At least 0" says nothing, so it is left out. */
const countText = (count: Count): string =>
  count.isAtLeast && count.jobs === 0 ? "" : describeCount(count);

/** A refresh leaves most counts as they are, so they carry their time. */
const countedAt = (now: Date): Markup => timeElement(now, `${now.toISOString().slice(11, 19)} UTC`);

export function totalLabel({ query, isRefresh }: PageRequest, total: Count): Markup {
  // A refresh counts only the jobs of its page.
  if (isRefresh && total.isAtLeast) return html`<p class="total" data-keep></p>`;
  const params = new URLSearchParams(query);
  params.delete("told");
  params.set("count", "all");
  return html`<p class="total">${countText(total) && `${countText(total)} in total`}
${total.isAtLeast && html`<a href="?${params.toString()}">Count them</a>`}</p>`;
}

/** Each link keeps the list's other filters. */
export function stateLinks(
  { paths, now }: PageRequest,
  selection: JobsQuery,
  { states }: JobList,
  footer: Markup | false,
): Markup {
  const links = [undefined, ...STATES].map((status) => {
    const isCounted = status !== undefined || STATES.every((state) => state in states);
    return html`<a href="${paths.listUrl({ ...selection, ...WHOLE_STATE, status })}"${status === selection.status && html` aria-current="true"`}>
<i class="${status}"></i>${capitalize(status ?? "all")} <span>${isCounted && countText(sumCounts(states, status))}</span></a>`;
  });
  return html`<nav class="states" aria-label="States">${links}<div>${footer}
<small>Counted at ${countedAt(now)}${selection.error !== undefined && ", with any error"}</small></div></nav>`;
}

/** Says whose jobs make up a backlog, except under a filter that the count cannot apply. */
export async function dueTenants(request: PageRequest, list: JobsQuery): Promise<Markup | false> {
  const { status: _status, phase, queue, name, ...others } = list;
  if (phase !== "due" || Object.values(others).some((value) => value !== undefined)) return false;
  if (request.isRefresh) return html`<div id="tenants" data-keep></div>`;
  const found = await readDueTenants(request, { queue, name });
  if (found.tenants.length === 0) return false;
  return html`<div id="tenants"><p>Tenants with the most due jobs: ${tenantLinks(request, found, list, found.isAtLeast)}
<small>(counted${found.isAtLeast && ` among the first ${formatCount(found.jobs)}`} at ${countedAt(request.now)})</small></p></div>`;
}
