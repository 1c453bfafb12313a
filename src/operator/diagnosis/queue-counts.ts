/**
 * Counts the jobs of all queues for `status` and the dashboard, at a bounded cost.
 *
 * A queue's total needs only the index, so it is exact much further than the counts of its job
 * names, which need the rows. Large queues share each budget, so that they cannot crowd out small
 * ones. Beyond the budget, a sample gives an estimate.
 */

import { listWorkers } from "../../admin/controls/sql.js";
import { addCounts, type Count, exactly } from "../../admin/counts/count.js";
import { countJobs, type JobCounts } from "../../admin/counts/count-jobs-sql.js";
import { readUnregisteredRuns } from "../../admin/explain/worker-coverage.js";
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { canReadTable } from "../../row/installed.js";
import {
  countIndexedJobs,
  countRunningJobs,
  type DueEstimate,
  estimateDueJobs,
  type IndexedJobs,
  type RunningJobs,
} from "./count-due-sql.js";
import type { SurveyLimits } from "./survey-waiting-sql.js";

/** This many jobs of each queue and priority are always counted in the index. */
export const SMALL_QUEUE_JOBS = 10_000;
/** A count is repeated only if its limit can grow by this factor. */
const MIN_GROWTH = 1.05;
/** How many due jobs are counted in the index, in all larger queues together: at least 300,000. */
export const INDEX_BUDGET = 301_000 * MIN_GROWTH;
/**
 * How many rows one statement reads in all queues together, and its bounds for each. With many
 * large queues, a job that no worker serves is therefore seen only near the front of its queue.
 */
const ROW_BUDGET = 60_000;
const MIN_ROWS = 200;
const MAX_ROWS = 30_001;

/** The due and the running jobs of a queue, or of one job name in it. */
export interface DueAndRunning {
  readonly due: Count;
  readonly running: Count;
}

export interface QueueCount extends DueAndRunning {
  readonly queue: string;
  readonly names: readonly (DueAndRunning & { readonly name: string })[];
}

export interface QueueCounts {
  readonly counts: readonly JobCounts[];
  readonly queues: readonly QueueCount[];
  readonly indexed: readonly IndexedJobs[];
  /** The `limit` of `countJobs` that was used. */
  readonly limit: number;
  /** The limits with which a survey of the waiting jobs stays within the budget. */
  readonly surveyLimits: SurveyLimits;
}

export interface CountOptions {
  /** @default 1, for callers that need no count of failed jobs */
  readonly failedLimit?: number;
  /** Chooses how many rows to read of each queue and priority, given what the budget allows. */
  readonly chooseLimit?: (allowed: number) => number;
  /**
   * `front` reads only the first rows of each queue, which usually have all its running jobs. `names`
   * also estimates the job names of a backlog whose total is exact. @default "totals"
   */
  readonly depth?: "front" | "totals" | "names";
  /** The queues whose unfinished jobs are counted. @default all */
  readonly queues?: readonly string[] | undefined;
}

/** Returns the highest limit at which scans of these sizes stay within the budget of rows. */
function shareRows(sizes: readonly number[]): number {
  const headRows = sizes.reduce((rows, size) => rows + Math.min(size, SMALL_QUEUE_JOBS), 0);
  // Problems such as an unserved name show only in the rows, so read small queues whole if possible.
  const least = headRows <= INDEX_BUDGET ? SMALL_QUEUE_JOBS : MIN_ROWS;
  let left = ROW_BUDGET;
  for (const [index, size] of sizes.toSorted((a, b) => a - b).entries()) {
    const share = Math.floor(left / (sizes.length - index));
    if (size > share) return Math.max(least, Math.min(MAX_ROWS, share + 1));
    left -= size;
  }
  return MAX_ROWS;
}

/** The survey reads the due jobs a second time, so it gets less if the budget is short. */
function chooseSurveyLimits(indexed: readonly IndexedJobs[]): Omit<SurveyLimits, "skipped"> {
  const share = (side: "due" | "later"): number => shareRows(indexed.map((each) => each[side]));
  const due = share("due") === MAX_ROWS ? MAX_ROWS : Math.ceil(share("due") / 4);
  return { due, later: Math.min(SMALL_QUEUE_JOBS, share("later")) };
}

