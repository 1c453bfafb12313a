/**
 * The page of what ran, with its charts.
 *
 * Charts are drawn on the server, as SVG. Positions say what colours say: done jobs stand above a baseline, and attempts
 * that errored below it. The security policy allows no `style` attribute, so lengths are coordinates. Names of attributes
 * are in lower case; the browser corrects them.
 */
import type {
  Activity,
  ActivityPeriod,
  ActivitySlice,
  JobActivity,
  TypicalTimes,
} from "../admin/index.js";
import { ACTIVITY_PERIODS, periodNamed, REPORT_DELAY } from "../admin/report/features.js";
import { preciseText } from "../admin/report/texts.js";
import { html, type Markup, type Part } from "./html.js";
import { filterOf, notOneOf, type Page, type PageRequest } from "./request.js";
import { capital, quantity, ZERO } from "./widgets.js";

const MOST_SHOWN = 200;

/** What ran of every job name, or of one in a queue: then with large charts, and in numbers. */
export async function activityPage(request: PageRequest): Promise<Page> {
  const { query, paths } = request;
  const period = periodOf(query);
  const queue = filterOf(query, "queue");
  const name = filterOf(query, "name");
  const all = await request.admin.activity(request.db, { period });
  const isOne = queue !== undefined && name !== undefined;
  const job = all.find((each) => each.queue === queue && each.name === name);
  const title = isOne ? `${name} in ${queue}` : "Activity";
  return {
    status: 200,
    title,
    content: html`<h1 id="activity">${isOne ? html`${name} <small>${queue}</small>` : title}</h1>
${periodLinks(period, (each) => paths.toActivity({ period: each, queue, name }))}
${
  isOne
    ? job === undefined
      ? nothingRan(period)
      : figuresOf(job, period)
    : activityList(request, all, { period, most: MOST_SHOWN })
}`,
  };
}

function figuresOf({ slices, ...sum }: JobActivity, period: ActivityPeriod): Markup {
  const [first, last] = [slices.at(0), slices.at(-1)];
  const axis = html`<p class="axis"><span>${first && axisLabel(first, period)}</span><span>${last && axisLabel(last, period)}</span></p>`;
  return html`<div class="large">
<section>${countsText(sum)}${ranChart(slices)}${axis}</section>
<section>${timesText("waited", waited(sum))}${timesChart(slices, waited)}${axis}</section>
<section>${timesText("took", took(sum))}${timesChart(slices, took)}${axis}</section>
</div>
${LEGEND}
<h2 id="numbers">In numbers</h2>
<table class="numbers" aria-labelledby="numbers">
<thead><tr><th scope="col">From, UTC</th><th scope="col">Done</th><th scope="col">Failed</th><th scope="col">Retried</th><th scope="col">Waited</th><th scope="col" class="wide">99th</th><th scope="col">Took</th><th scope="col" class="wide">99th</th></tr></thead>
<tbody>${slices.toReversed().map((slice) => numbers(slice, period))}</tbody>
</table>`;
}

/** When a slice begins: "14:05", or "Mon 21 Dec" for a day. */
function labelOf({ at }: ActivitySlice, period: ActivityPeriod): string {
  if (period !== "week") return at.toISOString().slice(11, 16);
  return at.toLocaleDateString("en-GB", {
    weekday: "short",
    day: "numeric",
    month: "short",
    timeZone: "UTC",
  });
}

/** With the day, or an axis of 24 hours would seem to run backwards, from 06:00 to 05:00. */
const axisLabel = (slice: ActivitySlice, period: ActivityPeriod): string =>
  period === "day"
    ? `${labelOf(slice, "week")}, ${labelOf(slice, period)}`
    : labelOf(slice, period);

function numbers(slice: ActivitySlice, period: ActivityPeriod): Markup {
  const { done, failed, retried } = slice;
  const time = (times: Times, which: "median" | "p99"): string => {
    const found = times(slice);
    return found === null ? "" : preciseText(found[which]);
  };
  return html`<tr>
<th scope="row">${labelOf(slice, period)}</th>
${[done, failed, retried].map((count) => html`<td>${count === 0 ? ZERO : quantity(count)}</td>`)}
<td>${time(waited, "median")}</td><td class="wide">${time(waited, "p99")}</td>
<td>${time(took, "median")}</td><td class="wide">${time(took, "p99")}</td>
</tr>`;
}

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
const nothingRan = (period: ActivityPeriod): Markup =>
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

