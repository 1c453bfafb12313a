import { harmlessJson } from "../admin/harmless-text.js";
import type {
  JobReason,
  StoredCause,
  StoredError,
  StoredJobDetails,
  StoredStep,
} from "../admin/index.js";
import { journalText } from "../admin/journal-text.js";
import { type Fact, jobFacts } from "../admin/report/job-facts.js";
import { stepsOfJob } from "../admin/steps-of-job.js";
import { causesOf } from "../errors.js";
import type { JobState } from "../tables/job-states.js";
import { button } from "./button.js";
import { history } from "./history.js";
import { html, type Markup } from "./html.js";
import { capital } from "./layout.js";
import { messagePage } from "./message-page.js";
import type { Page, PageRequest } from "./page-request.js";
import { STATE_ACTIONS } from "./state-actions.js";
import { fullMoment } from "./times.js";
import { wordMarkup } from "./words.js";

/** Larger values of steps are not read for a page. */
const MAX_VALUE_BYTES = 10_000;
/**
 * How much of a payload is shown. A browser would be slow with megabytes, and nobody reads them.
 */
const SHOWN_CHARACTERS = 100_000;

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
  { payload, result, status }: StoredJobDetails,
): Markup {
  if (!showPayloads)
    return html`<h2>Payload</h2><p class="none">Hidden, and so are results. The option <code>showPayloads</code> shows them.</p>`;
  const json = (value: unknown): Markup => {
    const text = harmlessJson(value);
    const left = text.length - SHOWN_CHARACTERS;
    return html`<pre tabindex="0">${text.slice(0, SHOWN_CHARACTERS)}</pre>
${left > 0 && html`<p class="none">And ${left} characters more.</p>`}`;
  };
  return html`<h2>Payload</h2>${json(payload)}
${status === "done" && html`<h2>Result</h2>${json(result)}`}`;
}