export async function readQueueCounts(
  executor: Executor,
  tables: TableNames,
  {
    failedLimit = 1,
    chooseLimit = (allowed) => allowed,
    depth = "totals",
    queues,
  }: CountOptions = {},
): Promise<QueueCounts> {
  const indexed = await (depth === "front"
    ? countIndexedJobs(executor, tables, { due_limit: MIN_ROWS, later_limit: 0 }, queues)
    : countInIndex(executor, tables, queues));
  const sizes = indexed.map(
    ({ due, later }) => due + (later > SMALL_QUEUE_JOBS ? MAX_ROWS : later),
  );
  const [limit, blockedLimit] =
    depth === "front"
      ? [MIN_ROWS, 1]
      : [chooseLimit(shareRows(sizes)), chooseLimit(SMALL_QUEUE_JOBS)];
  const limits = { limit, failedLimit, blockedLimit, queues };
  const { counts: read, retryQueues } = await countJobs(executor, tables, limits);
  const byQueue = [...new Set(read.map(({ queue }) => queue))].map((queue) => {
    const counts = read.filter((each) => each.queue === queue);
    const pairs = indexed.filter((each) => each.queue === queue);
    const entries = addCounts(pairs.map(({ due, isAtLeast }) => ({ jobs: due, isAtLeast })));
    const rowsRead = sum(counts, "due") + sum(counts, "running") + sum(counts, "lost");
    const isCut = rowsRead >= limit && counts.some(({ isAtLeast }) => isAtLeast);
    return { queue, counts, entries, isCut };
  });
  const cut = byQueue.filter(({ isCut }) => isCut);
  const running = cut.length > 0 ? await countRunning(executor, tables, cut) : [];
  const needsSample =
    depth !== "front" && cut.some(({ entries }) => depth === "names" || entries.isAtLeast);
  const estimates = needsSample ? await estimateDueJobs(executor, tables) : [];
  const summaries = byQueue.map((each) => {
    const found = running.find(({ queue }) => queue === each.queue);
    return found ? summarizeBacklog(each, found, estimates) : summarizeWhole(each);
  });
  const counts = summaries.flatMap((each) => each.counts);
  const skipped = byQueue.filter(({ queue, isCut }) => !isCut && !retryQueues.has(queue));
  const surveyLimits = {
    ...chooseSurveyLimits(indexed),
    skipped: skipped.map(({ queue }) => queue),
  };
  return { counts, queues: summaries.map(({ total }) => total), indexed, limit, surveyLimits };
}

/** Counts again with a higher limit, as long as the other queues leave enough of the budget. */
async function countInIndex(
  executor: Executor,
  tables: TableNames,
  wanted: readonly string[] | undefined,
): Promise<readonly IndexedJobs[]> {
  let limits = { due_limit: SMALL_QUEUE_JOBS, later_limit: SMALL_QUEUE_JOBS };
  let indexed = await countIndexedJobs(executor, tables, limits, wanted);
  for (;;) {
    const large = indexed.filter(({ isAtLeast }) => isAtLeast);
    const spent = indexed.reduce((jobs, { due }) => jobs + (due > SMALL_QUEUE_JOBS ? due : 0), 0);
    const share = limits.due_limit + (INDEX_BUDGET - spent) / large.length;
    if (large.length === 0 || share < MIN_GROWTH * limits.due_limit) return indexed;
    limits = { ...limits, due_limit: Math.ceil(share) };
    const queues = large.map(({ queue }) => queue);
    const recounted = await countIndexedJobs(executor, tables, limits, queues);
    indexed = [...indexed.filter(({ queue }) => !queues.includes(queue)), ...recounted];
  }
}

/** What the rows at the head of a queue, and its index entries, say about it. */
interface QueueHead {
  readonly queue: string;
  readonly counts: readonly JobCounts[];
  readonly entries: Count;
}

type Running = RunningJobs & Pick<Count, "isAtLeast">;
type Summary = { readonly counts: readonly JobCounts[]; readonly total: QueueCount };

/**
 * No index has the running jobs, so this reads all due rows if the budget allows. Otherwise it relies
 * on the order of claims: running jobs lead their queue, unless a worker skips the names that wait.
 */