const waited: Times = ({ waitedMs }) => waitedMs;
const took: Times = ({ tookMs }) => tookMs;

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
${LEGEND}`;
}

/** How to read the charts. */
const LEGEND: Markup = html`<p class="key">Bars above the line are jobs that were done. Below it are those that failed, and narrower the attempts that were tried again. Of the times, the wide bars are what 99 of 100 jobs did not exceed, and the narrow ones the median.</p>`;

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
const countsText = ({ done, failed, retried }: Activity): Markup =>
  html`<p><b>${quantity(done)}</b> done${failed > 0 && html` <span class="failed"><b>${quantity(failed)}</b> failed</span>`}${retried > 0 && html` <span class="retried"><b>${quantity(retried)}</b> retried</span>`}</p>`;

/** "waited 20 ms, 99 % up to 1.2 s". */
const timesText = (what: string, times: TypicalTimes | null): Markup =>
  times === null
    ? html`<p>${what} <span class="zero">unknown</span></p>`
    : html`<p>${what} <b>${preciseText(times.median)}</b> <small>99th ${preciseText(times.p99)}</small></p>`;

/** The width of a slice and of its bar. The browser stretches a picture to the room that it has. */
const SLICE = 10;
const BAR = 8;
const HEIGHT = 48;
/** Where the baseline is between what was done and what errored. */
const BASELINE = 32;
/** A bar that stands for anything at all is at least so high. */
const LEAST = 2;

interface Bar {
  readonly top: number;
  readonly height: number;
}

/** A picture beside the same in words is hidden from screen readers, so it has no text of its own. */
const picture = (slices: number, parts: readonly Part[]): Markup =>
  html`<svg class="chart" viewbox="0 0 ${slices * SLICE} ${HEIGHT}" preserveaspectratio="none" aria-hidden="true">${parts}</svg>`;

const round = (length: number): number => Math.round(length * 10) / 10;

/** All bars of one kind are one path, which keeps the page small. */
function bars(kind: string, all: readonly Bar[], width = BAR): Markup | false {
  const path = all.map(({ top, height }, nth) =>
    height === 0
      ? ""
      : `M${nth * SLICE + (SLICE - width) / 2} ${round(top)}h${width}v${round(height)}h-${width}z`,
  );
  return (
    path.some((part) => part !== "") && html`<path class="${kind}" d="${path.join("")}"></path>`
  );
}

const baseline = (slices: number, top: number): Markup =>
  html`<path class="line" d="M0 ${round(top)}h${slices * SLICE}"></path>`;

/**
 * Draws how many jobs were done in each slice. Below the baseline are those that failed, and narrower
 * the attempts that errored and were tried again. All have one scale.
 */
function ranChart(slices: readonly ActivitySlice[]): Markup {
  const mostDone = Math.max(1, ...slices.map(({ done }) => done));
  const mostErrored = Math.max(1, ...slices.map(({ failed, retried }) => failed + retried));
  const scale = Math.min((BASELINE - 1) / mostDone, (HEIGHT - BASELINE - 2 * LEAST) / mostErrored);
  const heightOf = (count: number): number => (count === 0 ? 0 : Math.max(LEAST, count * scale));
  const up = ({ done }: ActivitySlice): Bar => ({
    top: BASELINE - heightOf(done),
    height: heightOf(done),
  });
  const below = ({ failed }: ActivitySlice): Bar => ({
    top: BASELINE + 1,
    height: heightOf(failed),
  });
  const further = ({ failed, retried }: ActivitySlice): Bar => ({
    top: BASELINE + 1 + heightOf(failed),
    height: heightOf(retried),
  });
  return picture(slices.length, [
    bars("done", slices.map(up)),
    baseline(slices.length, BASELINE),
    bars("failed", slices.map(below)),
    bars("retried", slices.map(further), BAR / 2),
  ]);
}

/** What `timesChart` shows: how long jobs waited, or how long they took. */
type Times = (activity: Pick<ActivitySlice, "waitedMs" | "tookMs">) => TypicalTimes | null;

/**
 * Draws how long 99 of 100 jobs waited or took at most in each slice, and inside of that, darker and
 * narrower, the median. The longest time is as high as the picture.
 */
function timesChart(slices: readonly ActivitySlice[], times: Times): Markup {
  const longestMs = Math.max(1, ...slices.map((slice) => times(slice)?.p99 ?? 0));
  const barsOf = (which: keyof TypicalTimes): readonly Bar[] =>
    slices.map((slice) => {
      const ms = times(slice)?.[which] ?? 0;
      const height = ms === 0 ? 0 : Math.max(LEAST, ((HEIGHT - 1) * ms) / longestMs);
      return { top: HEIGHT - height, height };
    });
  return picture(slices.length, [
    bars("longest", barsOf("p99")),
    bars("median", barsOf("median"), BAR / 2),
  ]);
}
