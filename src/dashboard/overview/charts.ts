/**
 * Activity charts. Each has a scale and a caption with totals that doubles as the legend.
 *
 * Bars are SVG, stretched to the available width. Labels are HTML, so they are not stretched. The
 * Content Security Policy forbids `style` attributes, so sizes are SVG coordinates. Attribute names
 * are lower case; the HTML parser restores their case.
 */
import type { ActivityPeriod, JobActivity } from "../../admin/index.js";
import { MILLISECOND, TIME_UNITS } from "../../base/time-units.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { formatCount } from "../ui/widgets.js";
import {
  describeSurge,
  sumActivity,
  sumOf,
  type Throughput,
  timeSliceLabel,
  zoneLabel,
} from "./throughput.js";

/** The three charts for a job name: throughput, wait time and run time. */
export const activityCharts = (job: JobActivity, period: ActivityPeriod): readonly Markup[] => [
  renderChart(job.slices, period, throughputChart(job.slices, period)),
  durationChart(job, period, "Wait time", "waitedMs"),
  durationChart(job, period, "Run time", "tookMs"),
];

/** The throughput of all jobs. Failures get their own scale, or one tenant's would not show. */
export function totalsChart(
  activity: readonly JobActivity[],
  period: ActivityPeriod,
  errorsUrl: string,
): Markup {
  const slices = sumActivity(activity);
  const chart = throughputChart(slices, period, false);
  const surge = period === "hour" && describeSurge(slices);
  const step = Math.floor(slices.length / 6);
  return renderChart(slices, period, {
    ...chart,
    totals: [
      chart.totals,
      surge && html`<strong><a class="bad surge" href="${errorsUrl}">${surge}</a></strong>`,
    ],
    title: html`All jobs per ${BAR_UNIT_BY_PERIOD[period]} (${zoneLabel(period)})`,
    ticks: slices.map(
      (slice, index) => (slices.length - 1 - index) % step === 0 && timeSliceLabel(slice, period),
    ),
  });
}

const BAR_UNIT_BY_PERIOD = { hour: "minute", day: "hour", week: "day" } as const;

/** Each minute, hour or day gets a column of this width, in SVG units. Its bar is narrower. */
const COLUMN_WIDTH = 10;
const BAR_WIDTH = 8;
const CHART_HEIGHT = 48;
/** The y coordinate that separates done jobs (above) from failures and retries (below). */
const THROUGHPUT_BASELINE_Y = 32;
/** Keeps the bar of a small nonzero value visible. */
const MIN_BAR_HEIGHT = 1.5;

interface Bar {
  readonly top: number;
  readonly height: number;
}

interface Chart {
  readonly title: HtmlValue;
  /** The unit of a bar, such as "per minute", if the scale labels do not include it. */
  readonly unit?: string;
  readonly totals: HtmlValue;
  /** Y-axis labels, evenly spaced from top to bottom. Each gets a grid line. */
  readonly scale: readonly string[];
  readonly bars: HtmlValue;
  /** The values of each time slice, in words. */
  readonly tooltips: readonly string[];
  /** An x-axis label for each bar. By default, only the two ends have one. */
  readonly ticks?: readonly HtmlValue[];
}

/**
 * Renders a chart with its caption and axes. The plot is hidden from screen readers, whose users
 * find the same data in a table on the job name's activity page.
 */
function renderChart(
  slices: readonly Throughput[],
  period: ActivityPeriod,
  { title, unit, totals, scale, bars, tooltips, ticks }: Chart,
): Markup {
  const width = slices.length * COLUMN_WIDTH;
  const gaps = scale.length - 1;
  const lines = scale.map((_, index) => `M0 ${(index * CHART_HEIGHT) / gaps}h${width}`);
  // Without weekdays, "06:00" (yesterday) followed by "05:00" (today) would look out of order.
  const times = slices.map((slice) => timeSliceLabel(slice, period, period !== "hour"));
  const labels = ticks ?? [times[0], unit, html`${times.at(-1)} ${zoneLabel(period)}`];
  const columns = tooltips.map(
    (text, index) =>
      html`<rect x="${index * COLUMN_WIDTH}" width="${COLUMN_WIDTH}" height="${CHART_HEIGHT}"><title>${times[index]}: ${text}</title></rect>`,
  );
  return html`<figure><figcaption><span class="title">${title}</span> ${totals}</figcaption>
<div class="plot" aria-hidden="true"><div class="scale">${scale.map((label) => html`<span>${label}</span>`)}</div>
<svg class="chart" viewbox="0 0 ${width} ${CHART_HEIGHT}" preserveaspectratio="none"><path class="rule" d="${lines.join("")}"></path>${bars}${columns}</svg>
<div class="ends${ticks && " each"}">${labels.map((label) => html`<span>${label}</span>`)}</div></div></figure>`;
}

const round = (length: number): number => Math.round(length * 10) / 10;

