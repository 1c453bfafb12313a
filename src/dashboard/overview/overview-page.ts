/** The dashboard's home page: what is wrong, the totals, the chart, the queues and the errors. */
import { type Count, describeCount } from "../../admin/counts/count.js";
import { formatDuration, formatUtc } from "../../feature-admin/format.js";
import { COUNTED_JOBS, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { capitalize, formatCount } from "../ui/widgets.js";
import { noActivityMessage, periodLinks } from "./activity-page.js";
import { totalsChart } from "./charts.js";
import { failureTable } from "./failure-table.js";
import { queueTable } from "./queue-table.js";
import type { JobTotals, QueueSummary } from "./queue-totals.js";
import { MAX_FAILURES_COUNTED, type Overview } from "./read-overview.js";
import { retryTable } from "./retry-table.js";
import { readOrShareOverview } from "./shared-reading.js";
import { renderVerdict } from "./verdict.js";

const MAX_QUEUES_SHOWN = 12;

export async function overviewPage(request: PageRequest): Promise<Page> {
  const overview = await readOrShareOverview(request);
  const content = html`<h1 class="unseen" ${readingAge(request, overview)}>Overview</h1>
${renderOverview({ ...request, now: overview.startedAt }, overview)}`;
  return { status: 200, title: "Overview", content };
}

/** The script needs the age as well as the time, since the browser's clock may differ. */
const readingAge = ({ now }: PageRequest, { startedAt }: Overview): Markup =>
  html`data-read-at="${Number(startedAt)}" data-age-ms="${Math.max(0, Number(now) - Number(startedAt))}"`;

/** All queues, each with its job names. */
export async function queuesPage(request: PageRequest): Promise<Page> {
  const reading = await readOrShareOverview(request);
  const { startedAt: now, total } = reading;
  const content = html`<h1 id="queues" ${readingAge(request, reading)}>Queues</h1>
${queueTable({ ...request, now }, { ...reading, showsNames: true })}
${total.failed.isAtLeast && partialCountNotice(total.failed.jobs)}`;
  return { status: 200, title: "Queues", content };
}

function renderOverview(request: PageRequest, reading: Overview): Markup {
  const { total, failures, survey, period, activity, workerNote } = reading;
  const { paths } = request;
  const since = formatUtc(new Date(Number(request.now) - 3_600_000));
  const lastHour = paths.jobsUrl({ status: "failed", since, groups: "0" });
  const longest = reading.queues
    .toSorted((a, b) => b.due.jobs - a.due.jobs)
    .slice(0, MAX_QUEUES_SHOWN);
  const isStopped = ({ queue, pausedAt }: QueueSummary): boolean =>
    pausedAt !== null || reading.throttles.some((each) => each.queue === queue);
  const queues = reading.queues.filter((each) => longest.includes(each) || isStopped(each));
  const allQueues = html`<p class="none">These queues have the most due jobs, or are paused or throttled.
<a href="${paths.to({ page: "all-queues" })}">All ${formatCount(reading.queues.length)} queues</a></p>`;
  const chart = html`<div class="large trend">${periodLinks(period, (each) => `${paths.to({ page: "overview" })}?period=${each}`)}
${activity.length === 0 ? noActivityMessage(period) : totalsChart(activity, period, "#failed")}</div>`;
  return html`${renderVerdict({ ...request, now: reading.now }, reading.incidents)}
${renderTotals(request, total, { mayRetryMore: survey.isAtLeast, hasUnregistered: workerNote !== undefined })}
${reading.hasActivity && chart}
<h2 id="queues" class="unseen">Queues</h2>
${queueTable(request, { ...reading, queues, showsNames: false })}
${queues.length < reading.queues.length && allQueues}
${total.failed.isAtLeast && partialCountNotice(total.failed.jobs)}
<div class="section-head"><h2 id="failed">Failed</h2> ${failures.groups.length > 0 && html`<a href="${lastHour}">Last hour</a>`}</div>
${failures.groups.length === 0 ? html`<p class="none">No failed jobs.</p>` : failureTable(request, failures, "failed")}
<h2 id="retrying">Retrying</h2>
${retryTable(request, survey)}`;
}

/** Tells the user that only the latest failed jobs were counted, with a link to count more. */
const partialCountNotice = (counted: number): Markup =>
  html`<p class="none">Only the latest ${formatCount(counted)} failed jobs were counted.
${counted < MAX_FAILURES_COUNTED && html`<a href="?failed=all">Count more</a>`}</p>`;

function renderTotals(
  { now, paths }: PageRequest,
  total: JobTotals,
  { mayRetryMore, hasUnregistered }: Readonly<Record<"mayRetryMore" | "hasUnregistered", boolean>>,
): Markup {
  const { oldestDueAt, lost } = total;
  const renderTile = (name: string, value: string, href: string, note?: string | false): Markup =>
    html`<div><dt>${name}</dt><dd><a href="${href}">${value}</a>${note && html` <small>${note}</small>`}</dd></div>`;
  const renderCount = (
    figure: keyof typeof COUNTED_JOBS,
    count: Count,
    note?: string | false,
  ): Markup =>
    renderTile(
      capitalize(figure),
      describeCount(count),
      paths.jobsUrl(COUNTED_JOBS[figure]),
      note || (count.jobs === 0 && count.isAtLeast && "of those counted"),
    );
  return html`<dl class="figures">
${renderCount("due", total.due, oldestDueAt !== null && `oldest ${formatDuration(Number(now) - Number(oldestDueAt))}`)}
${renderCount("running", total.running, lost > 0 && `${lost} lost`)}
${renderCount("scheduled", total.scheduled)}
${renderCount("retrying", { jobs: total.retrying, isAtLeast: mayRetryMore })}
${renderCount("blocked", total.blocked)}
${renderCount("failed", total.failed)}
${renderTile("Workers", hasUnregistered ? "Active" : formatCount(total.workers), paths.to({ page: "workers" }), hasUnregistered && "not registered")}
</dl>`;
}
