/** The sortable table of job names, which compares each with its own earlier days. */
import type { Activity, ActivityPeriod } from "../../admin/index.js";
import type { ActivityReport } from "../../operator/lists/activity-report.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { getQueryParam, invalidParamError, type PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { DIMMED_ZERO, formatCount } from "../ui/widgets.js";

const MAX_NAMES_SHOWN = 200;
/** A comparison needs this many samples on each side. */
const MIN_SAMPLES = 20;
/** A smaller factor may be only a step or two between the buckets of a histogram. */
const MIN_FACTOR = 1.5;
const MIN_CHANGE_MS = 10;

/** The value by which a cell sorts, and its content. Undefined if there is too little data. */
type Cell = readonly [value: number, content: HtmlValue] | undefined;
type Column = readonly [heading: Markup, cell: (now: Activity, before?: Activity) => Cell];

const countAttempts = ({ done, failed, retried }: Activity): number => done + failed + retried;
const errorShare = (activity: Activity): number =>
  1 - activity.done / (countAttempts(activity) || 1);
const countCell = (count: number): Cell => [count, count === 0 ? DIMMED_ZERO : formatCount(count)];
const formatShare = (share: number): string =>
  share > 0 && share < 0.001 ? "<0.1%" : `${Number((100 * share).toFixed(1))}%`;

const SIMILAR: Cell = [0, html`<span class="zero">similar</span>`];
const changeCell = (change: number, text: string, before: string): Cell => [
  change,
  html`<b class="${change > 0 ? "bad" : "done"}">${text}</b> <small>was ${before}</small>`,
];

function compareErrors(now: Activity, before?: Activity): Cell {
  const samples = Math.min(countAttempts(now), before ? countAttempts(before) : 0);
  if (before === undefined || samples < MIN_SAMPLES) return undefined;
  const [is, was] = [errorShare(now), errorShare(before)];
  const [low, high] = [Math.min(is, was), Math.max(is, was)];
  // A count of errors varies by about its square root, by chance alone.
  const isChance = (high - low) * samples <= 2 * Math.sqrt(high * samples);
  // A rise from 70% to 100% matters, although its factor is small.
  if (isChance || (high < MIN_FACTOR * low && high - low < 0.1)) return SIMILAR;
  return changeCell(is - was, is > was ? "more" : "fewer", formatShare(was));
}

function compareTimes(metric: "waitedMs" | "tookMs", now: Activity, before?: Activity): Cell {
  const [is, was] = [now, before].map(
    (each) => each && each.done + each.failed >= MIN_SAMPLES && each[metric]?.median,
  );
  if (!is || !was) return undefined;
  const factor = Math.max(is / was, was / is);
  if (factor < MIN_FACTOR || Math.abs(is - was) < MIN_CHANGE_MS) return SIMILAR;
  const times = factor < 10 ? factor.toFixed(1) : formatCount(Math.round(factor));
  const text = `${times}× ${is > was ? "longer" : "shorter"}`;
  return changeCell(Math.log(is / was), text, formatPreciseDuration(was));
}

const timeCell = (ms?: number): Cell => (ms ? [ms, formatPreciseDuration(ms)] : undefined);
const changeOf = (what: string): Markup => html`Change<span class="unseen"> in ${what}</span>`;

/** The columns after the name, by their value of the `sort` parameter. */
const COLUMNS: Readonly<Record<string, Column>> = {
  attempts: [html`Attempts`, (now) => countCell(countAttempts(now))],
  failed: [html`Failed`, (now) => countCell(now.failed)],
  errors: [html`Errors`, (now) => [errorShare(now), formatShare(errorShare(now))]],
  "errors-change": [changeOf("errors"), compareErrors],
  wait: [html`Wait time`, (now) => timeCell(now.waitedMs?.median)],
  "wait-change": [changeOf("wait time"), (now, before) => compareTimes("waitedMs", now, before)],
  run: [html`Run time`, (now) => timeCell(now.tookMs?.median)],
  "run-change": [changeOf("run time"), (now, before) => compareTimes("tookMs", now, before)],
};
const SORT_KEYS = ["name", ...Object.keys(COLUMNS)];

/** @throws {QueueError} `INVALID_OPTION` if the `sort` parameter is unknown. */
export function activityTable(
  { paths, query }: PageRequest,
  period: ActivityPeriod,
  { activity, earlier }: ActivityReport,
): Markup {
  const sort = getQueryParam(query, "sort") ?? "attempts";
  if (!SORT_KEYS.includes(sort)) throw invalidParamError(query, "sort", SORT_KEYS);
  const rows = activity.map((job) => {
    const before = earlier.find(({ queue, name }) => queue === job.queue && name === job.name);
    const cells = Object.values(COLUMNS).map(([, cell]) => cell(job, before));
    return { ...job, cells, rank: cells[SORT_KEYS.indexOf(sort) - 1]?.[0] ?? -Number.MAX_VALUE };
  });
  rows.sort((a, b) => (sort === "name" ? a.name.localeCompare(b.name, "en") : b.rank - a.rank));
  const heading = (key: string): Markup =>
    html`<th scope="col"${key === sort && html` aria-sort="${key === "name" ? "ascending" : "descending"}"`}>\
<a href="${paths.activityUrl({ period, sort: key })}">${COLUMNS[key]?.[0] ?? "Job"}</a></th>`;
  const comparison =
    period === "week"
      ? "Nothing older is kept, so choose Hour or Day to see changes."
      : `Changes compare the last ${period} with the whole days (UTC) before it, up to six. A dash means fewer than ${MIN_SAMPLES} runs on either side.`;
  return html`<table class="activity" aria-labelledby="activity">
<thead><tr>${SORT_KEYS.map(heading)}</tr></thead>
<tbody>${rows.slice(0, MAX_NAMES_SHOWN).map(
    ({ queue, name, cells }) => html`<tr>
<th scope="row"><a href="${paths.activityUrl({ period, queue, name })}">${name}</a> <small>${queue}</small></th>
${cells.map((cell) => html`<td>${cell?.[1] ?? html`<span class="zero">–</span>`}</td>`)}
</tr>`,
  )}</tbody>
</table>
<p class="none">${rows.length > MAX_NAMES_SHOWN && `And ${formatCount(rows.length - MAX_NAMES_SHOWN)} more. `}Errors are the attempts that failed or were retried. Times are medians.
${comparison}</p>`;
}
