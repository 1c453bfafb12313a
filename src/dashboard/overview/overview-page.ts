/** The dashboard's home page: totals, stuck work, errors, queues, activity and workers. */
import type { StuckWorkIssue } from "../../admin/report/stuck-work.js";
import { type Count, describeCount } from "../../admin-shared/count.js";
import { formatCommand, formatDuration } from "../../admin-shared/format.js";
import { COUNTED_JOBS, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, capitalize, formatCount, renderTextSegment } from "../ui/widgets.js";
import { noActivityMessage, periodLinks } from "./activity-page.js";
import { totalsChart } from "./charts.js";
import { failureTable } from "./failure-table.js";
import { queueTable } from "./queue-table.js";
import type { JobTotals } from "./queue-totals.js";
import { MAX_FAILURES_COUNTED, type Overview } from "./read-overview.js";
import { retryTable } from "./retry-table.js";
import { readOrShareOverview } from "./shared-reading.js";

const MAX_ISSUES_OF_A_KIND = 2;
const MAX_ISSUES_FOLDED = 12;

export async function overviewPage(request: PageRequest): Promise<Page> {
  const overview = await readOrShareOverview(request);
  return renderOverview({ ...request, now: overview.now }, overview);
}

export async function queuesPage(request: PageRequest): Promise<Page> {
  const { queues, now } = await readOrShareOverview(request);
  const content = html`<h1 id="queues">Queues</h1>${queueTable({ ...request, now }, queues)}`;
  return { status: 200, title: "Queues", content };
}

function renderOverview(request: PageRequest, reading: Overview): Page {
  const { total, queues, failures, survey, period, activity, workerNote } = reading;
  const largestFirst = failures.groups.toSorted((a, b) => b.jobs - a.jobs);
  const overview = request.paths.to({ page: "overview" });
  return {
    status: 200,
    title: "Overview",
    content: html`<h1 class="unseen" data-read-at="${Number(reading.now)}">Overview</h1>
${renderTotals(request, total, { mayRetryMore: survey.isAtLeast, hasUnregistered: workerNote !== undefined })}
<div class="large trend">${periodLinks(period, (each) => `${overview}?period=${each}`)}
${activity.length === 0 ? noActivityMessage(period) : totalsChart(activity, period)}</div>
${stuckWorkList(request, reading.stuckWork)}
<h2 id="failed">Failed</h2>
${failures.groups.length === 0 ? html`<p class="none">No failed jobs.</p>` : failureTable(request, { ...failures, groups: largestFirst }, "failed")}
<h2 id="retrying">Retrying</h2>
${retryTable(request, survey)}
<h2 id="queues">Queues</h2>
${queueTable(request, queues)}
${total.failed.isAtLeast && partialCountNotice(request, total.failed.jobs)}`,
  };
}

/** Tells the user that only the latest failed jobs were counted, with a link to count more. */
const partialCountNotice = ({ paths }: PageRequest, counted: number): Markup =>
  html`<p class="none">Only the latest ${formatCount(counted)} failed jobs were counted.
${counted < MAX_FAILURES_COUNTED && html`<a href="${paths.to({ page: "overview" })}?failed=all">Count more</a>`}</p>`;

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

/** Lists stuck work with causes and remedies. Repeats are folded, to keep the errors in view. */
function stuckWorkList(request: PageRequest, all: readonly StuckWorkIssue[]): Markup {
  if (all.length === 0)
    return html`<h2 id="stuck" class="unseen">Stuck</h2><p class="fine">Nothing is stuck.</p>`;
  const repeats = all.filter((issue) => {
    const alike = all.filter(({ check, level }) => check === issue.check && level === issue.level);
    return alike.indexOf(issue) >= MAX_ISSUES_OF_A_KIND;
  });
  const omitted = repeats.length - MAX_ISSUES_FOLDED;
  const list = (issues: readonly StuckWorkIssue[]): Markup =>
    html`<ul class="stuck" aria-labelledby="stuck">${issues.map((each) => stuckWorkItem(request, each))}</ul>`;
  const fold = html`<details id="more-stuck"><summary>${repeats.length} more like these</summary>${list(repeats.slice(0, MAX_ISSUES_FOLDED))}
${omitted > 0 && html`<p class="none">And ${omitted} more: <code>${formatCommand("doctor", request.tables)}</code> lists them.</p>`}</details>`;
  return html`<h2 id="stuck">Stuck</h2>${list(all.filter((issue) => !repeats.includes(issue)))}${repeats.length > 0 && fold}`;
}

function stuckWorkItem(request: PageRequest, issue: StuckWorkIssue): Markup {
  const { mayAct } = request;
  const { level, description, remedy, suggestion } = issue;
  const whyText = description.map((segment) => renderTextSegment(request, segment));
  const remedyText = remedy.map((segment) => renderTextSegment(request, segment));
  return html`<li${level !== "hint" && html` class="bad"`}><div><p>${whyText}</p>
${(suggestion === undefined || mayAct) && html`<small>${remedyText}</small>`}</div>
${mayAct && suggestion && suggestedFixForm(suggestion)}</li>`;
}

function suggestedFixForm(suggestion: NonNullable<StuckWorkIssue["suggestion"]>): Markup {
  const { field, value, actions } = suggestion;
  const buttons = actions.map(
    ([action, text, label], index) => html`${index > 0 && " "}${button(action, text, label)}`,
  );
  const retryOnly =
    actions.some(([action]) => action === "run-now") &&
    html`<input type="hidden" name="retryOnly" value="1">`;
  return html`<form method="post"><input type="hidden" name="${field}" value="${value}">${retryOnly}${buttons}</form>`;
}
