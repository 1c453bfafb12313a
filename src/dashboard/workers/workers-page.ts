/** The page of workers, with the jobs that each has claimed. */

import type { StoredWorker, TaggedJob } from "../../admin/index.js";
import { readWorkers } from "../../operator/diagnosis/read-views.js";
import { hidePayloads } from "../../operator/text/hidden-data.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { jobSummary, relativeTime } from "../ui/widgets.js";

/** Further workers are shown only if they have jobs. */
const MAX_WORKERS_SHOWN = 50;
const MAX_JOBS_UNFOLDED = 8;

export async function workersPage(request: PageRequest): Promise<Page> {
  const { paths, now } = request;
  const { workers, running: found, workerNote } = await readWorkers(request, now);
  const jobs = found.jobs.toSorted((a, b) => Number(a.startedAt) - Number(b.startedAt));
  const alive = workers.filter(({ isAlive }) => isAlive).map(({ id }) => id);
  const note =
    workerNote ??
    "No workers seen in the last 30 seconds. Drains and workers behind a pooler are visible only while they have jobs.";
  const ids = new Set([...alive.slice(0, MAX_WORKERS_SHOWN), ...jobs.map((job) => job.lockedBy)]);
  const omitted = alive.filter((id) => !ids.has(id)).length;
  const rows = [...ids].map((id) => {
    const worker = workers.find((each) => each.id === id);
    const claimed = jobs.filter(({ lockedBy }) => lockedBy === id);
    return html`<tr><th scope="row">${describeWorker(id, worker, now)}</th><td>${jobList(request, claimed)}</td></tr>`;
  });
  const table = html`<table class="workers" aria-labelledby="workers">
<thead><tr><th scope="col">Worker</th><th scope="col">Claimed jobs</th></tr></thead>
<tbody>${rows}</tbody>
</table>
<p class="none">${omitted > 0 && `And ${omitted} more workers. `}A claimed job is running, or is prefetched and waits in its worker for a free slot.</p>`;
  const content = html`<h1 id="workers">Workers</h1>
${alive.length === 0 && html`<p class="none">${note}</p>`}
${
  (found.next !== null || found.searched > 0) &&
  html`<p class="remark">The search stopped early, so some claimed jobs may be missing. \
The <a href="${paths.jobsUrl({ status: "running" })}">list of running jobs</a> can search each queue further.</p>`
}
${rows.length > 0 && table}`;
  return { status: 200, title: "Workers", content };
}

/** Wraps each name in `<bdi>`, so that a right-to-left name does not reorder the others. */
const renderNameList = (names: readonly string[]): readonly Markup[] =>
  names.map((name, index) => html`${index > 0 && ", "}<bdi>${name}</bdi>`);

function describeWorker(id: string | null, worker: StoredWorker | undefined, now: Date): Markup {
  if (id === null) return html`No worker`;
  if (worker === undefined)
    return html`<code>${id}</code> <small class="reason">Not registered: a drain, a worker behind a pooler, or one that has stopped</small>`;
  const { isAlive, seenAt, startedAt, queues, names } = worker;
  return html`<code>${id}</code> ${!isAlive && html`<small class="reason bad">Last seen ${relativeTime(seenAt, now)}</small>`}
<small class="reason">Started ${relativeTime(startedAt, now)}. Queues: ${queues.length === 0 ? "none" : renderNameList(queues)}</small>
<details><summary>Job names</summary><small>${renderNameList(names)}</small></details>`;
}

/** A job may have been claimed after the request began. */
const pastTime = (at: Date, now: Date): Markup => relativeTime(at, at > now ? at : now);

function jobList({ paths, now, showPayloads }: PageRequest, jobs: readonly TaggedJob[]): Markup {
  if (jobs.length === 0) return html`<span class="zero">None found</span>`;
  const items = jobs.map(
    (job) => html`<li id="job-${job.id}">${jobSummary(paths, hidePayloads(job, showPayloads))}
<small>${job.startedAt && html`claimed ${pastTime(job.startedAt, now)}`}</small>
${job.leaseUntil && job.leaseUntil <= now && html`<small class="bad">Lost: its lease expired ${relativeTime(job.leaseUntil, now)}</small>`}</li>`,
  );
  const folded = items.splice(MAX_JOBS_UNFOLDED);
  return html`<ul>${items}</ul>${folded.length > 0 && html`<details><summary>${folded.length} more</summary><ul>${folded}</ul></details>`}`;
}
