/** The activity page: throughput, wait time and run time per job name. */
import type { ActivityPeriod, ActivitySlice, JobActivity } from "../../admin/index.js";
import { allJobNames } from "../../define/earlier-names.js";
import {
  ACTIVITY_PERIODS,
  parseActivityPeriod,
  REPORT_DELAY_NOTICE,
} from "../../features/activity/admin.js";
import { readActivityReport } from "../../operator/lists/activity-report.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { getQueryParam, invalidParamError, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { capitalize, DIMMED_ZERO, formatCount } from "../ui/widgets.js";
import { activityTable } from "./activity-table.js";
import { activityCharts, totalsChart } from "./charts.js";
import { timeSliceLabel, zoneLabel } from "./throughput.js";

/** Compares all job names, or shows the charts and statistics of a single queue and name. */
export async function activityPage(request: PageRequest): Promise<Page> {
  const { query, paths } = request;
  const period = parsePeriod(query);
  const queue = getQueryParam(query, "queue");
  const name = getQueryParam(query, "name");
  const isSingleName = queue !== undefined && name !== undefined;
  const names = isSingleName ? allJobNames(request.appQueue.jobs, name) : undefined;
  const report = await readActivityReport(request, period, names);
  const all = report.activity;
  const job = all.find((each) => each.queue === queue && each.name === name);
  const title = isSingleName ? `${name} in ${queue}` : "Activity";
  const sort = getQueryParam(query, "sort");
  const statistics = isSingleName
    ? job && renderStatistics(job, period)
    : all[0] &&
      html`<div class="large">${totalsChart(all, period, `${paths.to({ page: "overview" })}#failed`)}</div>${activityTable(request, period, report)}`;
  return {
    status: 200,
    title,
    content: html`<h1 id="activity">${isSingleName ? html`${name} <small>${queue}</small>` : title}</h1>
${periodLinks(period, (each) => paths.activityUrl({ period: each, queue, name, sort }))}
${isSingleName && html`<p><a href="${paths.listUrl({ queue, name })}">View its jobs</a></p>`}
${statistics ?? noActivityMessage(period)}`,
  };
}

export const loadActivity = async (
  request: PageRequest,
  period: ActivityPeriod,
): Promise<readonly JobActivity[]> => (await readActivityReport(request, period, [])).activity;

function renderStatistics(job: JobActivity, period: ActivityPeriod): Markup {
  return html`<div class="large">${activityCharts(job, period)}</div>
<h2 id="numbers">Statistics</h2>
<table class="numbers" aria-labelledby="numbers">
<thead><tr><th scope="col">Time (${zoneLabel(period)})</th><th scope="col">Done</th><th scope="col">Failed</th><th scope="col">Retried</th>\
<th scope="col">Wait time</th><th scope="col" class="wide">p99</th><th scope="col">Run time</th><th scope="col" class="wide">p99</th></tr></thead>
<tbody>${job.slices.toReversed().map((slice) => statisticsRow(slice, period))}</tbody>
</table>`;
}

function statisticsRow(slice: ActivitySlice, period: ActivityPeriod): Markup {
  const { done, failed, retried, waitedMs, tookMs } = slice;
  return html`<tr>
<th scope="row">${timeSliceLabel(slice, period, period === "week")}</th>
${[done, failed, retried].map((count) => html`<td>${count === 0 ? DIMMED_ZERO : formatCount(count)}</td>`)}
${[waitedMs, tookMs].map((times) => html`<td>${times && formatPreciseDuration(times.median)}</td><td class="wide">${times && formatPreciseDuration(times.p99)}</td>`)}
</tr>`;
}

/**
 * Parses the `period` query parameter, which defaults to the last hour.
 *
 * @throws {QueueError} `INVALID_OPTION` if the period is unknown.
 */
export function parsePeriod(query: URLSearchParams): ActivityPeriod {
  const period = parseActivityPeriod(getQueryParam(query, "period")?.toLowerCase());
  if (period === undefined) throw invalidParamError(query, "period", ACTIVITY_PERIODS);
  return period;
}

export const noActivityMessage = (period: ActivityPeriod): Markup =>
  html`<p class="none">No jobs ran in the last ${period}. ${REPORT_DELAY_NOTICE}</p>`;

/** Links that switch the current view to another period. */
export const periodLinks = (
  current: ActivityPeriod,
  linkTo: (period: ActivityPeriod) => string,
): Markup =>
  html`<nav class="periods" aria-label="Period">${ACTIVITY_PERIODS.map(
    (period) =>
      html`<a href="${linkTo(period)}"${period === current && html` aria-current="true"`}>${capitalize(period)}</a>`,
  )}</nav>`;
