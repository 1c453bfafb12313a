/** The form that enqueues a job: `/enqueue?name=report`, with `&job=7` to copy an earlier job. */
import type { StoredJob } from "../../admin/index.js";
import type { ActionDetails } from "../../base/action-event.js";
import { currentJobName } from "../../define/earlier-names.js";
import { parseAnyVersion } from "../../define/parse-payload.js";
import { callDefinition } from "../../enqueue/definition-errors.js";
import { CONFLICTING_JOB_ID, usageError } from "../../errors.js";
import { reportAction } from "../../feature-admin/report-action.js";
import { readJobRun } from "../../operator/job/job-run.js";
import { mayUse, type PageRequest, parseJobId } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { renderTextSegment } from "../ui/widgets.js";
import { type FormValues, type JsonForm, type Rejection, resultUrl } from "./json-form.js";

export function enqueueForm(request: PageRequest): JsonForm {
  const { appQueue, definitions, query, paths, showPayloads } = request;
  const name = query.get("name") ?? "";
  const definition = definitions.get(name);
  if (definition === undefined) throw usageError(`No job named "${name}" is defined.`);
  const id = showPayloads && query.has("job") ? parseJobId(query.get("job")) : undefined;
  const context = appQueue.jobContext?.schema;
  return {
    verb: "Enqueue",
    name,
    intro: html`<p class="none">Adds a job to the queue <b>${definition.queue}</b>. Prefilled ${id ? `from job ${id}` : "with a sample payload"}.</p>`,
    backUrl: paths.to(id ? { page: "job", id } : { page: "definitions" }),
    fields: [["payload", definition.payload], ...(context ? [["context", context] as const] : [])],
    maxPayloadBytes: appQueue.maxPayloadBytes,
    async prefill() {
      const job = id === undefined ? {} : (await readJobRun(request, id, 0))?.job;
      if (job === undefined) throw usageError(`Job ${id} was not found. It may have been pruned.`);
      return job;
    },
    async submit(values) {
      // The queue's own error would advise an option that this form does not have.
      if (
        context &&
        values.context == null &&
        !callDefinition(() => parseAnyVersion(context, null)).ok
      )
        return { status: 400, field: "context", message: "Context is required. Fill it in." };
      return enqueue(request, name, values);
    },
  };
}

async function enqueue(
  request: PageRequest,
  name: string,
  { payload, context = null }: FormValues,
): Promise<string | Rejection> {
  const { appQueue, definitions, db, paths } = request;
  try {
    // A blank context is passed as null, or the job would inherit that of the operator's request.
    const options = appQueue.jobContext && { context };
    const describe = (): ActionDetails => ({ action: "enqueue", target: name });
    const { id, created } = await reportAction(appQueue, db, describe, async ({ jobIds }) => {
      const job = await appQueue.enqueueNow(db, name, payload, options);
      if (job.created || definitions.get(name)?.debounce) jobIds.add(job.id);
      return job;
    });
    if (created) return resultUrl(paths, id, "enqueued");
    if (definitions.get(name)?.debounce) return resultUrl(paths, id, "debounced");
    return await rejectDuplicate(request, id);
  } catch (error) {
    const id: unknown = Object(error)[CONFLICTING_JOB_ID];
    if (typeof id !== "number") throw error;
    return rejectDuplicate(request, id);
  }
}

async function rejectDuplicate(request: PageRequest, id: number): Promise<Rejection> {
  const job = await request.admin.getJob(request.db, id);
  const owner = job
    ? renderTextSegment(request, { kind: "job", id, name: job.name, status: job.status })
    : `job ${id}, which has finished and is no longer stored`;
  const message = html`Not enqueued: the idempotency key belongs to ${owner}. ${adviseOnConflict(job, request.paths.to({ page: "job", id }))}`;
  return { status: 409, message };
}

function adviseOnConflict(job: StoredJob | undefined, url: string): HtmlValue {
  if (job === undefined)
    return html`To enqueue the same work again, <a href="${url}">open that job</a> and free its key.`;
  if (job.status === "failed" || job.status === "cancelled")
    return "Open that job to requeue it, or to delete it and free its key.";
  return "For a new job, change the fields that the key is derived from.";
}

/** The link from a job's page to the form. */
export function enqueueAgainLink(request: PageRequest, job: StoredJob): HtmlValue {
  const name = currentJobName(request.appQueue.jobs, job.name);
  if (!mayUse(request, "enqueue") || !request.definitions.has(name)) return undefined;
  return html`<p class="actions"><a class="button" href="${request.paths.to({ page: "enqueue" }, { name, job: String(job.id) })}">Enqueue another</a></p>`;
}
