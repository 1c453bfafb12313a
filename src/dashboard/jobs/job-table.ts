/** The table of jobs that the lists and the search show. */

import type { TaggedJob } from "../../admin/index.js";
import { isNeverDue, type TextSegment } from "../../feature-admin/format.js";
import { getJobTenants } from "../../feature-admin/job-tenants.js";
import { addPreviews, readWaitReasons } from "../../operator/lists/job-list.js";
import type { Mention } from "../../operator/search/mention-matcher.js";
import type { JobState } from "../../row/types.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import {
  badge,
  headings,
  jobSummary,
  relativeTime,
  renderKey,
  renderSentence,
} from "../ui/widgets.js";

/** The timestamp column shown for each job state: its heading and its field. */
const TIME_COLUMN_BY_STATUS = {
  queued: ["Due", "availableAt"],
  running: ["Started", "startedAt"],
  done: ["Done", "finishedAt"],
  failed: ["Failed", "finishedAt"],
  cancelled: ["Cancelled", "finishedAt"],
} as const satisfies Record<JobState, readonly [string, keyof TaggedJob]>;

export const timeHeading = (status: JobState | undefined): string =>
  status === undefined ? "Time" : TIME_COLUMN_BY_STATUS[status][0];

export interface ListedJob extends TaggedJob {
  readonly tenant: string | undefined;
  readonly waitReason: readonly TextSegment[] | undefined;
  /** The start of the payload. Undefined if payloads are hidden. */
  readonly payloadPreview?: string | undefined;
  /** The field in which a search found its text. */
  readonly mention?: Mention | undefined;
}

export async function loadListDetails(
  request: PageRequest,
  jobs: readonly TaggedJob[],
): Promise<readonly ListedJob[]> {
  const tenants = await getJobTenants(
    request.db,
    request.appQueue,
    jobs.map(({ id }) => id),
  );
  const reasons = await readWaitReasons(request, jobs);
  return (await addPreviews(request, jobs, request.showPayloads)).map((job) => ({
    ...job,
    tenant: tenants.get(job.id),
    waitReason: reasons.get(job.id),
  }));
}

export const keyLine = (key: string | null, shownTenant?: string): Markup | false =>
  key !== null && html`<small class="key">Key ${renderKey(key, shownTenant)}</small>`;

/** Renders a job's timestamp, with a badge for what the job is waiting for, if anything. */
function renderJobTime({ waitsFor }: TaggedJob, at: Date, now: Date): Markup {
  if (waitsFor === null) return relativeTime(at, now);
  return html`<span class="badge">${waitsFor}</span>${!isNeverDue(at) && html` ${relativeTime(at, now)}`}`;
}

/**
 * Renders the job and tenant cells of a row. If the job has a `tenant` tag equal to its tenant, the
 * tag is shown only once, in the tenant cell, where it narrows the list.
 */
function jobCells(
  request: PageRequest,
  selection: JobsQuery,
  job: ListedJob,
  hasTenants: boolean,
): Markup {
  const { paths } = request;
  const { tenant: tagged, ...tags } = job.tags;
  const isTagged = tagged !== undefined && tagged === job.tenant;
  const tenant = isTagged
    ? html`<a href="${paths.jobsUrl({ ...selection, limitKey: undefined, tag: `tenant=${tagged}` })}">${tagged}</a>`
    : job.tenant;
  return html`<td class="about"><div>${jobSummary(paths, isTagged ? { ...job, tags } : job)} ${keyLine(job.idempotencyKey, job.tenant)}</div>
${secondLine(request, job)}${mentionLine(job)}</td>${hasTenants && html`<td class="short">${tenant}</td>`}`;
}

/** What does not fit on the line is cut off. The job's page has all of it. */
const secondLine = (
  request: PageRequest,
  { status, lastError, waitReason, payloadPreview }: ListedJob,
): Markup =>
  html`<div class="gist">${[
    lastError !== null &&
      html`<span class="error${status !== "done" && " bad"}">${status === "done" && "Earlier error: "}${lastError}</span>`,
    waitReason && html`<small class="reason">${renderSentence(request, waitReason)}</small>`,
    payloadPreview !== undefined && html`<code class="preview">${payloadPreview}</code>`,
  ]}</div>`;

const mentionLine = ({ mention }: ListedJob): Markup | undefined =>
  mention &&
  html`<div class="mention"><code><bdi>${mention.path}</bdi>: <bdi>${mention.value}</bdi></code></div>`;

export function jobsTable(
  request: PageRequest,
  selection: JobsQuery,
  jobs: readonly ListedJob[],
  isSelectable: boolean,
): Markup {
  const { status } = selection;
  const heading = timeHeading(status);
  // The script joins several pages of mentions into one table, so they need the same columns.
  const isMentions = jobs.some(({ mention }) => mention !== undefined);
  const hasTenants = isMentions || jobs.some(({ tenant }) => tenant !== undefined);
  return html`<table class="job-rows" aria-labelledby="${isMentions ? "mentions-title" : "title"}">
<thead><tr>${isSelectable && html`<th scope="col" class="choice"><span class="unseen">Select</span></th>`}
${headings("Job", hasTenants && "Tenant")}${status === undefined && html`<th scope="col" class="end">State</th>`}
<th scope="col">Queue</th><th scope="col" class="end">Attempts</th><th scope="col" class="end">${heading}</th></tr></thead>
<tbody>${jobs.map((job) => {
    const at = job[TIME_COLUMN_BY_STATUS[job.status][1]];
    return html`<tr id="${isMentions ? "mention" : "job"}-${job.id}">
${isSelectable && html`<td class="choice"><input type="checkbox" name="job" value="${job.id}" aria-label="Select job ${job.id}"></td>`}
${jobCells(request, selection, job, hasTenants)}${status === undefined && html`<td class="end">${badge(job.status)}</td>`}
<td class="short">${job.queue}</td>
<td class="end">${job.attempts} of ${job.maxAttempts}</td>
<td class="end">${job.isBlocked ? html`<span class="badge">blocked</span>` : at && renderJobTime(job, at, request.now)}</td>
</tr>`;
  })}</tbody>
</table>`;
}
