import { ACTIVITY_PERIODS, periodNamed, REPORT_DELAY } from "../admin/activity.js";
import type { Activity, ActivityPeriod, JobActivity, TypicalTimes } from "../admin/index.js";
import { preciseText } from "../admin/time-texts.js";
import { ranChart, type Times, timesChart } from "./chart.js";
import { html, type Markup } from "./html.js";
import { capital } from "./layout.js";
import type { PageRequest } from "./page-request.js";
import { quantity } from "./queue-table.js";
import { filterOf, notOneOf } from "./selection.js";

/**
 * Reads a period from an address. Without one it is the last hour.
 *
 * @throws {QueueError} `INVALID_OPTION` when it is unknown.
 */
export function periodOf(query: URLSearchParams): ActivityPeriod {
  const period = periodNamed(filterOf(query, "period")?.toLowerCase());
  if (period === undefined) throw notOneOf(query, "period", ACTIVITY_PERIODS);
  return period;
}

/** What stands in place of the charts if there is nothing to show. */
export const nothingRan = (period: ActivityPeriod): Markup =>
  html`<p class="none">Nothing ran in the last ${period}. ${REPORT_DELAY}</p>`;

/** Links to the same for another period. */
export const periodLinks = (
  present: ActivityPeriod,
  linkTo: (period: ActivityPeriod) => string,
): Markup =>
  html`<nav class="periods" aria-label="Period">${ACTIVITY_PERIODS.map(
    (period) =>
      html`<a href="${linkTo(period)}"${period === present && html` aria-current="true"`}>${capital(period)}</a>`,
  )}</nav>`;

export const waited: Times = ({ waitedMs }) => waitedMs;
export const took: Times = ({ tookMs }) => tookMs;

/** A row for each job name, with charts of what ran, how long it waited and how long it took. */
export function activityList(
  request: PageRequest,
  ran: readonly JobActivity[],
  { period, most }: { readonly period: ActivityPeriod; readonly most: number },
): Markup {
  if (ran.length === 0) return nothingRan(period);
  const shown = ran.slice(0, most);
  const left = ran.length - shown.length;
  return html`<ul class="activity" aria-labelledby="activity">${shown.map((job) => row(request, job, period))}</ul>
${left > 0 && html`<p class="none"><a href="${request.paths.toActivity({ period })}">And ${quantity(left)} more</a>, which ran less.</p>`}
${KEY}`;
}

/** How to read the charts. */
export const KEY: Markup = html`<p class="key">Bars above the line are jobs that were done. Below it are those that failed, and narrower the attempts that were tried again. Of the times, the wide bars are what 99 of 100 jobs did not exceed, and the narrow ones the median.</p>`;

function row(
  { paths }: PageRequest,
  { queue, name, slices, ...sum }: JobActivity,
  period: ActivityPeriod,
): Markup {
  return html`<li>
<h3><a href="${paths.toActivity({ period, queue, name })}">${name}</a> <small>${queue}</small></h3>
<div>${ranChart(slices)}${countsText(sum)}</div>
<div>${timesChart(slices, waited)}${timesText("waited", waited(sum))}</div>
<div>${timesChart(slices, took)}${timesText("took", took(sum))}</div>
</li>`;
}

/** "1,204 done 3 retried 1 failed": what did not happen is left out, except that nothing was done. */
export const countsText = ({ done, failed, retried }: Activity): Markup =>
  html`<p><b>${quantity(done)}</b> done${failed > 0 && html` <span class="failed"><b>${quantity(failed)}</b> failed</span>`}${retried > 0 && html` <span class="retried"><b>${quantity(retried)}</b> retried</span>`}</p>`;

/** "waited 20 ms, 99 % up to 1.2 s". */
export const timesText = (what: string, times: TypicalTimes | null): Markup =>
  times === null
    ? html`<p>${what} <span class="zero">unknown</span></p>`
    : html`<p>${what} <b>${preciseText(times.median)}</b> <small>99th ${preciseText(times.p99)}</small></p>`;
