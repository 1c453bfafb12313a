/** The forms that delete a job, and that free the key of one that is gone. Both ask first. */

import { getJobTenants } from "../../feature-admin/job-tenants.js";
import { readRemovedJob } from "../../operator/search/find-jobs.js";
import { encodeFacts, getJobFacts } from "../../operator/seen/facts.js";
import { type Page, type PageRequest, parseJobId } from "../request.js";
import { html } from "../ui/html.js";
import { encodeResults } from "../ui/layout.js";
import { messagePage, renderKey, timeElement } from "../ui/widgets.js";
import { confirmationPage } from "./form-pages.js";

export async function submitDelete(
  request: PageRequest,
  form: URLSearchParams,
): Promise<string | Page> {
  const id = parseJobId(form.get("job"));
  if (form.has("confirmed")) return deleteJob(request, id, form.has("freeKey"));
  const job = await request.admin.getJob(request.db, id);
  if (job === undefined) return encodeResults(["missing"]);
  const { name, status, finishedAt, lastError, idempotencyKey: key } = job;
  const tenant = (await getJobTenants(request.db, request.appQueue, [id])).get(id);
  const keyBox =
    key &&
    html`<p><label><input type="checkbox" name="freeKey">
Also free its idempotency key ${renderKey(key)}, so that the job can be enqueued again</label></p>`;
  const body = html`<p>Job ${id} will be permanently deleted, with its steps, output and result.</p>
<p><b>${name}</b>${tenant !== undefined && html` of the tenant <b>${tenant}</b>`}: ${status}${finishedAt && html` at ${timeElement(finishedAt)}`}.</p>
${status !== "done" && lastError !== null && html`<p>Last error: ${lastError}</p>`}${keyBox}`;
  const fields = { action: "delete", job: String(id), seen: encodeFacts(getJobFacts(job)) };
  return confirmationPage(request, Object.entries(fields), "delete", body);
}

/** Ids can be reused, so this never deletes a stored job. */
export async function submitFreeKey(
  request: PageRequest,
  form: URLSearchParams,
): Promise<string | Page> {
  const id = parseJobId(form.get("job"));
  if ((await request.admin.getJob(request.db, id)) !== undefined)
    return messagePage(409, "Key not freed", `The id ${id} belongs to a job that is still stored.`);
  if (form.has("confirmed")) return deleteJob(request, id, true);
  const keys = (await readRemovedJob(request, id)).pruned.map(
    ({ name, key }) => key && html`Free the key ${renderKey(key)} of <b>${name}</b>? `,
  );
  const body = html`<p>${keys}The same work can then be enqueued again, even if job ${id} has done it. Its stored result and journal entry are deleted.</p>`;
  return confirmationPage(request, form, "free key", body);
}

async function deleteJob(
  { admin, db }: PageRequest,
  id: number,
  freeKey: boolean,
): Promise<string> {
  const answer = await admin.deleteJob(db, id, { freeKey });
  return encodeResults([answer === "deleted" && freeKey ? "key_freed" : answer]);
}
