/** Shows the jobs that are deleted or pruned. */
import { readRemovedJob } from "../../operator/search/find-jobs.js";
import { describeRemoval, type PrunedJob } from "../../operator/search/search-jobs.js";
import { mayUse, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, hiddenInput, messagePage, relativeTime } from "../ui/widgets.js";
import { keyLine } from "./job-table.js";

export const prunedTable = (request: PageRequest, pruned: readonly PrunedJob[]): Markup =>
  html`<h2 id="pruned">No longer in the jobs table</h2>
<table class="jobs" aria-labelledby="pruned">
<thead><tr><th scope="col">Job</th><th scope="col" class="end">Outcome</th><th scope="col" class="end">Finished</th></tr></thead>
<tbody>${pruned.map(
    (job) => html`<tr>
<td>${job.name} <small>#${job.id}</small>${keyLine(job.key)}<small class="reason">${describeRemoval(job)}</small>${job.isKeyInUse && mayUse(request, "delete") && freeKeyForm(job)}</td>
<td class="end"><span class="badge ${job.outcome}">${job.outcome}</span></td>
<td class="end">${relativeTime(new Date(job.finishedMs), request.now)}</td>
</tr>`,
  )}</tbody>
</table>`;

const freeKeyForm = ({ id }: PrunedJob): Markup =>
  html`<form method="post">${hiddenInput("job", String(id))}${button("free-key", "Free key", `Free key of job ${id}`)}</form>`;

/** The page of an id that has no row in the jobs table. */
export async function missingJobPage(request: PageRequest, id: number): Promise<Page> {
  const { pruned, entry } = await readRemovedJob(request, id);
  const wasJustDeleted = /^(deleted|key_freed)-1$/.test(request.query.get("told") ?? "");
  const title = `Job ${id}`;
  if (pruned.length > 0) {
    const content = html`<h1>${title}</h1>${entry && html`<p>${entry}</p>`}${prunedTable(request, pruned)}`;
    return { status: wasJustDeleted ? 200 : 404, title, content };
  }
  if (wasJustDeleted)
    return messagePage(200, title, "This job no longer exists, and holds no idempotency key.");
  const guess = "It may have been deleted, or pruned after the retention period.";
  return messagePage(404, `${title} not found`, entry ?? guess);
}
