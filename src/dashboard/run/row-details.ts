/** The expanded view of a timeline row: times, errors, value and log. */
import type {
  StepDetails,
  StoredCause,
  StoredError,
  StoredLogLine,
  StoredStep,
} from "../../admin/index.js";
import { toSanitizedJson } from "../../admin/json-text.js";
import { flattenCauses } from "../../errors.js";
import { formatUtc } from "../../feature-admin/format.js";
import { formatStepError } from "../../features/steps/admin.js";
import { barsStartMs, listCaughtErrors, type TimelineRow } from "../../operator/job/timeline.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { hidePayloads } from "../../operator/text/hidden-data.js";
import type { PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { absoluteTime, formatCount } from "../ui/widgets.js";
import { errorIdentity, omitLibraryFrames, renderStack } from "./stack.js";

/** Step values are truncated to this length. The CLI shows them in full. */
const MAX_STEP_VALUE_CHARS = 4_000;

/** Renders preformatted text, truncated to `maxChars`. */
export function textBlock(text: string, maxChars: number): Markup {
  const omitted = text.length - maxChars;
  return html`<pre tabindex="0">${text.slice(0, maxChars)}</pre>${omitted > 0 && html`<p class="none">And ${formatCount(omitted)} more characters.</p>`}`;
}

interface RowContents {
  readonly details: StepDetails | undefined;
  readonly lines: readonly StoredLogLine[];
  /** All stored errors of the job, oldest first. */
  readonly history: readonly StoredError[];
}

export function renderRowDetails(
  request: PageRequest,
  row: TimelineRow,
  { details, lines, history }: RowContents,
): Markup {
  const tries = details?.failedTries ?? [];
  // Show the start time only if it is known. A failed bar of zero length means it was not stored.
  const hasStart = row.bars.some(({ from, to, tone }) => tone !== "failed" || to > from);
  const tryStarts = tries.map(({ startedAt }) => Number(startedAt));
  const startMs = Math.min(barsStartMs(row.bars), ...tryStarts);
  const start = hasStart && html`Started ${absoluteTime(new Date(startMs), request.now)}`;
  return html`${row.errors.toReversed().map((error) => renderAttemptError(request, error, row, history))}
${renderStepErrors(row, tries)}
${request.showPayloads && renderStepValue(row, details)}
${lines.length > 0 && html`<h3>Log</h3>${logList(request, lines)}`}
<p class="${row.kind === "jobs" ? "unseen" : "when"}">${start}${row.steps.map((step) => renderWaitDetails(step, request.now))}</p>`;
}

/** Shows an error in full only at its latest occurrence, which lists the earlier ones. */
function renderAttemptError(
  { now }: PageRequest,
  error: StoredError,
  row: TimelineRow,
  history: readonly StoredError[],
): HtmlValue {
  const { attempt, at, name, message, worker } = error;
  const identity = errorIdentity(error);
  const earlier = history.filter((each) => errorIdentity(each) === identity);
  const latest = earlier.pop() ?? error;
  const when = html`Attempt ${attempt}${worker !== undefined && ` on ${worker}`}, ${Number.isNaN(Date.parse(at)) ? at : absoluteTime(new Date(at), now)}`;
  if (latest !== error)
    return (
      !row.errors.includes(latest) &&
      html`<p>The same error as in attempt ${latest.attempt}.<br><small>${when}</small></p>`
    );
  const repeats =
    earlier.length > 0 &&
    `. Also in ${earlier.length === 1 ? "attempt" : "attempts"} ${earlier.map((each) => each.attempt).join(", ")}.`;
  return html`<div class="thrown"><p><code>${name}: ${message}</code>
${flattenCauses<StoredCause>(error).map((cause) => html`<br>caused by <code>${cause.name}: ${cause.message}</code>`)}</p>
<small>${when}${repeats}</small>
${renderStack(error)}</div>`;
}

/** Only a step's most recent errors are shown, since a loop may have caught thousands. */
const MAX_ERRORS_SHOWN = 10;

/** Lists the errors that a step's own retries or the handler caught, each once, latest first. */
function renderStepErrors(row: TimelineRow, tries: StepDetails["failedTries"]): HtmlValue {
  const caught = listCaughtErrors(row).slice(-MAX_ERRORS_SHOWN);
  const occurrences: readonly (readonly [error: string, note?: string])[] =
    tries.length === 0
      ? caught.map((error) => [error])
      : tries.map(({ attempt, startedAt, endedAt, error }) => [
          error,
          `attempt ${attempt}, ${formatPreciseDuration(Number(endedAt) - Number(startedAt))}`,
        ]);
  const latestFirst = occurrences.toReversed();
  const shownAbove = row.errors.map(formatStepError);
  const items = [...new Set(latestFirst.map(([error]) => error))].flatMap((error) => {
    const same = latestFirst.filter(([each]) => each === error);
    const notes =
      same.flatMap(([, note]) => note ?? []).join("; ") ||
      (same.length > 1 && `${same.length} times`);
    if (shownAbove.includes(error))
      return notes ? html`<li><small>The error above: ${notes}</small></li>` : [];
    return html`<li><code>${error}</code>${notes && html` <small>${notes}</small>`}</li>`;
  });
  return items.length > 0 && html`<ol class="thrown">${items}</ol>`;
}

function renderStepValue({ steps }: TimelineRow, details: StepDetails | undefined): HtmlValue {
  const bytes = steps.at(-1)?.valueBytes ?? 0;
  if (bytes === 0) return undefined;
  if (details === undefined || !("value" in details))
    return html`<p class="none">The value (${formatCount(bytes)} bytes) is too large to display.</p>`;
  return html`<h3>Value</h3>${textBlock(toSanitizedJson(details.value), MAX_STEP_VALUE_CHARS)}`;
}

function renderWaitDetails({ message, key, dueAt, endedAt }: StoredStep, now: Date): Markup {
  const due = message === null ? "Until" : "Times out";
  return html`${message !== null && html`<br>Message <code>${message}</code>, key <code>${key}</code>`}
${endedAt === null && dueAt !== null && html`<br>${due} ${absoluteTime(dueAt, now)}`}`;
}

/** Log fields may be as sensitive as payloads, so they are shown only with `showPayloads`. */
export function logList(
  { showPayloads }: PageRequest,
  lines: readonly StoredLogLine[],
  withSteps = false,
): Markup {
  const items = lines.map((line) => {
    const { at, level, message, fields, error, step } = hidePayloads(line, showPayloads);
    const time = html`<time datetime="${at.toISOString()}" title="${formatUtc(at)}">${at.toISOString().slice(11, -1)}</time>`;
    return html`<li class="log-${level}">${time} <b>${level}</b> <span>${[
      withSteps && step !== null && html`<small class="tag">${step}</small> `,
      message,
      fields !== undefined && html` <small>${JSON.stringify(fields)}</small>`,
      error !== undefined && html`<br><small>${omitLibraryFrames(error)}</small>`,
    ]}</span></li>`;
  });
  return html`<ol class="log" tabindex="0" aria-label="Log">${items}</ol>`;
}
