/** Draws a job's timeline: steps, retries, waits and child jobs as bars on one axis (ADR 0060). */
import type {
  ChildDetails,
  StepDetails,
  StoredJobDetails,
  StoredLogLine,
} from "../../admin/index.js";
import {
  type Bar,
  barsEndMs,
  barsStartMs,
  createBar,
  latestAttemptSpan,
  MAX_STORED_ERRORS,
  type StatusStyle,
  type TimelineRow,
} from "../../operator/job/timeline.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import type { PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { formatCount } from "../ui/widgets.js";
import { type Axis, createAxis } from "./axis.js";
import type { CollapsedRows, TimelineEntry } from "./collapse-rows.js";
import { renderRowDetails } from "./row-details.js";

export interface WaterfallData {
  readonly job: StoredJobDetails;
  readonly entries: readonly TimelineEntry[];
  readonly details: readonly StepDetails[];
  readonly lines: readonly StoredLogLine[];
  /** The row whose children are paged through, and how many of them come before this page. */
  readonly page: { readonly row: TimelineRow; readonly skip: number } | undefined;
  /** Renders the form that reruns the job from a row's step, if that is possible. */
  readonly renderAction: (row: TimelineRow) => HtmlValue;
}

/** One line of the chart. Drawing is deferred because the axis depends on the bars of all lines. */
interface WaterfallLine {
  readonly bars: readonly Bar[];
  /** The bars of the child jobs nested under this line. */
  readonly childJobBars?: readonly Bar[];
  readonly draw: (axis: Axis) => Markup;
}

const STATUS_STYLES: Readonly<Record<ChildDetails["status"], StatusStyle>> = {
  failed: "failed",
  cancelled: "over",
  deleted: "over",
  running: "running",
  queued: "waiting",
  done: "done",
};

export function renderWaterfall(request: PageRequest, run: WaterfallData): Markup {
  const { job, entries } = run;
  const lines = [
    jobLifetimeLine(job, request.now),
    ...entries.map((row) =>
      "rows" in row
        ? collapsedRowsSummary(row)
        : row.kind === "requeue"
          ? requeueLine(row)
          : rowToLine(request, run, row),
    ),
  ];
  // The axis compresses long intervals that no busy span covers. A span for the whole latest
  // attempt keeps that attempt to scale. Omit the span if some rows are hidden, so that the visible
  // steps get more width.
  const work = entries.some((entry) => "rows" in entry) ? [] : latestAttemptSpan(job, request.now);
  const drawn = lines.flatMap(({ bars, childJobBars = [] }) => [...bars, ...childJobBars]);
  const axis = createAxis([...work, ...drawn]);
  return html`<section class="run" aria-labelledby="timeline">
<div class="line axis"><h2 id="timeline">Timeline</h2>${renderAxisLabels(axis)}</div>
<div class="lines">${renderGrid(axis)}<ol>${lines.map(({ draw }) => draw(axis))}</ol></div>
</section>`;
}

function jobLifetimeLine(job: StoredJobDetails, now: Date): WaterfallLine {
  const tone = STATUS_STYLES[job.status];
  const bars = [createBar(tone, Number(job.createdAt), Number(job.finishedAt ?? now), false)];
  const label = html`<b>${job.name}</b> <small>since enqueued</small>`;
  const draw = (axis: Axis): Markup =>
    html`<li class="line whole is-${tone}">${renderLineCells(axis, label, bars)}</li>`;
  return { bars, draw };
}

function collapsedRowsSummary({ rows, first }: CollapsedRows): WaterfallLine {
  const all = rows.flatMap((row) => row.bars);
  const endMs = all.reduce((latest, { to }) => Math.max(latest, to), 0);
  const bars = [createBar("over", all[0]?.from ?? 0, endMs, false)];
  const notDone = rows.filter(({ tone }) => tone !== "done").length;
  const label = html`<a href="?from=${first}#${rows[0]?.id}">${formatCount(rows.length)} more steps</a> <small>${notDone === 0 ? "all done" : `${formatCount(notDone)} not done`}</small>`;
  const draw = (axis: Axis): Markup =>
    html`<li class="line fold" id="fold-${first}">${renderLineCells(axis, label, bars)}</li>`;
  return { bars, draw };
}

