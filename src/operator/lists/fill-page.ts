/**
 * Fills a page of jobs by calling `listJobs` repeatedly, since one call may return a short page.
 */

import type { QueueAdmin } from "../../admin/admin.js";
import type { JobCounts } from "../../admin/counts/count-jobs-sql.js";
import {
  type JobFilter,
  type JobPage,
  parseListJobsOptions,
  serializeCursor,
} from "../../admin/jobs/job-pages.js";
import { listJobsAmong, MAX_SCANNED_ROWS } from "../../admin/jobs/list-jobs-sql.js";
import type { TaggedJob } from "../../admin/jobs/tag-lookup.js";
import type { PgExecutor } from "../../db/executor.js";
import { allJobNames } from "../../define/earlier-names.js";
import { type AnyJobDefinitions, toExecutor } from "../../feature-admin/arguments.js";
import { findRunningIds } from "../diagnosis/count-due-sql.js";
import { INDEX_BUDGET, type QueueCounts } from "../diagnosis/queue-counts.js";
import type { AdminScope } from "../scope.js";

export interface PageScanOptions extends JobFilter {
  readonly limit: number;
  /**
   * The time budget for filling the page.
   * @default 0, a single `listJobs` call
   */
  readonly fillMs?: number;
}

export interface ListContext {
  readonly definitions?: AnyJobDefinitions;
  /** Tells which queues have running jobs, if too many jobs are unfinished to read them all. */
  readonly readCounts: () => Promise<QueueCounts>;
}

export interface ScannedJobPage extends Pick<JobPage, "next"> {
  readonly jobs: readonly TaggedJob[];
  /**
   * The number of jobs examined if the search stopped before filling the page, otherwise 0.
   *
   * If it is positive and `next` is null, a search for running jobs across all queues stopped after
   * this many jobs per queue and priority. Filtering by one queue may then find more.
   */
  readonly searched: number;
}

/**
 * Like `listJobs`, but keeps scanning until the page is full or the time budget is spent.
 *
 * Finds running jobs in all queues, however many queued jobs sort before them.
 */
export async function listFullJobPage(
  { admin, db, tables }: AdminScope,
  { fillMs = 0, ...filter }: PageScanOptions,
  { definitions = {}, readCounts }: ListContext,
): Promise<ScannedJobPage> {
  const deadlineMs = performance.now() + fillMs;
  if (filter.status !== "running" || filter.queue !== undefined)
    return scanUntilPageFull(admin, db, filter, deadlineMs);
  // The cursor is that of the last job's queue, so either search can continue the other.
  const queue = parseCursorQueue(filter.after);
  const request = { ...parseListJobsOptions({ ...filter, queue }, definitions), queue: null };
  const executor = toExecutor("listJobs", db);
  const ids = await findRunningIds(executor, tables, INDEX_BUDGET);
  if (ids === null) {
    const names = filter.name === undefined ? undefined : allJobNames(definitions, filter.name);
    return fillPageOfRunningJobs(admin, db, filter, { names, deadlineMs, readCounts });
  }
  const { jobs, next } = await listJobsAmong(executor, tables, request, ids);
  const cursor = next && serializeCursor({ ...request, queue: next.queue }, next);
  return {
    jobs,
    next: cursor,
    searched: next && jobs.length < filter.limit ? MAX_SCANNED_ROWS : 0,
  };
}

async function scanUntilPageFull(
  admin: QueueAdmin,
  db: PgExecutor,
  { limit, after, ...filter }: PageScanOptions,
  deadlineMs: number,
): Promise<ScannedJobPage> {
  const jobs: TaggedJob[] = [];
  let cursor = after;
  let calls = 0;
  do {
    const page = await admin.listJobs(db, { ...filter, limit: limit - jobs.length, after: cursor });
    jobs.push(...page.jobs);
    cursor = page.next ?? undefined;
    calls += 1;
  } while (cursor !== undefined && jobs.length < limit && performance.now() < deadlineMs);
  const isScanIncomplete = cursor !== undefined && jobs.length < limit;
  return { jobs, next: cursor ?? null, searched: isScanIncomplete ? calls * MAX_SCANNED_ROWS : 0 };
}

interface RunningScan extends Pick<ListContext, "readCounts"> {
  /** The filter's job name, and its earlier names. */
  readonly names: readonly string[] | undefined;
  readonly deadlineMs: number;
}

/**
 * Fills a page of running jobs, reading only the queues that have some. It leaves each queue once
 * all its running jobs are found, since a million queued jobs may follow them in the index.
 */
async function fillPageOfRunningJobs(
  admin: QueueAdmin,
  db: PgExecutor,
  { after, limit, ...filter }: PageScanOptions,
  { names, deadlineMs, readCounts }: RunningScan,
): Promise<ScannedJobPage> {
  const cursorQueue = parseCursorQueue(after) ?? "";
  const { counts, queues, limit: rowsRead } = await readCounts();
  const named = counts.filter(({ name }) => names?.includes(name) ?? true);
  const running = countRunningByQueue(named, filter);
  const jobs: TaggedJob[] = [];
  for (const queue of [...running.keys()].toSorted().filter((each) => each >= cursorQueue)) {
    const expectedCount = Math.min(limit - jobs.length, running.get(queue) ?? 0);
    const from = queue === cursorQueue ? after : undefined;
    const queueFilter = { ...filter, queue, limit: expectedCount, after: from };
    const page = await scanUntilPageFull(admin, db, queueFilter, deadlineMs);
    jobs.push(...page.jobs);
    if (jobs.length === limit || isScanIncomplete(page, expectedCount, from))
      return { ...page, jobs };
  }
  const mayHaveMore = queues.some((each) => each.running.isAtLeast);
  return { jobs, next: null, searched: mayHaveMore ? rowsRead : 0 };
}

/**
 * Whether a queue may have more running jobs to list: rows remain unread, and fewer than `expected`
 * jobs were found. The exception is a later page (`from` is set) that found none, because earlier
 * pages may have listed them all.
 */
const isScanIncomplete = (
  { jobs, next }: ScannedJobPage,
  expected: number,
  from?: string,
): boolean => next !== null && jobs.length < expected && (from === undefined || jobs.length > 0);

/** Extracts the queue from the filter embedded in a cursor. Undefined without a valid cursor. */
function parseCursorQueue(next = ""): string | undefined {
  try {
    const [[, queue]] = JSON.parse(next) as [[unknown, unknown]];
    return typeof queue === "string" ? queue : undefined;
  } catch {
    return undefined;
  }
}

/** Counts running jobs per queue, including expired leases. Omits queues that have none. */
function countRunningByQueue(
  counts: readonly JobCounts[],
  { phase }: Pick<JobFilter, "phase">,
): ReadonlyMap<string, number> {
  const running = new Map<string, number>();
  for (const { queue, running: leased, lost } of counts) {
    const count = (phase === "lost" ? 0 : leased) + (phase === "leased" ? 0 : lost);
    if (count > 0) running.set(queue, (running.get(queue) ?? 0) + count);
  }
  return running;
}