/** Draws all bars of a series as a single SVG path, which keeps the page small. */
function renderBars(kind: string, bars: readonly Bar[], width = BAR_WIDTH): Markup | false {
  const shapes = bars.map(({ top, height }, index) =>
    height === 0
      ? ""
      : `M${index * COLUMN_WIDTH + (COLUMN_WIDTH - width) / 2} ${round(top)}h${width}v${round(height)}h-${width}z`,
  );
  const path = shapes.join("");
  return path !== "" && html`<path class="${kind}" d="${path}"></path>`;
}

const barHeight = (value: number, perUnit: number): number =>
  value === 0 ? 0 : Math.max(MIN_BAR_HEIGHT, value * perUnit);

/** Rounds up to a round integer for an axis label, such as 15, 20 or 300. At least 1. */
function roundUpForAxis(value: number): number {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, value)));
  const steps = [1, 1.5, 2, 3, 4, 5, 6, 8].map((step) => step * power);
  return steps.find((step) => step >= value && Number.isInteger(step)) ?? 10 * power;
}

const KINDS = ["done", "failed", "retried"] as const;
const compactNumberFormat = new Intl.NumberFormat("en", { notation: "compact" });

/**
 * Draws done jobs above the baseline, and failed jobs and (narrower) retries below it, so the chart
 * is readable without colour.
 */
function throughputChart(
  slices: readonly Throughput[],
  period: ActivityPeriod,
  sharesScale = true,
): Chart {
  const up = Math.max(...slices.map(({ done }) => done / 2));
  const down = Math.max(...slices.map(({ failed, retried }) => failed + retried));
  const half = roundUpForAxis(Math.max(up, down));
  const depth = sharesScale ? half : roundUpForAxis(down);
  const toHeight = (count: number, unit = depth): number =>
    barHeight(count, THROUGHPUT_BASELINE_Y / 2 / unit);
  const toBar = (count: number, top: number): Bar => ({ top, height: toHeight(count) });
  const below = THROUGHPUT_BASELINE_Y + 0.5;
  const doneBars = slices
    .map(({ done }) => toHeight(done, half))
    .map((height) => ({ top: THROUGHPUT_BASELINE_Y - height, height }));
  const failedBars = slices.map(({ failed }) => toBar(failed, below));
  const retriedBars = slices.map(({ failed, retried }) => toBar(retried, below + toHeight(failed)));
  return {
    title: "Jobs",
    unit: `per ${BAR_UNIT_BY_PERIOD[period]}`,
    totals: KINDS.map(
      (kind) =>
        (kind === "done" || sumOf(slices, kind) > 0) &&
        html`<span class="mark ${kind}"><b>${formatCount(sumOf(slices, kind))}</b> ${kind}</span> `,
    ),
    tooltips: slices.map((slice) =>
      KINDS.map((kind) => `${formatCount(slice[kind])} ${kind}`).join(", "),
    ),
    scale: [2 * half, half, 0, depth].map((count) => compactNumberFormat.format(count)),
    bars: [
      renderBars("done", doneBars),
      renderBars("failed", failedBars),
      renderBars("retried", retriedBars, BAR_WIDTH / 2),
    ],
  };
}

/** Draws the p99 wait or run time of each time slice, with the median as a narrower inner bar. */
function durationChart(
  job: JobActivity,
  period: ActivityPeriod,
  title: string,
  metric: "waitedMs" | "tookMs",
): Markup {
  const { slices, [metric]: times } = job;
  const halfMs = Math.max(...slices.map((slice) => slice[metric]?.p99 ?? 0)) / 2;
  const { label: unit, ms: unitMs } = TIME_UNITS.find(({ ms }) => halfMs > 0.8 * ms) ?? MILLISECOND;
  const half = unit === "ms" ? roundUpForAxis(halfMs) : roundUpForAxis((10 * halfMs) / unitMs) / 10;
  const heightPerMs = CHART_HEIGHT / 2 / (half * unitMs);
  const bars = (percentile: "median" | "p99"): readonly Bar[] =>
    slices.map((slice) => {
      const height = barHeight(slice[metric]?.[percentile] ?? 0, heightPerMs);
      return { top: CHART_HEIGHT - height, height };
    });
  return renderChart(slices, period, {
    title,
    totals:
      times === null
        ? html`<span class="zero">unknown</span>`
        : html`<span class="mark median"><b>${formatPreciseDuration(times.median)}</b> median</span>
<span class="mark longest"><b>${formatPreciseDuration(times.p99)}</b> p99</span>`,
    tooltips: slices.map(({ [metric]: each }) =>
      each
        ? `${formatPreciseDuration(each.median)} median, ${formatPreciseDuration(each.p99)} p99`
        : "not timed",
    ),
    scale: [`${2 * half} ${unit}`, `${half} ${unit}`, "0"],
    bars: [renderBars("longest", bars("p99")), renderBars("median", bars("median"), BAR_WIDTH / 2)],
  });
}