const requeueLine = ({ id, name }: TimelineRow): WaterfallLine => ({
  bars: [],
  draw: (axis) =>
    html`<li class="line is-waiting" id="${id}">${renderLineCells(axis, html`<span>${name}</span>`, [])}</li>`,
});

function rowToLine(request: PageRequest, run: WaterfallData, row: TimelineRow): WaterfallLine {
  const { id, kind, name, tone } = row;
  const details = run.details.find((each) => each.kind === kind && each.name === name);
  const lines = kind === "step" ? run.lines.filter(({ step }) => step === name) : [];
  const tries = (details?.failedTries ?? []).map(({ startedAt, endedAt }) =>
    createBar("failed", Number(startedAt), Number(endedAt), true),
  );
  const bars = [...tries, ...row.bars];
  const skip = run.page?.row === row ? run.page.skip : undefined;
  const jobs = childJobLines(request, row, details, skip);
  const isOpen =
    skip !== undefined || isExpandedByDefault(row) || (tone === "running" && lines.length > 0);
  const state = rowStatusLabel(run.job, row, details);
  const label = html`<span>${name}</span> <small${state === "done" && html` class="unseen"`}>${state}</small>`;
  const contents = html`${renderRowDetails(request, row, { details, lines, history: run.job.errors })}${run.renderAction(row)}`;
  const draw = (axis: Axis): Markup =>
    html`<li id="${id}"><details class="is-${tone} of-${kind}"${isOpen && html` open`}>
<summary class="line">${renderLineCells(axis, label, bars)}</summary>
${jobs.length > 0 && html`<ol class="children">${jobs.map((line) => line.draw(axis))}</ol>`}
<div class="unfolded">${contents}</div></details></li>`;
  return { bars, childJobBars: jobs.flatMap((line) => line.bars), draw };
}

const isExpandedByDefault = ({ kind, tone }: TimelineRow): boolean =>
  tone === "failed" || (kind === "jobs" && (tone === "waiting" || tone === "caught"));

/** A row's status label, including the progress of its child jobs or the number of its try. */
function rowStatusLabel(
  job: StoredJobDetails,
  { kind, state, tone, errors, tries }: TimelineRow,
  details: StepDetails | undefined,
): string {
  const { counts, failedTries } = details ?? { counts: {}, failedTries: [] };
  if (kind === "jobs" && tone !== "over") return childProgressText(counts);
  const failures =
    failedTries.at(-1)?.attempt ??
    errors.length + Math.max(0, tries.length - Number(tone === "running"));
  if (failures === 0 || !["done", "running"].includes(tone)) return state;
  const isKnown = failedTries.length > 0 || job.errors.length < MAX_STORED_ERRORS;
  return `${state}, try ${failures + 1}${isKnown ? "" : " or later"}`;
}

function childProgressText(counts: StepDetails["counts"]): string {
  const { done = 0, failed = 0 } = counts;
  const total = Object.values(counts).reduce((a, b) => a + b, 0);
  if (total === 0) return "no jobs";
  return `${formatCount(done)} of ${formatCount(total)} done${failed > 0 ? `, ${formatCount(failed)} failed` : ""}`;
}

/** How many children a step shows until they are paged through. Failed ones do not count. */
const MAX_CHILD_JOBS_SHOWN = 8;

/** Builds lines for a step's first child jobs or a page of them, and one that leads to the rest. */
function childJobLines(
  request: PageRequest,
  { id, steps }: TimelineRow,
  details: StepDetails | undefined,
  skip: number | undefined,
): readonly WaterfallLine[] {
  const children = steps[0]?.children;
  if (!children || !details) return [];
  const { name, count } = children;
  const shown = details.children.filter(
    ({ status }, index) =>
      skip !== undefined || index < MAX_CHILD_JOBS_SHOWN || status === "failed",
  );
  const lines = shown.map((child) => buildChildJobLine(request, name, child));
  if (shown.length === count) return lines;
  const others = Object.keys(STATUS_STYLES).flatMap((state) => {
    const jobs =
      (details.counts[state as ChildDetails["status"]] ?? 0) -
      shown.filter(({ status }) => status === state).length;
    return jobs > 0 ? `${formatCount(jobs)} ${state}` : [];
  });
  const next = skip === undefined || skip + shown.length >= count ? 0 : skip + shown.length;
  const text = skip === undefined ? "Show them" : next > 0 ? "Next page" : "First page";
  const summary = html`<li class="others">And ${others.join(", ")}. <a href="?children=${id}&amp;skip=${next}#${id}">${text}</a></li>`;
  return [...lines, { bars: [], draw: () => summary }];
}

