/** Fills a page of jobs by as many calls of `listJobs` as that takes. */
import type { PgExecutor } from "../../db/executor.js";
import type { Admin } from "../admin.js";
import type { JobFilter, JobPage } from "../job-pages.js";
import type { JobCounts } from "../sql/count-jobs.js";
import { REACH } from "../sql/list-jobs.js";
import { type ByTags, isByTags, type TaggedJob } from "../tag-lookup.js";

/** Selects the jobs of a page. */
export interface FillFilter extends JobFilter {
  readonly limit: number;
  /**
   * How long to search for jobs that fill the page, in milliseconds. @default 0, a single call of
   * `listJobs`
   */
  readonly fillMs?: number;
}

/** A page, and how many jobs were searched for it. */
export interface FilledPage extends Pick<JobPage, "next"> {
  readonly jobs: readonly TaggedJob[];
  /**
   * How many jobs were searched, if the search ended before the list did. Otherwise 0.
   *
   * Without a `next`, this many jobs of each queue and priority were searched. A filter by queue
   * then finds more.
   */
  readonly searched: number;
}

/**
 * Lists jobs as `listJobs` does, and goes on searching until the page is full or the time is over.
 *
 * It also finds the running jobs of all queues, however many jobs wait in front of them. With tags it
 * lists jobs as `findJobs` does.
 */
export function fillPage(
  admin: Admin,
  db: PgExecutor,
  { fillMs = 0, ...filter }: FillFilter | (ByTags & Pick<FillFilter, "limit" | "after" | "fillMs">),
): Promise<FilledPage> {
  if (isByTags(filter)) return taggedPage(admin, db, filter);
  const untilMs = performance.now() + fillMs;
  const fill = filter.status === "running" && filter.queue === undefined ? fillRunning : fillAny;
  return fill(admin, db, filter, untilMs);
}

async function taggedPage(
  admin: Admin,
  db: PgExecutor,
  { limit, after = "0", ...filter }: ByTags & Pick<FillFilter, "limit" | "after">,
): Promise<FilledPage> {
  const jobs = await admin.findJobs(db, filter, { limit, afterId: Number(after) });
  return { jobs, next: jobs[limit - 1]?.id.toString() ?? null, searched: 0 };
}

async function fillAny(
  admin: Admin,
  db: PgExecutor,
  { limit, after, ...filter }: FillFilter,
  untilMs: number,
): Promise<FilledPage> {
  const jobs: TaggedJob[] = [];
  let cursor = after;
  let calls = 0;
  do {
    const page = await admin.listJobs(db, { ...filter, limit: limit - jobs.length, after: cursor });
    jobs.push(...page.jobs);
    cursor = page.next ?? undefined;
    calls += 1;
  } while (cursor !== undefined && jobs.length < limit && performance.now() < untilMs);
  const isCutShort = cursor !== undefined && jobs.length < limit;
  return { jobs, next: cursor ?? null, searched: isCutShort ? calls * REACH : 0 };
}

/** How many jobs of each queue and priority are searched for running ones. */
const COUNTED = 10_000;

/**
 * Searches only queues that have running jobs, and each only until these are found: a million jobs
 * may wait behind them.
 */
async function fillRunning(
  admin: Admin,
  db: PgExecutor,
  { after, limit, ...filter }: FillFilter,
  untilMs: number,
): Promise<FilledPage> {
  const reached = after === undefined ? "" : queueOf(after);
  // `after` is not valid: `listJobs` throws the right error for that.
  if (reached === undefined)
    return { ...(await admin.listJobs(db, { ...filter, after })), searched: 0 };
  const counts = await admin.countJobs(db, { limit: COUNTED });
  const running = runningByQueue(counts, filter.name);
  const jobs: TaggedJob[] = [];
  for (const queue of [...running.keys()].toSorted().filter((each) => each >= reached)) {
    const wanted = Math.min(limit - jobs.length, running.get(queue) ?? 0);
    const from = queue === reached ? after : undefined;
    const page = await fillAny(
      admin,
      db,
      { ...filter, queue, limit: wanted, after: from },
      untilMs,
    );
    jobs.push(...page.jobs);
    if (jobs.length === limit || isCutShort(page, wanted, from)) return { ...page, jobs };
  }
  return { jobs, next: null, searched: hasMoreOpen(counts) ? COUNTED : 0 };
}

/** Whether a queue has more open jobs than were counted, so that more of them may run. */
function hasMoreOpen(counts: readonly JobCounts[]): boolean {
  const open = new Map<string, number>();
  for (const { queue, due, scheduled, running, lost } of counts)
    open.set(queue, (open.get(queue) ?? 0) + due + scheduled + running + lost);
  return [...open.values()].some((count) => count >= COUNTED);
}

/**
 * Whether there is more after a page. If the page continues an earlier one, the counted jobs may
 * have been on that one.
 */
const isCutShort = (
  { jobs, next }: FilledPage,
  wanted: number,
  from: string | undefined,
): boolean => next !== null && jobs.length < wanted && (from === undefined || jobs.length > 0);

/** The queue in which an earlier page ended. Its `next` begins with its filter. */
function queueOf(next: string): string | undefined {
  try {
    const [[, queue]] = JSON.parse(next) as [[unknown, unknown]];
    return typeof queue === "string" ? queue : undefined;
  } catch {
    return undefined;
  }
}

/** How many jobs run in each queue, lost ones included. Queues without any are left out. */
function runningByQueue(
  counts: readonly JobCounts[],
  only: string | undefined,
): ReadonlyMap<string, number> {
  const running = new Map<string, number>();
  for (const { queue, name, running: held, lost } of counts) {
    if (held + lost === 0 || (only !== undefined && only !== name)) continue;
    running.set(queue, (running.get(queue) ?? 0) + held + lost);
  }
  return running;
}
