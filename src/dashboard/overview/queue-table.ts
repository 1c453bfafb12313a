/** The table of queues, with their counts and the trend of their backlogs. */
import { type Count, describeCount } from "../../admin/counts/count.js";
import { formatDuration } from "../../feature-admin/format.js";
import { pauseForm } from "../actions/seen.js";
import { COUNTED_JOBS, type PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { DIMMED_ZERO, formatCount, relativeTime } from "../ui/widgets.js";
import { addCount, formatHistory, parseHistory, toHistoryKey } from "./due-history.js";
import type { JobTotals, QueueSummary } from "./queue-totals.js";
import type { Overview } from "./read-overview.js";
import { renderTrend } from "./trend-cell.js";

interface TableOptions
  extends Pick<
    Overview,
    "queues" | "reader" | "finished" | "throttles" | "hasActivity" | "pausedJobs"
  > {
  /** Whether each job name gets a row below its queue. */
  readonly showsNames: boolean;
}

export function queueTable(request: PageRequest, options: TableOptions): Markup {
  const { query, now, isRefresh, mayAct } = request;
  const toKey = ({ queue }: QueueSummary): string => toHistoryKey(options.reader, queue);
  const earlier = parseHistory(query.get("counts"));
  const largestFirst = options.queues.toSorted((a, b) => b.due.jobs - a.due.jobs);
  const history = new Map(
    largestFirst.map((each) => [
      toKey(each),
      addCount(earlier.get(toKey(each)) ?? [], each.due, now),
    ]),
  );
  const counts = formatHistory(history);
  const carried = parseHistory(counts);
  const next = new URLSearchParams([...query].filter(([name]) => name !== "told"));
  next.set("counts", counts);
  const measure = isRefresh
    ? html`<span class="none">measuring…</span>`
    : html`<a class="measure" href="?${next.toString()}">${query.has("counts") ? "Count again in a minute" : "Measure"}</a>`;
  const rows = options.queues.map((summary) => {
    const points = carried.has(toKey(summary)) ? history.get(toKey(summary)) : undefined;
    return queueRows(request, summary, options, points && renderTrend(points, measure));
  });
  return html`<table class="queues" aria-labelledby="queues" data-counts="${counts}">
<thead><tr><th scope="col">Queue</th><th scope="col">Due</th><th scope="col">Oldest</th>\
<th scope="col" class="wide">Running</th><th scope="col" class="wide">Scheduled</th><th scope="col" class="wide">Blocked</th>\
<th scope="col">Failed</th><th scope="col" class="wide">Workers</th>\
<th scope="col" class="wide" title="Jobs that were done or failed in the last full minute">Finished/min</th>\
<th scope="col" class="change">Trend</th>${mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
${rows}
</table>`;
}

function queueRows(
  request: PageRequest,
  summary: QueueSummary,
  { showsNames, finished, throttles, hasActivity, pausedJobs }: TableOptions,
  trend: HtmlValue,
): Markup {
  const { mayAct } = request;
  const { queue, pausedAt, names } = summary;
  const isPaused = pausedAt !== null;
  // Unless all due jobs were read, the queue may have other names too.
  const only = names.length === 1 && !names[0]?.due.isAtLeast ? names[0] : undefined;
  // The job name's own workers show, since the queue's workers may lack its handler.
  const { workers, hasNoWorker } = only ?? summary;
  const countFinished = (name?: string): HtmlValue => {
    const matching = finished.filter(
      (each) => each.queue === queue && (name ?? each.name) === each.name,
    );
    const jobs = matching.reduce((sum, each) => sum + each.jobs, 0);
    return hasActivity && (jobs === 0 ? DIMMED_ZERO : formatCount(jobs));
  };
  const pauseOf = (name: string): Date | null =>
    pausedJobs.find((each) => each.name === name)?.pausedAt ?? null;
  const nameRows = (showsNames && !only ? names : []).map(
    ({ name, ...tally }) => html`<tr class="part">
<th scope="row">${name}${pausedBadge(request, pauseOf(name))}</th>
${jobCountCells(request, tally, { queue, name, isPaused })}
<td class="wide">${countFinished(name)}</td><td class="change"></td>${mayAct && html`<td>${pauseForm("jobs", name, pauseOf(name))}</td>`}
</tr>`,
  );
  return html`<tbody>
<tr>
<th scope="row">${queue}${only && onlyName(only.name, pauseOf(only.name))}\
${holdBadges(request, summary, throttles)}\
${hasNoWorker && html`<small class="bad narrow">no worker</small>`}</th>
${jobCountCells(request, { ...summary, workers, hasNoWorker }, { queue, isPaused })}
<td class="wide">${countFinished()}</td><td class="change">${trend}</td>${mayAct && html`<td>${pauseForm("queue", queue, pausedAt)}</td>`}
</tr>
${nameRows}
</tbody>`;
}

const onlyName = (name: string, pausedAt: Date | null): Markup =>
  html` <small class="only">${name}${pausedAt && " (paused)"}</small>`;

const pausedBadge = ({ now }: PageRequest, pausedAt: Date | null): HtmlValue =>
  pausedAt &&
  html` <span class="badge paused">paused</span> <small>${relativeTime(pausedAt, now)}</small>`;

function holdBadges(
  request: PageRequest,
  { queue, pausedAt }: QueueSummary,
  throttles: TableOptions["throttles"],
): Markup {
  const held = throttles.filter((each) => each.queue === queue);
  const throttle = held.some(({ limitKey }) => limitKey === null) ? "throttled" : "keys throttled";
  return html`${pausedBadge(request, pausedAt)}\
${held.length > 0 && html` <a class="badge paused" href="${request.paths.to({ page: "limits" })}">${throttle}</a>`}`;
}

/** The queue and job name of a row. */
interface QueueRowScope {
  readonly queue: string;
  readonly name?: string;
  readonly isPaused: boolean;
}

const NONE_COUNTED = "None among the jobs counted";

function jobCountCells(
  { paths, now }: PageRequest,
  tally: JobTotals,
  scope: QueueRowScope,
): Markup {
  const { isPaused, ...filter } = scope;
  const { oldestDueAt, lost, retrying, workers } = tally;
  const countLink = (figure: "due" | "running" | "scheduled" | "blocked" | "failed"): Markup => {
    const count: Count = tally[figure];
    const href = paths.jobsUrl({ ...COUNTED_JOBS[figure], ...filter });
    if ((count.estimate ?? count.jobs) > 0)
      return html`<a href="${href}">${describeCount(count)}</a>`;
    return count.isAtLeast
      ? html`<a href="${href}" title="${NONE_COUNTED}" aria-label="${NONE_COUNTED}">–</a>`
      : DIMMED_ZERO;
  };
  return html`<td>${countLink("due")}</td>
<td>${oldestDueAt && formatDuration(Number(now) - Number(oldestDueAt))}</td>
<td class="wide">${countLink("running")}${lost > 0 && html` <small class="bad">+${lost} lost</small>`}</td>
<td class="wide">${countLink("scheduled")}${retrying > 0 && html` <small class="retrying">+${formatCount(retrying)} retrying</small>`}</td>
<td class="wide">${countLink("blocked")}</td>
<td>${countLink("failed")}</td>
<td class="wide">${tally.hasNoWorker ? html`<strong class="bad">none</strong>` : !isPaused && workers}</td>`;
}
