import type { StoredError, StoredJobDetails, StoredStep, StoredSteps } from "../admin/index.js";
import { distanceText, isNever, lengthText, utcText } from "../admin/time-texts.js";
import { errorTitle } from "../errors.js";
import { html, type Markup, type Part } from "./html.js";
import type { PageRequest } from "./page-request.js";
import { quantity } from "./queue-table.js";
import { stepDetails, stepState } from "./step-details.js";

/** Something that happened to a job, or will. */
interface Moment {
  /** Null: nobody knows. */
  readonly at: Date | null;
  /** Its mark on the line: a good end, an error, or a wait that is not over. */
  readonly mark?: "good" | "bad" | "open" | undefined;
  readonly what: Part;
}

/** So many moments are shown, the latest: a job may have a thousand steps. */
const MOST_SHOWN = 100;

/** A job's life, moment by moment: what its row, its errors and its steps tell. */
export function history(
  request: PageRequest,
  job: StoredJobDetails,
  { steps, parent }: StoredSteps,
): Markup {
  const { paths } = request;
  const by =
    parent &&
    html` by a step of <a href="${paths.to({ page: "job", id: parent.id })}">${parent.name} <small>#${parent.id}</small></a>`;
  const moments = [
    { at: job.createdAt, what: html`<b>Enqueued</b>${by}` },
    ...attemptsOf(job, steps),
    ...steps.map((step) => stepMoment(request, step)),
    ...endOf(job),
  ].toSorted(byTime);
  const earlier = moments.length - MOST_SHOWN;
  const shown = moments.slice(-MOST_SHOWN);
  return html`<h2 id="history">History</h2>
${earlier > 0 && html`<p class="none">And ${quantity(earlier)} earlier moments.</p>`}
<ol class="history" aria-labelledby="history">${shown.map((moment, nth) => item(request, moment, shown[nth - 1]))}</ol>
${hasGaps(job) && html`<p class="none">Of earlier attempts only the latest ten that errored are kept.</p>`}
${steps.length > 0 && job.errors.length > 0 && html`<p class="none">After each step, attempts count from 1 again.</p>`}`;
}

const byTime = (a: Moment, b: Moment): number => Number(a.at) - Number(b.at);

function item(
  { now }: PageRequest,
  { at, mark, what }: Moment,
  before: Moment | undefined,
): Markup {
  const gapMs = at === null || before?.at == null ? 0 : Number(at) - Number(before.at);
  return html`<li${mark !== undefined && html` class="${mark}"`}><p>${what}</p><small>${at && html`<time datetime="${at.toISOString()}" title="${distanceText(at, now)}">${utcText(at)}</time>`}${gapMs >= 1_000 && `, ${lengthText(gapMs)} later`}</small></li>`;
}

/** The beginning of an attempt. */
interface Start {
  readonly at: Date | null;
  readonly attempt: number;
  readonly worker: string | null;
  readonly isRunning?: boolean;
}

/** Beginning and end of each attempt that errored, and the beginning of the latest one. */
function attemptsOf(job: StoredJobDetails, steps: readonly StoredStep[]): readonly Moment[] {
  const { errors, startedAt, attempts, lockedBy, status } = job;
  const began = ({ at, attempt, worker, isRunning }: Start, nth: number): readonly Moment[] => {
    if (at === null) return [];
    const isFirst = nth === 0 && steps.every((step) => step.startedAt >= at);
    // Each step resets the count, so the number that an attempt began with is not known.
    const text = steps.length === 0 ? `Attempt ${attempt} began` : isFirst ? "Began" : "Resumed";
    const what = html`<b>${text}</b>${worker !== null && html` on <code>${worker}</code>`}`;
    return [{ at, mark: isRunning ? "open" : undefined, what }];
  };
  const errored = errors.flatMap((error, nth) => [
    ...began(
      { at: dateOf(error.startedAt), attempt: error.attempt, worker: error.worker ?? null },
      nth,
    ),
    errorMoment(error),
  ]);
  if (endsWithError(job)) return errored;
  const latest = { at: startedAt, attempt: Math.max(attempts, 1), worker: lockedBy };
  return [...errored, ...began({ ...latest, isRunning: status === "running" }, errors.length)];
}

/** Whether the row tells of no attempt beyond that of its last error. */
function endsWithError({ errors, startedAt, finishedAt }: StoredJobDetails): boolean {
  const last = errors.at(-1);
  // The claim that ends a lost job writes its own time and worker into the row, and runs nothing.
  if (last && errorTitle(last) === "LEASE_EXPIRED" && isSame(startedAt, finishedAt)) return true;
  return isSame(startedAt, dateOf(last?.startedAt));
}

const isSame = (a: Date | null, b: Date | null): boolean =>
  a !== null && b !== null && Number(a) === Number(b);

/** An error may have been written by hand, with any text for a time. */
const dateOf = (text = ""): Date | null => (Number.isNaN(Date.parse(text)) ? null : new Date(text));

const errorMoment = ({ attempt, at, code, name, message, step }: StoredError): Moment => ({
  at: dateOf(at),
  mark: "bad",
  what: html`<b>Attempt ${attempt} errored</b>${step !== undefined && html` in step <code>${step}</code>`} <a class="error" href="#errors">${errorTitle({ code, name })}: ${message}</a>`,
});

function stepMoment(request: PageRequest, step: StoredStep): Moment {
  const { startedAt, endedAt, hasFailed } = step;
  return {
    at: endedAt ?? startedAt,
    mark: endedAt === null ? "open" : hasFailed ? "bad" : undefined,
    what: html`${step.name}${stepDetails(request, step)} ${stepState(step, request.now)}`,
  };
}

function endOf(job: StoredJobDetails): readonly Moment[] {
  const { cancelRequestedAt, finishedAt, status, availableAt, attempts } = job;
  const asked: readonly Moment[] =
    cancelRequestedAt === null
      ? []
      : [{ at: cancelRequestedAt, what: html`<b>Cancel asked for</b>` }];
  if (finishedAt !== null) {
    const mark = status === "done" ? "good" : "bad";
    const name = `${status.charAt(0).toUpperCase()}${status.slice(1)}`;
    return [...asked, { at: finishedAt, mark, what: html`<b>${name}</b>` }];
  }
  if (status !== "queued" || isNever(availableAt)) return asked;
  const next = attempts === 0 ? "Due" : `Attempt ${attempts + 1} due`;
  return [...asked, { at: availableAt, mark: "open", what: html`<b>${next}</b>` }];
}

/** Whether attempts may have been made of which nothing is kept. */
const hasGaps = ({ attempts, errors }: StoredJobDetails): boolean =>
  errors.length >= 10 || attempts > errors.length + 1;
