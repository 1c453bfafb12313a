/**
 * The form that requeues a job with a corrected payload: `/edit-payload?job=7&name=invoice`. With
 * `&waiting=1` it updates a job that has not started, and never revives one that has ended since.
 *
 * The field `shown` is the hash of the payload that the operator saw. Scripts may omit it.
 */

import type { StoredJob } from "../../admin/index.js";
import { protectNumbers, toSanitizedJson } from "../../admin/json-text.js";
import { describeParentOfCorrected } from "../../admin/requeue/report.js";
import { listStepNames } from "../../admin/story/story.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { Schema } from "../../define/schema.js";
import { usageError } from "../../errors.js";
import { carryOut } from "../../operator/bulk/carry-out.js";
import { type ChangePlan, planUnseen } from "../../operator/bulk/plan.js";
import { previewRequeue } from "../../operator/bulk/requeue-preview.js";
import { type JobToEdit, readJobToEdit } from "../../operator/job/job-run.js";
import { encodeFacts, getJobFacts } from "../../operator/seen/facts.js";
import { ALL_RESULT_MESSAGES } from "../../operator/text/result-messages.js";
import {
  ASK_FIELD,
  encodeFromStep,
  parseFromStep,
  renderRequeuePreview,
} from "../actions/requeue-forms.js";
import { unlessChanged } from "../actions/seen.js";
import { hashText } from "../actions/submit-once.js";
import { mayUse, type PageRequest, parseJobId } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { hiddenInput, renderKey } from "../ui/widgets.js";
import { type JsonForm, type Rejection, resultUrl } from "./json-form.js";

export function editPayloadForm(request: PageRequest): JsonForm {
  const { appQueue, query, paths } = request;
  const id = parseJobId(query.get("job"));
  const name = query.get("name") ?? "";
  const schema = findSchema(request, name);
  if (schema === undefined) throw usageError(`No job named "${name}" is defined.`);
  const isWaiting = query.has("waiting");
  let stored: JobToEdit | undefined;
  const loadJob = async (texts: URLSearchParams): Promise<JobToEdit> => {
    const found = await readJobToEdit(request, id);
    if (found === undefined || currentJobName(appQueue.jobs, found.job.name) !== name)
      throw usageError(`There is no job ${id} named "${name}". It may have been pruned.`);
    stored = found;
    if (found.hasSteps && !isWaiting) storeStepNames(found, texts);
    if (!texts.get("shown")) texts.set("shown", await hashText(found.payloadText));
    if (!texts.get("seen")) texts.set("seen", encodeFacts({ end: getJobFacts(found.job).end }));
    return found;
  };
  return {
    verb: isWaiting ? "Update" : "Requeue",
    name: `${name} #${id}`,
    get intro() {
      return html`${stored && describeJob(stored)}<p class="none">Replaces the job's payload${!isWaiting && " and runs the job again"}. \
A delayed job keeps its time. The old payload is not kept. Fields that a key or the tenant is derived from cannot change.</p>`;
    },
    backUrl: paths.to({ page: "job", id }),
    fields: [["payload", schema]],
    maxPayloadBytes: appQueue.maxPayloadBytes,
    isCorrection: true,
    prefill: async (texts) => ({ payload: readPayload(await loadJob(texts)) }),
    controls: (texts) =>
      html`${["shown", "seen"].map((field) => hiddenInput(field, texts.get(field) ?? ""))}${(texts.has("hasSteps") || texts.has("steps")) && stepsChoice(texts)}${ASK_FIELD}`,
    async submit({ payload }, texts) {
      const job = await loadJob(texts);
      const rejection = await rejectIfChanged(job, texts);
      if (rejection !== undefined) return rejection;
      const update = { options: { payload: payload ?? null }, replaces: job.payloadText };
      if (isWaiting) return save(request, planUnseen({ action: "update", ...update }, [id]), name);
      if (job.hasSteps && !texts.has("steps"))
        return { status: 400, message: "Choose what happens to the job's steps." };
      return unlessChanged(request, texts, { kind: "job", id, action: "requeue" }, (locked) =>
        requeue(locked, job, payload, texts),
      );
    },
  };
}

const readPayload = ({ payloadText }: JobToEdit): unknown =>
  JSON.parse(protectNumbers(payloadText));

/** Shows a payload that the operator has not seen, which the next submission may then replace. */
async function rejectIfChanged(
  job: JobToEdit,
  texts: URLSearchParams,
): Promise<Rejection | undefined> {
  const hash = await hashText(job.payloadText);
  if (texts.get("shown") === hash) return undefined;
  texts.set("shown", hash);
  texts.delete("seen");
  const message = html`Not saved: the payload has changed since you opened this form. Add that change to your text below, and submit again. \
The payload is now <code>${toSanitizedJson(readPayload(job), 0)}</code>`;
  return { status: 409, message };
}

function describeJob({ job: { idempotencyKey: key, lastError }, parent }: JobToEdit): HtmlValue {
  return [
    key !== null && html`<p>Key ${renderKey(key)}</p>`,
    lastError !== null && html`<p>Last error: ${lastError}</p>`,
    parent && html`<p class="remark">${describeParentOfCorrected(parent)}</p>`,
  ];
}