function buildChildJobLine(
  { paths, now }: PageRequest,
  name: string,
  child: ChildDetails,
): WaterfallLine {
  const { id, status, createdAt, lastError } = child;
  const bars = buildChildJobBars(child, now);
  const title = html`${name} <small>#${id}</small>`;
  const href = paths.to({ page: "job", id });
  const link =
    createdAt === null ? html`<span>${title}</span>` : html`<a href="${href}">${title}</a>`;
  const label = html`${link} <small${status === "done" && html` class="unseen"`}>${status}</small>`;
  const error =
    status !== "done" && lastError !== null && html`<span class="why">${lastError}</span>`;
  const draw = (axis: Axis): Markup =>
    html`<li class="line is-${STATUS_STYLES[status]}">${renderLineCells(axis, label, bars)}${error}</li>`;
  return { bars, draw };
}

/**
 * Returns a child job's bars: one for its time in the queue and one for its run. The run bar is
 * omitted if the job is queued or was cancelled while queued.
 */
function buildChildJobBars(child: ChildDetails, now: Date): readonly Bar[] {
  const { status, createdAt, startedAt, finishedAt, wasStopped } = child;
  if (createdAt === null) return [];
  const endMs = Number(finishedAt ?? now);
  if (startedAt === null || status === "queued" || (status === "cancelled" && !wasStopped))
    return [createBar("waiting", Number(createdAt), endMs, false)];
  return [
    createBar("waiting", Number(createdAt), Number(startedAt), false),
    createBar(STATUS_STYLES[status], Number(startedAt), endMs, true),
  ];
}

const formatPercent = (position: number): string => `${Number(position.toFixed(2))}%`;

/** Only a line's most recent bars are drawn, since a loop may have caught thousands of errors. */
const MAX_BARS_PER_LINE = 40;

/**
 * Renders a line's label, duration and bars. Positions are SVG attributes, because the Content
 * Security Policy forbids inline styles.
 */
function renderLineCells({ toPercent }: Axis, label: Markup, bars: readonly Bar[]): Markup {
  const hasLength = bars.some(({ from, to, tone }) => to > from || tone === "done");
  const first = formatPercent(toPercent(barsStartMs(bars)));
  const last = formatPercent(toPercent(barsEndMs(bars)));
  const link = bars.length > 1 && html`<line x1="${first}" x2="${last}" y1="15" y2="15"></line>`;
  const shapes = bars.slice(-MAX_BARS_PER_LINE).map(({ tone, from, to }) => {
    const left = toPercent(from);
    const width = formatPercent(Math.max(toPercent(to) - left, 0.1));
    const [y, height] = tone === "waiting" ? [12, 6] : [9, 12];
    return html`<rect class="is-${tone}" x="${formatPercent(left)}" width="${width}" y="${y}" height="${height}" rx="2"></rect>`;
  });
  const took = hasLength && formatPreciseDuration(barsEndMs(bars) - barsStartMs(bars));
  return html`<span class="what">${label}</span> <span class="took">${took}</span><svg class="track" aria-hidden="true">${link}${shapes}</svg>`;
}

const renderAxisLabels = ({ ticks }: Axis): Markup =>
  html`<svg class="track" aria-hidden="true">${ticks.map(({ left, text }) => html`<text class="tick" x="${formatPercent(left)}" y="20">${text}</text>`)}</svg>`;

const renderGrid = ({ ticks, breaks }: Axis): Markup =>
  html`<div class="line grid" aria-hidden="true"><svg class="track">
<pattern id="hatch" width="7" height="7" patternunits="userSpaceOnUse" patterntransform="rotate(45)"><path d="M0 0V7"></path></pattern>
${ticks.map(({ left }) => html`<rect class="tick" x="${formatPercent(left)}" width="1" height="100%"></rect>`)}
${breaks.map(({ left, width }) => html`<rect class="cut" x="${formatPercent(left)}" width="${formatPercent(width)}" height="100%"></rect>`)}</svg></div>`;
