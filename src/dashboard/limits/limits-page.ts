/** The page of limits: each queue's limit, pauses, saturated limit keys, throttles and overrides. */

import { describeCount } from "../../admin/counts/count.js";
import { formatLimit, formatLimitTarget, THROTTLE_NOTES } from "../../features/limits/admin.js";
import {
  type CountedLimitEntry,
  type LimitEntry,
  readLimitEntry,
  readLimits,
} from "../../operator/limits/read-limits.js";
import { resolveTypedTarget } from "../../operator/limits/typed-target.js";
import type { Facts } from "../../operator/seen/facts.js";
import { formatCommand } from "../../operator/text/format.js";
import { seenInput } from "../actions/seen.js";
import { COUNTED_JOBS, type JobsQuery, mayUse, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { absoluteTime, button, hiddenInput, relativeTime } from "../ui/widgets.js";
import { limitForms, select } from "./limit-forms.js";

export async function limitsPage(request: PageRequest): Promise<Page> {
  const { query, now, tables } = request;
  const { queues, entries, hasMore } = await readLimits(request);
  const [, untilMs, told = ""] = /\.until-(\d{13})(.*)/.exec(query.get("told") ?? "") ?? [];
  const notes = Object.entries(THROTTLE_NOTES).filter(([note]) => told.split(".").includes(note));
  const table = html`<table class="limits" aria-labelledby="limits">
<thead><tr><th scope="col">Limit key</th><th scope="col" class="wide">Queue</th><th scope="col">Limit</th><th scope="col" class="end">Running</th><th scope="col" class="end">Waiting</th></tr></thead>
<tbody>${entries.map((each) => renderLimitRow(request, each))}</tbody>
</table>
${hasMore && html`<p class="none">These are the limit keys with the most waiting jobs. <code>${formatCommand("limits", tables)}</code> lists all throttles and overrides.</p>`}`;
  const content = html`${untilMs && html`<p class="remark">The hold ends at ${absoluteTime(new Date(Number(untilMs)), now)}.${notes.map(([, text]) => ` ${text}`)}</p>`}<h1 id="limits">Limits</h1>
${entries.length > 0 ? table : html`<p class="none">No queue is limited, throttled or paused.</p>`}
${mayUse(request, "set-limit") && (await renderForms(request, queues, entries))}`;
  return { status: 200, title: "Limits", content };
}

/** The operator first chooses a queue or key, so that its forms can show the state that they change. */
async function renderForms(
  request: PageRequest,
  queues: readonly string[],
  entries: readonly LimitEntry[],
): Promise<Markup> {
  const [queue, key] = [request.query.get("change") ?? "", request.query.get("key") ?? ""];
  const keyed = entries.flatMap((each) => (each.current?.perKey ? each.queue : []));
  const isChosen = (key ? keyed : queues).includes(queue);
  const entry =
    isChosen && (await readLimitEntry(request, await resolveTypedTarget(request, queue, key)));
  const choose = (offered: readonly string[], rest: Markup): Markup | false =>
    offered.length > 0 &&
    html`<form action="#change" class="limit-form">${select("change", "Queue", offered, queue)}${rest}</form>`;
  return html`<h2>Hold jobs, or change a limit</h2>${choose(queues, html`<button>Choose queue</button>`)}
${choose(keyed, html`<label>Limit key <input name="key" value="${key}" required autocomplete="off" autocapitalize="off"></label><button>Choose key</button>`)}
${entry && html`<div id="change">${limitForms(entry, request.now)}</div>`}`;
}

function renderLimitRow(request: PageRequest, entry: CountedLimitEntry): Markup {
  const { queue, limitKey, saturated, waiting } = entry;
  const link = (jobs: JobsQuery, text: string): Markup =>
    html`<a href="${request.paths.jobsUrl({ ...jobs, queue, limitKey: limitKey ?? undefined })}">${text}</a>`;
  return html`<tr>
<th scope="row"${limitKey === null && html` class="of-queue"`}>${link({ status: "queued" }, limitKey ?? "whole queue")}<small class="narrow">${queue}</small></th>
<td class="wide"><span>${queue}</span></td>
<td>${renderControls(request, entry)}</td>
<td class="end">${saturated && link(COUNTED_JOBS.running, `${saturated.running} of ${saturated.maxRunning}`)}${entry.running && link(COUNTED_JOBS.running, describeCount(entry.running))}</td>
<td class="end">${link(COUNTED_JOBS.due, describeCount(waiting))}</td>
</tr>`;
}

/** Renders a row's limit, and its override, throttle and pause, each with a button that ends it. */
function renderControls(request: PageRequest, entry: CountedLimitEntry): Markup {
  const { mayAct, now } = request;
  const { queue, limitKey, saturated, until, limit, current, pausedAt } = entry;
  const target = [hiddenInput("name", queue), limitKey !== null && hiddenInput("key", limitKey)];
  const undoable = (text: Markup, seen: Facts, action: string, label: string): Markup => {
    const undo = button(action, label, `${label}: ${formatLimitTarget(entry)}`);
    return html`<div><span>${text}</span> ${mayAct && html`<form method="post">${target}${seenInput(seen)}${undo}</form>`}</div>`;
  };
  const change = html`<a href="?${new URLSearchParams({ change: queue }).toString()}#change" aria-label="Change the limit of ${queue}">Change</a>`;
  return html`${current && html`<div><span>${formatLimit(current)}</span> ${mayUse(request, "set-limit") && change}</div>`}\
${limit ? undoable(html`override: ${formatLimit(limit)}`, { limit }, "reset-limit", "Reset") : saturated && html`<div>${saturated.maxRunning} at once</div>`}
${until && undoable(html`<span class="badge paused">throttled</span> until ${absoluteTime(until, now)}`, { until }, "clear-throttle", "Clear throttle")}
${pausedAt && undoable(html`<span class="badge paused">paused</span> ${relativeTime(pausedAt, now)}`, { pausedAt }, "resume-queue", "Resume")}`;
}