async function countRunning(
  executor: Executor,
  tables: TableNames,
  heads: readonly QueueHead[],
): Promise<readonly Running[]> {
  // A role of the app's own may list jobs without these grants.
  for (const table of ["limits", "workers"] as const)
    if (!(await canReadTable(executor, tables, table)))
      return heads.map(({ queue }) => ({ queue, isListed: false, names: [], isAtLeast: true }));
  const entries = addCounts(heads.map((head) => head.entries));
  const readsAll = !entries.isAtLeast && entries.jobs <= INDEX_BUDGET;
  const queues = heads.map(({ queue }) => queue);
  const found = await countRunningJobs(executor, tables, queues, readsAll ? INDEX_BUDGET : 0);
  if (readsAll) return found.map((each) => ({ ...each, isAtLeast: false }));
  const workers = await listWorkers(executor, tables);
  const evidence = { counts: heads.flatMap(({ counts }) => counts), workers };
  const runs = await readUnregisteredRuns(executor, tables, evidence);
  const mayHideSome = ({ queue, counts }: QueueHead): boolean => {
    const waiting = counts.filter(({ due }) => due > 0).map(({ name }) => name);
    const registered = workers.filter((each) => each.isAlive && each.queues.includes(queue));
    // Drains and workers behind a pooler are known only by the jobs that they took past the head.
    const oldestMs = Math.min(...counts.map(({ oldestDueAt }) => Number(oldestDueAt ?? Infinity)));
    const passed = runs.filter(
      (run) =>
        run.queue === queue && (run.reachedMs ?? Infinity) > oldestMs && run.lastRunMs > oldestMs,
    );
    const served =
      registered.length > 0 || sum(counts, "running") > 0
        ? registered.map(({ names }) => names)
        : passed.map(({ name }) => [name]);
    return waiting.length === 0 || served.some((names) => !names.some((n) => waiting.includes(n)));
  };
  const uncertain = new Set(heads.filter(mayHideSome).map(({ queue }) => queue));
  return found.map((each) => ({
    ...each,
    isAtLeast: !each.isListed && uncertain.has(each.queue),
  }));
}

function summarizeWhole({ queue, counts }: QueueHead): Summary {
  const names = counts.map(({ name, due, running }) => ({
    name,
    due: exactly(due),
    running: exactly(running),
  }));
  const [due, running] = [exactly(sum(counts, "due")), exactly(sum(counts, "running"))];
  return { counts, total: { queue, due, running, names } };
}

function summarizeBacklog(
  { queue, counts: head, entries }: QueueHead,
  found: Running,
  allEstimates: readonly DueEstimate[],
): Summary {
  const estimates = allEstimates.filter((each) => each.queue === queue);
  const allNames = new Set(
    [...head, ...found.names, ...estimates].flatMap(({ name }) => name ?? []),
  );
  const counts = [...allNames].map((name): JobCounts => {
    const known = head.find((each) => each.name === name) ?? { ...NO_JOBS, queue, name };
    const leased = found.names.find((each) => each.name === name);
    if (!leased || leased.running + leased.lost <= known.running + known.lost) return known;
    const { running, lost, firstLeaseEndMs } = leased;
    return { ...known, running, lost, oldestLostAt: lost > 0 ? new Date(firstLeaseEndMs) : null };
  });
  const atLeast = (jobs: number, name: string | null, most = Infinity): Count => {
    const estimate = estimates.find((each) => each.name === name)?.jobs;
    if (estimate === undefined) return { jobs, isAtLeast: true };
    const likely = Math.round(Math.max(jobs, Math.min(most, estimate)));
    return { jobs, isAtLeast: true, estimate: likely };
  };
  const runningCount = (jobs: number): Count => ({ jobs, isAtLeast: found.isAtLeast });
  const leased = sum(counts, "running") + sum(counts, "lost");
  const dueJobs = Math.max(sum(counts, "due"), entries.jobs - leased);
  // The index does not show the due jobs of release 0.2.0 as due, until a worker converts them.
  const isAtLeast = entries.isAtLeast || sum(head, "due") > entries.jobs;
  const due = isAtLeast ? atLeast(dueJobs, null) : exactly(dueJobs);
  const names = counts.map(({ name, ...count }) => ({
    name,
    due: atLeast(count.due, name, due.isAtLeast ? due.estimate : due.jobs),
    running: runningCount(count.running),
  }));
  return { counts, total: { queue, due, running: runningCount(sum(counts, "running")), names } };
}

/** For a job name that a backlog hid from `countJobs`. */
export const NO_JOBS = {
  due: 0,
  oldestDueAt: null,
  scheduled: 0,
  blocked: 0,
  running: 0,
  lost: 0,
  oldestLostAt: null,
  failed: 0,
  unreadable: 0,
  limited: 0,
  isAtLeast: true,
  isPaused: false,
} as const;

const sum = <F extends string>(rows: readonly Readonly<Record<F, number>>[], field: F): number =>
  rows.reduce((total, row) => total + row[field], 0);