async function requeue(
  request: PageRequest,
  { job: { id, name }, payloadText: replaces }: JobToEdit,
  payload: unknown,
  texts: URLSearchParams,
): Promise<string | Rejection> {
  const steps = texts.get("steps") ?? "";
  const from = parseFromStep(texts);
  const repeats = from !== undefined || steps === "discard";
  const reuseResults = repeats && texts.has("reuseResults");
  const choice = { from, fromStart: steps === "discard", keepSteps: steps === "keep" };
  const options = { ...choice, payload, evenIfHandled: true, reuseResults };
  const plan = planUnseen({ action: "requeue", options, replaces }, [id]);
  return (await askFirst(request, plan, texts, repeats)) ?? save(request, plan, name);
}

/** Names the steps that would run again. A confirmation covers only the choice that it named. */
async function askFirst(
  request: PageRequest,
  plan: ChangePlan,
  texts: URLSearchParams,
  repeatsSteps: boolean,
): Promise<Rejection | undefined> {
  const steps = texts.get("steps") ?? "";
  if (texts.has("ask") ? texts.get("confirmed") === steps : texts.has("confirmed"))
    return undefined;
  const preview = await previewRequeue(request, plan, repeatsSteps && texts.has("ask"));
  if (preview === undefined) return undefined;
  const box = html`<label><input type="checkbox" name="confirmed" value="${steps}" required> Requeue anyway</label>`;
  const isPossible = preview.answers.includes("requeued");
  return { status: 409, message: [renderRequeuePreview(preview, texts), isPossible && box] };
}

async function save(
  request: PageRequest,
  plan: ChangePlan,
  name: string,
): Promise<string | Rejection> {
  const { id = 0, answer = "busy", note } = (await carryOut(request, plan)).results[0] ?? {};
  if (answer === "updated") return resultUrl(request.paths, id, answer);
  if (answer === "requeued") return resultUrl(request.paths, id, "corrected");
  const advice = answer === "started" ? describeCorrection(request.appQueue, name) : "";
  const reason = note ? `. ${note}` : ` (${ALL_RESULT_MESSAGES[answer]?.summary}). ${advice}`;
  return { status: 409, message: `The payload was not saved${reason}` };
}

/** A function can have a thousand steps. The form offers the latest. */
const MAX_STEP_CHOICES = 100;

/** The names travel in the form, so that it can be shown again without a query. */
function storeStepNames({ story }: JobToEdit, texts: URLSearchParams): void {
  texts.set("hasSteps", "1");
  texts.delete("fromStep");
  for (const name of [...new Set(listStepNames(story))].slice(-MAX_STEP_CHOICES))
    texts.append("fromStep", encodeFromStep(name));
}

function stepsChoice(texts: URLSearchParams): HtmlValue {
  const choice = (value: string, text: HtmlValue): HtmlValue =>
    html`<label><input type="radio" name="steps" value="${value}" required${value === texts.get("steps") && html` checked`}> ${text}</label>`;
  const fromStep = (steps: string): HtmlValue => [
    choice(
      steps,
      html`Run again from this step: <b>${parseFromStep(new URLSearchParams({ steps }))}</b>`,
    ),
    hiddenInput("fromStep", steps),
  ];
  return html`<fieldset><legend>Steps</legend>${choice("keep", "Keep the completed steps, whose results came from the old payload")}\
${texts.getAll("fromStep").map(fromStep)}${choice("discard", "Run every step again")}
<p class="none">A step that runs again repeats its side effects. Unfinished waits and child jobs begin again.</p></fieldset>`;
}

const findSchema = ({ appQueue: { jobs } }: PageRequest, name: string): Schema | undefined =>
  Object.hasOwn(jobs, name) ? jobs[name]?.payload : undefined;

const mayEdit = (request: PageRequest, { name }: StoredJob): boolean =>
  mayUse(request, "edit-payload") &&
  findSchema(request, currentJobName(request.appQueue.jobs, name)) !== undefined;

function describeCorrection({ jobs }: PageRequest["appQueue"], name: string): string {
  const followUp = jobs[currentJobName(jobs, name)]?.whenCancelled;
  return followUp === undefined
    ? "To correct its payload, cancel the job first, then edit and requeue it."
    : `Its payload can be corrected once it has failed. Cancelling it would start the follow-up "${followUp}", which may undo its work.`;
}

/** Tells how to reach the form from a job that has started and is waiting, as for a retry. */
export function editPayloadHint(
  request: PageRequest,
  job: StoredJob,
  hasStarted: boolean,
  parentId: number | undefined,
): HtmlValue {
  if (job.status !== "queued" || !hasStarted || !mayEdit(request, job)) return undefined;
  const hint =
    parentId === undefined
      ? describeCorrection(request.appQueue, job.name)
      : `If this job got a wrong value from its parent, cancel job ${parentId} with its children, then edit and requeue that job. If the cancel warns of a follow-up, that may undo their work.`;
  return html`<p class="remark">${hint}</p>`;
}

/** The link to the form from a job that has failed, was cancelled or has not started. */
export function editPayloadLink(
  request: PageRequest,
  job: StoredJob,
  hasStarted: boolean,
): HtmlValue {
  const name = currentJobName(request.appQueue.jobs, job.name);
  const canRequeue = job.status === "failed" || job.status === "cancelled";
  if ((hasStarted && !canRequeue) || !mayEdit(request, job)) return undefined;
  const query = { job: String(job.id), name, ...(!canRequeue && { waiting: "1" }) };
  return html` <a class="button" href="${request.paths.to({ page: "edit-payload" }, query)}">Edit payload${canRequeue && " and requeue"}</a>`;
}
