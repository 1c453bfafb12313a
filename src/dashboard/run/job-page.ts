/** The job detail page: status, actions, a waterfall timeline, and the job's data. */

import type { Explanation } from "../../admin/explain/explain-job.js";
import type { StoredJobDetails, StoredOutput, StoredStep } from "../../admin/index.js";
import { toSanitizedJson } from "../../admin/json-text.js";
import { isStepEntry } from "../../admin/story/story.js";
import { formatUtc } from "../../feature-admin/format.js";
import { getJobTenants } from "../../feature-admin/job-tenants.js";
import { getJobFields, type JobField } from "../../operator/job/job-fields.js";
import { formatJobOutput, parseModelToken } from "../../operator/job/job-output.js";
import { type JobReport, readJobReport } from "../../operator/job/job-report.js";
import { readStepDetails } from "../../operator/job/job-run.js";
import {
  buildTimelineRows,
  MAX_STORED_ERRORS,
  type TimelineRow,
} from "../../operator/job/timeline.js";
import { encodeFacts, getJobFacts } from "../../operator/seen/facts.js";
import { hidePayloads } from "../../operator/text/hidden-data.js";
import type { JobState } from "../../row/types.js";
import { ASK_FIELD, encodeFromStep } from "../actions/requeue-forms.js";
import { rescheduleForm } from "../actions/reschedule-form.js";
import { pauseForm, seenInput } from "../actions/seen.js";
import { editPayloadHint, editPayloadLink } from "../forms/edit-payload-form.js";
import { enqueueAgainLink } from "../forms/enqueue-form.js";
import { sendLinks } from "../forms/send-form.js";
import { missingJobPage } from "../jobs/removed-jobs.js";
import { mayUse, type Page, type PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import {
  ACTIONS_BY_STATUS,
  badge,
  button,
  capitalize,
  formatCount,
  hiddenInput,
  renderSentence,
  renderTextSegment,
} from "../ui/widgets.js";
import { collapseRows } from "./collapse-rows.js";
import { logList, textBlock } from "./row-details.js";
import { renderWaterfall, type WaterfallData } from "./waterfall.js";

/** The page does not load a step's return value if it is larger than this. */
const MAX_STEP_VALUE_BYTES = 10_000;
/** Payloads are truncated to this length, because megabytes of text would slow the browser. */
const MAX_PAYLOAD_CHARS = 100_000;

export async function jobPage(request: PageRequest, id: number): Promise<Page> {
  const { now } = request;
  const report = await readJobReport(request, id, 0);
  if (report === undefined) return missingJobPage(request, id);
  const { job, steps, story, parent, reasons } = report;
  const { name, status } = job;
  const timeline = await loadTimeline(request, id, buildTimelineRows(job, story, now));
  const output = await loadOutput(request, job);
  const mayRerun = request.mayAct && !hasReason(reasons, "replaced");
  const renderAction = (row: TimelineRow): HtmlValue => mayRerun && rerunFromStepForm(job, row);
  const isStarted = hasStarted(job, steps);
  const editLink = mayRerun && editPayloadLink(request, job, isStarted);
  const tenant = (await getJobTenants(request.db, request.appQueue, [id])).get(id);
  const pause = await pauseNameForm(request, name);
  const fields = [
    ...getJobFields(withChildJobProgress(job, steps), parent, now),
    ...(tenant === undefined ? [] : [{ name: "tenant", text: tenant }]),
  ];
  const isHeaderField = (field: JobField): boolean =>
    HEADER_FIELDS.has(field.name) || (field.name === "due" && status === "queued");
  const otherFields = fields.filter((field) => !isHeaderField(field));
  return {
    status: 200,
    title: `${name} #${id}`,
    content: html`<div class="job-head" data-live="${refreshIntervalSeconds(job, now)}">
<h1>${name} <small>#${id}</small> ${badge(status)}</h1>
${reasons.filter((each) => !isRedundantReason(job, each)).map(({ text }) => html`<p class="remark">${renderSentence(request, text)}</p>`)}
${editPayloadHint(request, job, isStarted, parent?.id)}${sendLinks(request, job, steps)}${enqueueAgainLink(request, job)}
${request.mayAct && actionButtons(report, editLink)}${optInForm(request, job, isStarted)}${pause}</div>
<dl class="facts chief">${fieldList(request, fields.filter(isHeaderField))}</dl>
${renderWaterfall(request, { job, ...timeline, lines: output.log, renderAction })}
${mayHaveDroppedErrors(job) && html`<p class="none">Only the last 10 failed attempts are kept.</p>`}
${outputAndLogSections(request, output)}
${payloadSections(request, job)}
${collapsibleSection("Details", html`<dl class="facts">${fieldList(request, otherFields)}</dl>`)}`,
  };
}

async function pauseNameForm({ mayAct, admin, db }: PageRequest, name: string): Promise<HtmlValue> {
  if (!mayAct) return undefined;
  const pause = (await admin.listPausedJobs(db)).find((each) => each.name === name);
  return pauseForm("jobs", name, pause?.pausedAt ?? null, ` all ${name} jobs`);
}

/** The job attributes shown above the timeline. The others go under "Details". */
const HEADER_FIELDS = new Set([
  "queue",
  "tenant",
  "tags",
  "attempts",
  "progress",
  "enqueued",
  "waits for",
  "enqueued by",
  "payload edited",
]);

const fieldList = (request: PageRequest, fields: readonly JobField[]): HtmlValue =>
  fields.map(
    ({ name, text, richValue = text }) =>
      html`<div><dt>${capitalize(name)}</dt><dd>${renderTextSegment(request, richValue)}</dd></div>`,
  );

/**
 * Derives progress from the child jobs while the job waits for them, because the progress last
 * reported by the handler is stale.
 */
function withChildJobProgress(
  job: StoredJobDetails,
  steps: readonly StoredStep[],
): StoredJobDetails {
  const waits = steps.some(({ kind, endedAt }) => kind === "jobs" && endedAt === null);
  if (!waits || job.status !== "queued") return job;
  const all = steps.flatMap(({ children }) => children ?? []);
  const of = all.reduce((sum, { count }) => sum + count, 0);
  const done = all.reduce((sum, { open }) => sum - open, of);
  return of === 0 ? job : { ...job, progress: { ...job.progress, done, of } };
}

/** The page's auto-refresh interval in seconds, or 0 if the job has finished. */
function refreshIntervalSeconds(job: StoredJobDetails, now: Date): number {
  const { finishedAt, availableAt, waitsFor } = job;
  if (finishedAt !== null) return 0;
  return waitsFor === "children" || Number(availableAt) - Number(now) < 10_000 ? 1 : 10;
}

/** Chooses the rows to show, and loads the details of only those. */
async function loadTimeline(
  request: PageRequest,
  id: number,
  rows: readonly TimelineRow[],
): Promise<Pick<WaterfallData, "entries" | "details" | "page">> {
  const { query, showPayloads } = request;
  const ids = [...query.getAll("children"), ...(query.get("keep")?.split(",") ?? [])];
  const entries = collapseRows(rows, { from: Number(query.get("from")), ids });
  const row = rows.find((each) => each.id === query.get("children"));
  const page = row && {
    row,
    name: row.name,
    skip: Number(query.get("skip")?.match(/^\d{1,6}$/) ?? 0),
  };
  const names = entries.flatMap((each) =>
    "steps" in each && each.steps.length > 0 ? each.name : [],
  );
  const maxValueBytes = showPayloads ? MAX_STEP_VALUE_BYTES : 0;
  const details =
    names.length === 0 ? [] : await readStepDetails(request, id, { names, maxValueBytes, page });
  return { entries, details, page };
}

/** Loads the output and log that the handler wrote. Skips the query if the job never started. */
async function loadOutput(request: PageRequest, job: StoredJobDetails): Promise<StoredOutput> {
  if (job.startedAt === null && job.errors.length === 0 && !job.hasSteps)
    return { chunks: [], moreChunks: 0, isCut: false, log: [], earlierLines: 0 };
  const { admin, db, showPayloads } = request;
  const output = await admin.readOutput(db, job.id, { maxBytes: 100_000 });
  if (!showPayloads || output.moreChunks === 0 || !output.chunks.some(parseModelToken))
    return output;
  // A token's JSON is many times longer than its text, so the limit would cut ordinary answers.
  const { chunks, moreChunks } = await admin.readOutput(db, job.id, { maxBytes: 1_000_000 });
  return { ...output, chunks, moreChunks };
}

/**
 * Whether an explanation only repeats the job's status badge. False for a "running" job without a
 * worker: its explanation says that it is about to be marked as failed.
 */
const isRedundantReason = (job: StoredJobDetails, { reason }: Explanation): boolean =>
  reason === job.status && (job.status !== "running" || job.lockedBy !== null);

const hasReason = (reasons: readonly Explanation[], code: Explanation["reason"]): boolean =>
  reasons.some(({ reason }) => reason === code);

const hasStarted = (job: StoredJobDetails, steps: readonly StoredStep[]): boolean =>
  job.status !== "queued" || job.attempts > 0 || job.waitsFor !== null || steps.length > 0;

const mayBeRequeued = (status: JobState): boolean => status === "failed" || status === "cancelled";

/** Ends a sleep only if its label says so, even if a retry has led to one since the page loaded. */
function runNowButton(
  waitsFor: StoredJobDetails["waitsFor"],
  steps: readonly StoredStep[],
): HtmlValue {
  if (waitsFor === "retry") return [hiddenInput("retryOnly", "1"), button("run-now", "Run now")];
  // A step's retry delay is listed as a sleep with an error.
  const sleeps = steps.some(
    ({ kind, endedAt, error }) => kind === "sleep" && endedAt === null && !error,
  );
  // The id makes a live page replace "Run now", so that the focus does not carry over.
  return sleeps
    ? html`<button name="action" value="run-now" id="end-sleep">End the sleep early</button>`
    : button("run-now", "Run now");
}

/** Renders the action buttons, omitting those that would have no effect. */
function actionButtons({ job, steps, story, reasons }: JobReport, editLink: HtmlValue): HtmlValue {
  const { status, waitsFor } = job;
  const holdsKey = hasReason(reasons, "holds_key");
  const sleeps = steps.some(({ kind, endedAt }) => kind === "sleep" && endedAt === null);
  const isNoOp: Readonly<Record<string, boolean>> = {
    "run-now":
      !hasReason(reasons, "scheduled") &&
      !hasReason(reasons, "unreadable") &&
      !(sleeps && hasReason(reasons, "waits")),
    cancel: hasReason(reasons, "cancelling"),
    requeue: hasReason(reasons, "replaced"),
  };
  const actions = ACTIONS_BY_STATUS[status].filter(([action]) => isNoOp[action] !== true);
  if (holdsKey) actions.push(["skip", "Skip"], ["cancel", "Cancel"]);
  if (steps.some(({ children }) => children !== null && children.open > 0))
    actions.push(["cancel-with-children", "Cancel with children"]);
  const buttons = actions.map(([action, text]) =>
    action === "run-now" ? runNowButton(waitsFor, steps) : button(action, text),
  );
  const mayHaveSteps = story.mayLackStep || story.entries.some(isStepEntry);
  const canRestart = mayHaveSteps && actions.some(([action]) => action === "requeue");
  const restartForm =
    canRestart &&
    jobActionForm(job, [ASK_FIELD, button("requeue-from-start", "Requeue from start…")]);
  return html`${buttons.length > 0 && jobActionForm(job, [ASK_FIELD, buttons, editLink], { ...getJobFacts(job, steps), holdsKey })}${restartForm}`;
}

/** Renders the form that the `allow` option enables for a job in this state, if any. */
function optInForm(request: PageRequest, job: StoredJobDetails, isStarted: boolean): HtmlValue {
  const { id, availableAt, finishedAt } = job;
  if (finishedAt !== null)
    return mayUse(request, "delete") && jobActionForm(job, button("delete", "Delete"));
  if (isStarted || !mayUse(request, "reschedule")) return undefined;
  const fields = {
    job: `${id}`,
    runAt: formatUtc(availableAt),
    seen: encodeFacts(getJobFacts(job)),
  };
  return html`<details class="asks" id="reschedule"><summary>Reschedule</summary>${rescheduleForm(new URLSearchParams(fields))}</details>`;
}

const jobActionForm = (job: StoredJobDetails, fields: HtmlValue, seen = getJobFacts(job)): Markup =>
  html`<form method="post" class="actions">${hiddenInput("job", `${job.id}`)}${seenInput(seen)}${fields}</form>`;

function rerunFromStepForm(job: StoredJobDetails, row: TimelineRow): HtmlValue {
  if (!isStepEntry(row) || !mayBeRequeued(job.status)) return undefined;
  const submit = button(
    "requeue-from",
    "Run again from this step…",
    `Run again from this step: ${row.name}`,
  );
  return jobActionForm(job, [ASK_FIELD, hiddenInput("steps", encodeFromStep(row.name)), submit]);
}

/** True if some failed attempts may be missing from the stored error history. */
const mayHaveDroppedErrors = ({ attempts, errors }: StoredJobDetails): boolean =>
  errors.length >= MAX_STORED_ERRORS || attempts > errors.length + 1;

const collapsibleSection = (title: string, content: HtmlValue): Markup =>
  html`<details class="part-of-job" id="${title.toLowerCase()}" open><summary><h2>${title}</h2></summary>${content}</details>`;

function outputAndLogSections(
  request: PageRequest,
  { chunks, moreChunks, isCut, log: lines, earlierLines }: StoredOutput,
): Markup {
  const output = html`${textBlock(formatJobOutput(chunks), MAX_PAYLOAD_CHARS)}${moreChunks > 0 && html`<p class="none">And ${formatCount(moreChunks)} more chunks.</p>`}
${isCut && html`<p class="none">The output was truncated at the size limit.</p>`}`;
  const log = html`${earlierLines > 0 && html`<p class="none">And ${formatCount(earlierLines)} earlier lines.</p>`}${logList(request, lines, true)}`;
  return html`${request.showPayloads && chunks.length + moreChunks > 0 && collapsibleSection("Output", output)}
${lines.length + earlierLines > 0 && collapsibleSection("Log", log)}`;
}

function payloadSections({ showPayloads }: PageRequest, job: StoredJobDetails): Markup {
  const { payload, context, result, status } = hidePayloads(job, showPayloads);
  if (payload === undefined)
    return collapsibleSection(
      "Payload",
      html`<p class="none">Payloads, results, step values and output are hidden. Enable <code>showPayloads</code> to show them.</p>`,
    );
  const json = (title: string, value: unknown): Markup =>
    collapsibleSection(title, textBlock(toSanitizedJson(value), MAX_PAYLOAD_CHARS));
  return html`${json("Payload", payload)}${context !== null && json("Context", context)}${status === "done" && json("Result", result)}`;
}
