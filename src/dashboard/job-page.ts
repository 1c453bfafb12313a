/** The page of one job: its facts, history, errors and payload. */
import type {
  JobReason,
  StoredCause,
  StoredChildren,
  StoredError,
  StoredJobDetails,
  StoredStep,
  StoredSteps,
} from "../admin/index.js";
import { journalText, stepErrorText, stepStateText, stepsOfJob } from "../admin/report/features.js";
import { type Fact, jobFacts } from "../admin/report/job-facts.js";
import { distanceText, harmlessJson, isNever, lengthText, utcText } from "../admin/report/texts.js";
import { causesOf, errorTitle } from "../errors.js";
import type { JobState } from "../row/types.js";
import { html, type Markup, type Part } from "./html.js";
import type { Page, PageRequest } from "./request.js";
import {
  button,
  capital,
  fullMoment,
  jobAnchor,
  messagePage,
  quantity,
  STATE_ACTIONS,
  wordMarkup,
} from "./widgets.js";

/** Larger values of steps are not read for a page. */
const MAX_VALUE_BYTES = 10_000;
/**
 * How much of a payload is shown. A browser would be slow with megabytes, and nobody reads them.
 */
const PAYLOAD_CHARACTERS = 100_000;
/** So much is shown of a value: the command line has all of it. */
const VALUE_CHARACTERS = 1_000;
/** So many moments are shown, the latest: a job may have a thousand steps. */
const MOMENTS_SHOWN = 100;

/** The page of one job. */
export async function jobPage(request: PageRequest, id: number): Promise<Page> {
  const job = await request.admin.getJob(request.db, id);
  if (job === undefined)
    return messagePage(
      404,
      `There is no job ${id}`,
      (await journalText(request.admin, request.db, id)) ??
        "It may have been pruned: workers delete what ended long ago.",
    );
  const { name, status, errors } = job;
  const maxValueBytes = request.showPayloads ? MAX_VALUE_BYTES : 0;
  const { steps, parent } = await stepsOfJob(request.admin, request.db, job, maxValueBytes);
  const reasons = await remarks(request, job);
  return {
    status: 200,
    title: `${name} #${id}`,
    content: html`<h1>${name} <small>#${id}</small> <span class="badge ${status}">${status}</span></h1>
${reasons.map(({ text }) => html`<p class="remark">${text}</p>`)}
${request.mayAct && !reasons.some(isReplaced) && actions(job, steps, reasons.some(isHold))}
${facts(request, jobFacts(job, parent, request.now))}
${history(request, job, { steps, parent })}
${errors.length > 0 && errorList(request, errors)}
${contents(request, job)}`,
  };
}

const isHold = ({ reason }: JobReason): boolean => reason === "holds_key";
const isReplaced = ({ reason }: JobReason): boolean => reason === "replaced";

/** Explains why an unfinished job runs or waits, and what an operator should know before a requeue. */
async function remarks(
  { admin, db }: PageRequest,
  job: StoredJobDetails,
): Promise<readonly JobReason[]> {
  const hasTies = job.orderingKey !== null || job.idempotencyKey !== null || job.hasSteps;
  if (job.finishedAt !== null && !(mayBeRequeued(job.status) && hasTies)) return [];
  const reasons = (await admin.explainJob(db, job.id)) ?? [];
  // The badge says how it has ended.
  return reasons.filter(({ reason }) => job.finishedAt === null || reason !== job.status);
}

function actions(
  { id, status }: StoredJobDetails,
  steps: readonly StoredStep[],
  holdsKey: boolean,
): Markup | undefined {
  const hasOpenChildren = steps.some(({ children }) => children !== null && children.open > 0);
  const buttons = [
    ...STATE_ACTIONS[status],
    ...(holdsKey ? [["skip", "Skip"] as const, ["cancel", "Cancel"] as const] : []),
    ...(hasOpenChildren ? [["cancel-with-children", "Cancel with its jobs"] as const] : []),
    ...(steps.length > 0 && mayBeRequeued(status)
      ? [["requeue-anew", "Requeue anew"] as const]
      : []),
  ].map(([action, text]) => button(action, text));
  if (buttons.length === 0) return undefined;
  return html`<form method="post" class="actions"><input type="hidden" name="job" value="${id}">${buttons}</form>`;
}

const mayBeRequeued = (status: JobState): boolean => status === "failed" || status === "cancelled";

const facts = (request: PageRequest, all: readonly Fact[]): Markup =>
  html`<dl class="facts">${all.map(
    ({ name, text, word = text }) =>
      html`<div><dt>${capital(name)}</dt><dd>${wordMarkup(request, word)}</dd></div>`,
  )}</dl>`;

/** The latest error comes first with an open stack, since most visitors look for it. */
function errorList({ now }: PageRequest, errors: readonly StoredError[]): Markup {
  const [latest, ...earlier] = errors.toReversed();
  const heading = (error: StoredError): Markup => {
    const { attempt, at, name, message, step } = error;
    return html`<b>Attempt ${attempt}</b>${step !== undefined && html` in step <code>${step}</code>`} ${Number.isNaN(Date.parse(at)) ? at : fullMoment(new Date(at), now)}<br><code>${name}: ${message}</code>
${causesOf<StoredCause>(error).map((cause) => html`<br>caused by <code>${cause.name}: ${cause.message}</code>`)}`;
  };
  const stack = (error: StoredError): Markup | "" => {
    const stacks = [error, ...causesOf<StoredCause>(error)].flatMap((each) => each.stack || []);
    const text = stacks.join("\n\ncaused by ").replaceAll(/^ +/gm, "");
    return text ? html`<pre tabindex="0">${text}</pre>` : "";
  };
  return html`<h2 id="errors">Errors</h2>
${latest && html`<div class="attempt">${heading(latest)}${stack(latest)}</div>`}
${earlier.map((error) => html`<details class="attempt"><summary>${heading(error)}</summary>${stack(error)}</details>`)}`;
}

