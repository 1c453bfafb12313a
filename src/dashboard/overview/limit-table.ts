/**
 * The overview's table of limits. It lists limit keys (such as tenants) that are at their
 * concurrency limit, temporary throttles, and limits that an operator has overridden.
 */

import type { FullKey, JobCounts, StoredHold, StoredOverride } from "../../admin/index.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { formatCommand } from "../../admin-shared/format.js";
import { formatLimit, formatLimitTarget } from "../../features/limits/admin.js";
import { countWaitingJobs, MAX_COUNTED_JOBS } from "../../features/limits/state-sql.js";
import { COUNTED_JOBS, type JobsQuery, type PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { button, formatCount, relativeTime } from "../ui/widgets.js";

/**
 * Maximum rows shown for each kind of entry in the limits table: keys at their concurrency limit,
 * throttles, and limit overrides.
 */
const MAX_ROWS_PER_QUERY = 10;

/** The state of one limit key, or of a whole queue if `limitKey` is null. */
interface LimitRow extends Partial<Omit<StoredHold & StoredOverride, "queue" | "limitKey">> {
  readonly queue: string;
  readonly limitKey: string | null;
  readonly saturated?: FullKey;
}

/** Loads and renders the limits table. Returns false if it would be empty. */
export async function limitTable(
  request: PageRequest,
  counts: readonly JobCounts[],
): Promise<HtmlValue> {
  const { admin, db, tables } = request;
  const hasLimitKeys = counts.some(({ limited }) => limited > 0);
  const listOptions = { limit: MAX_ROWS_PER_QUERY + 1 };
  const saturatedKeys = hasLimitKeys ? await admin.listSaturatedKeys(db, listOptions) : [];
  const lists: readonly (readonly LimitRow[])[] = [
    saturatedKeys.map((saturated) => ({
      queue: saturated.queue,
      limitKey: saturated.key,
      saturated,
    })),
    await admin.listThrottles(db, listOptions),
    await admin.listOverrides(db, listOptions),
  ];
  const rows = new Map<string, LimitRow>();
  for (const each of lists.flatMap((list) => list.slice(0, MAX_ROWS_PER_QUERY))) {
    const target = JSON.stringify([each.queue, each.limitKey]);
    rows.set(target, { ...rows.get(target), ...each });
  }
  if (rows.size === 0) return false;
  const entries = [...rows.values()];
  const dueByKey = await countWaitingJobs(toExecutor("dashboard", db), tables, entries);
  const countDue = ({ queue, limitKey }: LimitRow, index: number): number =>
    limitKey === null
      ? counts.reduce((sum, each) => sum + (each.queue === queue ? each.due : 0), 0)
      : (dueByKey[index] ?? 0);
  return html`<h2 id="limits">Limits</h2>
<table class="limits" aria-labelledby="limits">
<thead><tr><th scope="col">Limit key</th><th scope="col" class="wide">Queue</th><th scope="col">Limit</th><th scope="col" class="end">Running</th><th scope="col" class="end">Waiting</th></tr></thead>
<tbody>${entries.map((each, index) => renderLimitRow(request, each, countDue(each, index)))}</tbody>
</table>
${lists.some((list) => list.length > MAX_ROWS_PER_QUERY) && html`<p class="none">More entries exist: <code>${formatCommand("limits", tables)}</code> lists all throttles and overrides.</p>`}`;
}

function renderLimitRow(request: PageRequest, entry: LimitRow, waiting: number): Markup {
  const { queue, limitKey, saturated } = entry;
  const link = (jobs: JobsQuery, text: string): Markup =>
    html`<a href="${request.paths.jobsUrl({ ...jobs, queue, limitKey: limitKey ?? undefined })}">${text}</a>`;
  return html`<tr>
<th scope="row"${limitKey === null && html` class="of-queue"`}>${link({ status: "queued" }, limitKey ?? "whole queue")}<small class="narrow">${queue}</small></th>
<td class="wide">${queue}</td>
<td>${renderOverrideAndThrottle(request, entry)}</td>
<td class="end">${saturated && link(COUNTED_JOBS.running, `${saturated.running} of ${saturated.maxRunning}`)}</td>
<td class="end">${link(COUNTED_JOBS.due, formatCount(waiting, waiting >= MAX_COUNTED_JOBS))}</td>
</tr>`;
}

/** Renders a row's limit override and throttle, each with a button that removes it. */
function renderOverrideAndThrottle({ mayAct, now }: PageRequest, entry: LimitRow): Markup {
  const { queue, limitKey, saturated, until, limit } = entry;
  const undoable = (text: Markup, action: string, label: string): Markup =>
    html`<div>${text} ${mayAct && html`<form method="post"><input type="hidden" name="name" value="${queue}">${limitKey !== null && html`<input type="hidden" name="key" value="${limitKey}">`}${button(action, label, `${label}: ${formatLimitTarget(entry)}`)}</form>`}</div>`;
  return html`${limit ? undoable(html`<span>override: ${formatLimit(limit)}</span>`, "reset-limit", "Reset") : saturated && html`<div>${saturated.maxRunning} at once</div>`}
${until && undoable(html`<span><span class="badge paused">throttled</span> ends ${relativeTime(until, now)}</span>`, "clear-throttle", "Clear throttle")}`;
}
