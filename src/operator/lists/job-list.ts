/** Reads a page of a list of jobs, for the dashboard and the `jobs` command. */

import { readJobDiagnostics } from "../../admin/explain/diagnostics-sql.js";
import { summarizeWait } from "../../admin/explain/explain-job.js";
import { parseRecentFilter } from "../../admin/jobs/job-pages.js";
import { MAX_SCANNED_ROWS } from "../../admin/jobs/list-jobs-sql.js";
import { isTagSelector, type TaggedJob } from "../../admin/jobs/tag-lookup.js";
import { checkInteger } from "../../base/options.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { type CountOptions, type QueueCounts, readQueueCounts } from "../diagnosis/queue-counts.js";
import type { AdminScope } from "../scope.js";
import { hidePayloads, type Shown } from "../text/hidden-data.js";
import { listFullJobPage, type ScannedJobPage } from "./fill-page.js";
import {
  type CountRequest,
  type CountScope,
  countList,
  type ListCounts,
  type ListFilter,
  type ListScope,
} from "./list-counts.js";
import { readPayloadPreviews } from "./payload-previews-sql.js";
import { listRecentJobs, listRecentJobsByName } from "./recent-jobs-sql.js";

export interface ListRequest extends CountRequest {
  readonly limit: number;
  /** The time budget for filling the page. */
  readonly fillMs: number;
  /** A live refresh does not search for a rare name. */
  readonly isRefresh?: boolean;
}

export interface JobList extends ScannedJobPage, ListCounts {
  /** Whether the list of all states needed more than one scan. */
  readonly isLong?: boolean;
}

/** @throws {QueueError} `INVALID_OPTION` if a filter or the cursor is invalid. */
export async function readJobList(
  scope: ListScope,
  filter: ListFilter,
  request: ListRequest,
): Promise<JobList> {
  const { db, tables } = scope;
  const { status, phase, queue } = filter;
  const queues = queue === undefined ? undefined : [queue];
  // A list of running jobs needs their total, unless it has them all. Other lists need only the
  // figure for one link, which is not worth reading a backlog for.
  let depth: NonNullable<CountOptions["depth"]> =
    phase === "due" ? "names" : status === "running" ? "totals" : "front";
  let counted: Promise<QueueCounts> | undefined;
  const readCounts = (): Promise<QueueCounts> =>
    (counted ??= readQueueCounts(toExecutor("listJobs", db), tables, { depth, queues }));
  const counting = { ...scope, readCounts };
  const page = await readPage(counting, filter, request);
  const isWhole = page.next === null && request.after === undefined;
  if (status === "running" && phase === undefined && isWhole) depth = "front";
  return { ...page, ...(await countList(counting, filter, request, page)) };
}

async function readPage(
  scope: CountScope,
  filter: ListFilter,
  request: ListRequest,
): Promise<Omit<JobList, keyof ListCounts>> {
  const { admin, db, appQueue, readCounts } = scope;
  const { after, limit, fillMs } = request;
  if (isTagSelector(filter)) {
    const jobs = await admin.findJobs(db, filter, { limit, afterId: Number(after ?? 0) });
    return { jobs, next: jobs[limit - 1]?.id.toString() ?? null, searched: 0 };
  }
  const { status } = filter;
  if (status === undefined) return fillRecentPage(scope, filter, request);
  const context = { definitions: appQueue.jobs, readCounts };
  return listFullJobPage(scope, { ...filter, status, after, limit, fillMs }, context);
}

async function fillRecentPage(
  { db, tables, appQueue }: ListScope,
  filter: ListFilter,
  { after, limit, fillMs, isRefresh }: ListRequest,
): Promise<Omit<JobList, keyof ListCounts>> {
  const before = Number(after ?? Number.MAX_SAFE_INTEGER);
  checkInteger("before", before, 1, Number.MAX_SAFE_INTEGER);
  const deadlineMs = performance.now() + fillMs;
  const request = { ...parseRecentFilter(filter, appQueue.jobs), before, limit };
  const executor = toExecutor("listJobs", db);
  const jobs: TaggedJob[] = [];
  for (let scans = 1; ; scans += 1) {
    const page = await listRecentJobs(executor, tables, request);
    jobs.push(...page.jobs);
    const searched = page.next !== null && jobs.length < limit ? scans * MAX_SCANNED_ROWS : 0;
    Object.assign(request, { before: Number(page.next), limit: limit - jobs.length });
    const mayBeRare = searched === MAX_SCANNED_ROWS && !isRefresh;
    const rest = mayBeRare && (await listRecentJobsByName(executor, tables, request));
    if (rest) return { jobs: [...jobs, ...rest.jobs], next: rest.next, searched: 0, isLong: true };
    if (searched === 0 || performance.now() >= deadlineMs)
      return { jobs, next: page.next, searched, isLong: scans > 1 };
  }
}

/** Adds the start of each job's payload, or else removes what must stay hidden. */
export async function addPreviews(
  { db, tables }: AdminScope,
  jobs: readonly TaggedJob[],
  showPayloads: boolean,
): Promise<readonly Shown<TaggedJob & { readonly payloadPreview: string | undefined }>[]> {
  const ids = showPayloads ? jobs.map(({ id }) => id) : [];
  const previews = await readPayloadPreviews(toExecutor("listJobs", db), tables, ids);
  return jobs.map((job) =>
    hidePayloads({ ...job, payloadPreview: previews.get(job.id) }, showPayloads),
  );
}

/** Maps the ids of the queued jobs to a line that says why they wait. */
export async function readWaitReasons(
  { db, tables }: AdminScope,
  jobs: readonly TaggedJob[],
): Promise<ReadonlyMap<number, ReturnType<typeof summarizeWait>>> {
  const ids = jobs.flatMap(({ id, status }) => (status === "queued" ? id : []));
  if (ids.length === 0) return new Map();
  const found = await readJobDiagnostics(toExecutor("listJobs", db), tables, ids, false);
  return new Map(found.map((each) => [each.job.id, summarizeWait(each)]));
}