function contents(
  { showPayloads }: PageRequest,
  { payload, context, result, status }: StoredJobDetails,
): Markup {
  if (!showPayloads)
    return html`<h2>Payload</h2><p class="none">Hidden, and so are results. The option <code>showPayloads</code> shows them.</p>`;
  const json = (value: unknown): Markup => {
    const text = harmlessJson(value);
    const left = text.length - PAYLOAD_CHARACTERS;
    return html`<pre tabindex="0">${text.slice(0, PAYLOAD_CHARACTERS)}</pre>
${left > 0 && html`<p class="none">And ${left} characters more.</p>`}`;
  };
  return html`<h2>Payload</h2>${json(payload)}${context !== null && html`<h2>Context</h2>${json(context)}`}
${status === "done" && html`<h2>Result</h2>${json(result)}`}`;
}

/** Something that happened to a job, or will. */
interface Moment {
  /** Null: nobody knows. */
  readonly at: Date | null;
  /** Its mark in the history: a good end, an error, or a wait that is not over. */
  readonly mark?: "good" | "bad" | "open" | undefined;
  readonly what: Part;
}

/** A job's life, moment by moment: what its row, its errors and its steps tell. */
function history(
  request: PageRequest,
  job: StoredJobDetails,
  { steps, parent }: StoredSteps,
): Markup {
  const by = parent && html` by a step of ${jobAnchor(request.paths, parent)}`;
  const moments = [
    { at: job.createdAt, what: html`<b>Enqueued</b>${by}` },
    ...attemptsOf(job, steps),
    ...steps.map((step) => stepMoment(request, step)),
    ...endOf(job),
  ].toSorted(byTime);
  const earlier = moments.length - MOMENTS_SHOWN;
  const shown = moments.slice(-MOMENTS_SHOWN);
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
    return [...asked, { at: finishedAt, mark, what: html`<b>${capital(status)}</b>` }];
  }
  if (status !== "queued" || isNever(availableAt)) return asked;
  const next = attempts === 0 ? "Due" : `Attempt ${attempts + 1} due`;
  return [...asked, { at: availableAt, mark: "open", what: html`<b>${next}</b>` }];
}

/** Whether attempts may have been made of which nothing is kept. */
const hasGaps = ({ attempts, errors }: StoredJobDetails): boolean =>
  errors.length >= 10 || attempts > errors.length + 1;

/** How a step has ended, or until when it waits. */
function stepState(step: StoredStep, now: Date): Markup {
  const { startedAt, endedAt, dueAt, hasFailed, hasLost, isUnreached } = step;
  if (endedAt === null)
    return html`<span class="badge">${stepStateText(step)}</span>${dueAt !== null && html` until ${fullMoment(dueAt, now)}`}`;
  const state = hasFailed ? "failed" : (hasLost ?? isUnreached) === true ? "cancelled" : "done";
  const ms = Number(endedAt) - Number(startedAt);
  return html`<span class="badge ${state}">${stepStateText(step)}</span>${ms >= 1_000 && ` after ${lengthText(ms)}`}`;
}

/** What a step waited for or threw, and its value if payloads are shown. */
function stepDetails(request: PageRequest, step: StoredStep): Markup | undefined {
  const { name, message, key, children, valueBytes, error } = step;
  if (error !== undefined) return html`<br><small class="error">${stepErrorText(error)}</small>`;
  if (children !== null) return childList(request, children);
  // Unless the handler gives it another one, that is its name.
  const isNamedSo = name === `${message} ${key}`;
  const told =
    message !== null && !isNamedSo && html`<br><small>message ${message}, key ${key}</small>`;
  if (!request.showPayloads || valueBytes === 0) return html`${told}`;
  return html`${told}<br>${"value" in step ? valueOf(step.value) : html`<small>value of ${quantity(valueBytes)} bytes</small>`}`;
}

function valueOf(value: unknown): Markup {
  const text = harmlessJson(value);
  const isCut = text.length > VALUE_CHARACTERS;
  return html`<code>${text.slice(0, VALUE_CHARACTERS)}${isCut && "…"}</code>`;
}

/** Each job with its state; of many the first ones. */
function childList({ paths }: PageRequest, { name, count, open, first }: StoredChildren): Markup {
  if (count === 0) return html`<br><small>no jobs ${name}</small>`;
  const links = first.map(({ id, status }) =>
    status === "deleted"
      ? html` #${id} deleted`
      : html` <a href="${paths.to({ page: "job", id })}">#${id}</a> <span class="${status}">${status}</span>`,
  );
  const more = count - first.length;
  const summary = html`${quantity(count)} jobs ${name}${open > 0 && html`, ${quantity(open)} open`}:`;
  return html`<br><small>${count === 1 ? name : summary}${links}${more > 0 && html` and ${quantity(more)} more`}</small>`;
}
