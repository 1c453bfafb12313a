/** The form that requeues a job with a corrected payload: `/edit-payload?job=7&name=invoice`. */
import { createOneAndManyMethods } from "../../admin/change-jobs.js";
import type { StoredJob } from "../../admin/index.js";
import { REQUEUE_MESSAGES } from "../../admin/report/result-messages.js";
import { type JobToCorrect, readJobToCorrect } from "../../admin/requeue/correction.js";
import { getFailureHookWarning, requeueCorrected } from "../../admin/requeue/requeue.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { Schema } from "../../define/schema.js";
import { usageError } from "../../errors.js";
import { type HtmlValue, html } from "../html.js";
import { mayUse, type PageRequest, parseJobId } from "../request.js";
import { type JsonForm, type Rejection, resultUrl } from "./json-form.js";

export function editPayloadForm(request: PageRequest): JsonForm {
  const { appQueue, query, paths, admin, db, tables } = request;
  const id = parseJobId(query.get("job"));
  const name = query.get("name") ?? "";
  const schema = findSchema(request, name);
  if (schema === undefined) throw usageError(`No job named "${name}" is defined.`);
  let stored: StoredJob | undefined;
  const loadJob = async (texts: URLSearchParams): Promise<JobToCorrect> => {
    const job = await readJobToCorrect(toExecutor("requeue", db), tables, id);
    if (job === undefined || currentJobName(appQueue.jobs, job.name) !== name)
      throw usageError(`There is no job ${id} named "${name}". It may have been pruned.`);
    if (job.hasSteps) texts.set("hasSteps", "1");
    stored = await admin.getJob(db, id);
    return job;
  };
  return {
    verb: "Requeue",
    name: `${name} #${id}`,
    get intro() {
      return html`${stored && keyAndError(stored)}<p class="none">Replaces the job's payload and runs the job again. The old payload is not kept. Fields that a key or the tenant is derived from cannot change.</p>`;
    },
    backUrl: paths.to({ page: "job", id }),
    fields: [["payload", schema]],
    prefill: loadJob,
    controls: (texts) =>
      html`${(texts.has("hasSteps") || texts.has("steps")) && stepsChoice(texts.get("steps"))}${texts.has("confirmed") && html`<input type="hidden" name="confirmed">`}`,
    async submit({ payload }, texts) {
      const { hasSteps } = await loadJob(texts);
      if (hasSteps && !texts.has("steps"))
        return { status: 400, message: "Choose what happens to the job's steps." };
      return requeue(request, id, payload, texts);
    },
  };
}

const keyAndError = ({ idempotencyKey: key, lastError }: StoredJob): HtmlValue =>
  html`${key !== null && html`<p>Key <code>${key}</code></p>`}${lastError !== null && html`<p>Last error: ${lastError}</p>`}`;

async function requeue(
  { appQueue, db, tables, paths }: PageRequest,
  id: number,
  payload: unknown,
  texts: URLSearchParams,
): Promise<string | Rejection> {
  const steps = texts.get("steps");
  const options = { fromStart: steps === "discard", evenIfHandled: true };
  const warning = texts.has("confirmed")
    ? undefined
    : await getFailureHookWarning(toExecutor("requeue", db), tables, [id], options);
  if (warning !== undefined)
    return {
      status: 409,
      message: html`${warning}<label><input type="checkbox" name="confirmed" required> Requeue anyway</label>`,
    };
  const change = requeueCorrected(appQueue, payload, { ...options, keepSteps: steps === "keep" });
  const [result] = await createOneAndManyMethods(appQueue, "requeue", change).many(db, [id]);
  const { answer = "busy", note } = result ?? {};
  if (answer === "requeued") return resultUrl(paths, id, "corrected");
  const message = `The payload was not saved (${REQUEUE_MESSAGES[answer].summary}). ${note ?? ""}`;
  return { status: 409, message };
}

const STEPS_CHOICES = [
  ["keep", "Keep the completed steps, whose results came from the old payload"],
  ["discard", "Discard them and run every step again, which repeats their side effects"],
] as const;

const stepsChoice = (chosen: string | null): HtmlValue =>
  html`<fieldset><legend>Steps</legend>${STEPS_CHOICES.map(
    ([value, text]) =>
      html`<label><input type="radio" name="steps" value="${value}" required${value === chosen && html` checked`}> ${text}</label>`,
  )}</fieldset>`;

const findSchema = ({ appQueue: { jobs } }: PageRequest, name: string): Schema | undefined =>
  Object.hasOwn(jobs, name) ? jobs[name]?.payload : undefined;

const mayEdit = (request: PageRequest, { name }: StoredJob): boolean =>
  mayUse(request, "edit-payload") &&
  findSchema(request, currentJobName(request.appQueue.jobs, name)) !== undefined;

/** Tells how to reach the form from a job that is waiting for a retry. */
export const editPayloadHint = (request: PageRequest, job: StoredJob): HtmlValue =>
  job.status === "queued" &&
  job.waitsFor === "retry" &&
  mayEdit(request, job) &&
  html`<p class="remark">To correct its payload, cancel the job first, then edit and requeue it.</p>`;

/** The link from a failed or cancelled job's page to the form. */
export function editPayloadLink(request: PageRequest, job: StoredJob): HtmlValue {
  const name = currentJobName(request.appQueue.jobs, job.name);
  const canRequeue = job.status === "failed" || job.status === "cancelled";
  if (!canRequeue || !mayEdit(request, job)) return undefined;
  const url = request.paths.formUrl("edit-payload", { job: String(job.id), name });
  return html` <a class="button" href="${url}">Edit payload and requeue</a>`;
}
