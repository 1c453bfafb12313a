/** The page of limits: each queue's limit, saturated limit keys, throttles and overrides. */

import type { FullKey, StoredHold, StoredOverride } from "../../admin/index.js";
import { type QueueCounts, readQueueCounts } from "../../admin/report/queue-counts.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { type Count, describeCount, exactly } from "../../admin-shared/count.js";
import { formatCommand } from "../../admin-shared/format.js";
import { formatLimit, formatLimitTarget, THROTTLE_NOTES } from "../../features/limits/admin.js";
import { countWaitingJobs, MAX_COUNTED_JOBS } from "../../features/limits/state-sql.js";
import { seenInput } from "../actions/seen.js";
import { COUNTED_JOBS, type JobsQuery, mayUse, type Page, type PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { absoluteTime, button, relativeTime } from "../ui/widgets.js";
import { changeLimitLink, limitForm, readCurrentLimits } from "./limit-forms.js";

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
  readonly running?: Count;
  readonly current?: StoredOverride["limit"];
}

interface LimitRows {
  readonly rows: readonly (LimitRow & { readonly waiting: Count })[];
  readonly hasMore: boolean;
}

export async function limitsPage(request: PageRequest): Promise<Page> {
  const { db, defined, query, now } = request;
  const counts = await readQueueCounts(toExecutor("dashboard", db), request.tables);
  const queues = [...new Set([...defined.queues, ...counts.queues.map(({ queue }) => queue)])];
  const limits = await readCurrentLimits(request, queues);
  const table = limitTable(request, await readLimitRows(request, counts, limits));
  const [, untilMs, told = ""] = /\.until-(\d{13})(.*)/.exec(query.get("told") ?? "") ?? [];
  const notes = Object.entries(THROTTLE_NOTES).filter(([note]) => told.split(".").includes(note));
  const limited = limits.map(({ queue }) => queue);
  const content = html`${untilMs && html`<p class="remark">The hold ends at ${absoluteTime(new Date(Number(untilMs)), now)}.${notes.map(([, text]) => ` ${text}`)}</p>`}<h1 id="limits">Limits</h1>
${table || html`<p class="none">No queue is limited or throttled.</p>`}
${mayUse(request, "set-limit") && [limitForm("set-throttle", queues, query), limited.length > 0 && limitForm("set-limit", limited, query)]}`;
  return { status: 200, title: "Limits", content };
}

async function readLimitRows(
  request: PageRequest,
  { counts, queues }: QueueCounts,
  limits: readonly LimitRow[],
): Promise<LimitRows> {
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
  for (const each of limits.concat(...lists.map((list) => list.slice(0, MAX_ROWS_PER_QUERY)))) {
    const target = JSON.stringify([each.queue, each.limitKey]);
    const running = queues.find(({ queue }) => queue === each.queue)?.running ?? exactly(0);
    rows.set(target, { ...rows.get(target), ...each, ...(each.limitKey === null && { running }) });
  }
  const entries = [...rows.values()].sort((a, b) => a.queue.localeCompare(b.queue));
  const executor = toExecutor("dashboard", db);
  const dueByKey = entries.length > 0 ? await countWaitingJobs(executor, tables, entries) : [];
  const countDue = ({ queue, limitKey }: LimitRow, jobs = 0): Count =>
    limitKey === null
      ? (queues.find((each) => each.queue === queue)?.due ?? exactly(0))
      : { jobs, isAtLeast: jobs >= MAX_COUNTED_JOBS };
  return {
    rows: entries.map((each, index) => ({ ...each, waiting: countDue(each, dueByKey[index]) })),
    hasMore: lists.some((list) => list.length > MAX_ROWS_PER_QUERY),
  };
}

/** Returns false if the table would be empty. */
function limitTable(request: PageRequest, { rows, hasMore }: LimitRows): HtmlValue {
  if (rows.length === 0) return false;
  return html`<table class="limits" aria-labelledby="limits">
<thead><tr><th scope="col">Limit key</th><th scope="col" class="wide">Queue</th><th scope="col">Limit</th><th scope="col" class="end">Running</th><th scope="col" class="end">Waiting</th></tr></thead>
<tbody>${rows.map((each) => renderLimitRow(request, each, each.waiting))}</tbody>
</table>
${hasMore && html`<p class="none">More entries exist: <code>${formatCommand("limits", request.tables)}</code> lists all throttles and overrides.</p>`}`;
}

function renderLimitRow(request: PageRequest, entry: LimitRow, waiting: Count): Markup {
  const { queue, limitKey, saturated } = entry;
  const link = (jobs: JobsQuery, text: string): Markup =>
    html`<a href="${request.paths.jobsUrl({ ...jobs, queue, limitKey: limitKey ?? undefined })}">${text}</a>`;
  return html`<tr>
<th scope="row"${limitKey === null && html` class="of-queue"`}>${link({ status: "queued" }, limitKey ?? "whole queue")}<small class="narrow">${queue}</small></th>
<td class="wide">${queue}</td>
<td>${renderOverrideAndThrottle(request, entry)}</td>
<td class="end">${saturated && link(COUNTED_JOBS.running, `${saturated.running} of ${saturated.maxRunning}`)}${entry.running && link(COUNTED_JOBS.running, describeCount(entry.running))}</td>
<td class="end">${link(COUNTED_JOBS.due, describeCount(waiting))}</td>
</tr>`;
}

/** Renders a row's limit override and throttle, each with a button that removes it. */
function renderOverrideAndThrottle(request: PageRequest, entry: LimitRow): Markup {
  const { mayAct, now } = request;
  const { queue, limitKey, saturated, until, limit, current } = entry;
  const undoable = (text: Markup, action: string, label: string): Markup =>
    html`<div>${text} ${mayAct && html`<form method="post"><input type="hidden" name="name" value="${queue}">${limitKey !== null && html`<input type="hidden" name="key" value="${limitKey}">`}${seenInput({ until, limit })}${button(action, label, `${label}: ${formatLimitTarget(entry)}`)}</form>`}</div>`;
  return html`${current && html`<div><span>${formatLimit(current)}</span> ${mayUse(request, "set-limit") && changeLimitLink(queue, current)}</div>`}${limit ? undoable(html`<span>override: ${formatLimit(limit)}</span>`, "reset-limit", "Reset") : saturated && html`<div>${saturated.maxRunning} at once</div>`}
${until && undoable(html`<span><span class="badge paused">throttled</span> ends ${relativeTime(until, now)}</span>`, "clear-throttle", "Clear throttle")}`;
}
