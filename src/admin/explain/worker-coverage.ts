/**
 * Decides which jobs have no worker, for `doctor`, `status` and the dashboard.
 *
 * Drains and workers behind a pooler do not register, so they are inferred from the jobs that they
 * ran. While there are signs of them, a job has no worker only once it has waited unusually long.
 */

import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { formatRelativeTime } from "../../feature-admin/format.js";
import type { StoredWorker } from "../controls/sql.js";
import type { JobCounts } from "../counts/count-jobs-sql.js";
import { HEARTBEAT_SLACK_MS, type RecentRuns, readRecentRuns } from "./recent-runs-sql.js";

/** What is known about jobs and workers at one point in time. */
export interface WorkerEvidence {
  readonly now: Date;
  readonly counts: readonly JobCounts[];
  readonly workers: readonly StoredWorker[];
  /** The result of {@link readUnregisteredRuns}. */
  readonly unregisteredRuns?: readonly RecentRuns[];
}

type JobKind = Pick<JobCounts, "queue" | "name">;

/** Bounds on how long a due job may wait for an unregistered worker before it is reported. */
const MIN_PATIENCE_MS = 60_000;
const MAX_PATIENCE_MS = 2 * 3_600_000;

/** Reads the recent runs that no registered worker accounts for, unless they cannot matter. */
export async function readUnregisteredRuns(
  executor: Executor,
  tables: TableNames,
  evidence: Pick<WorkerEvidence, "counts" | "workers">,
): Promise<readonly RecentRuns[]> {
  const { workers } = evidence;
  if (workers.some(({ isAlive }) => isAlive) && findUnregistered(evidence).length === 0) return [];
  const runs = await readRecentRuns(executor, tables);
  const mayHaveRun = (worker: StoredWorker, run: RecentRuns): boolean =>
    isServed([worker], run) &&
    (worker.isAlive || run.lastRunMs < Number(worker.seenAt) + HEARTBEAT_SLACK_MS);
  return runs.filter((run) => !workers.some((worker) => mayHaveRun(worker, run)));
}

/** Finds the (queue, job name) pairs that have unfinished jobs but no worker. */
export function findJobsWithoutWorker(evidence: WorkerEvidence): readonly JobCounts[] {
  const { now, unregisteredRuns: runs = [] } = evidence;
  const idle = findUnregistered(evidence).filter(({ running }) => running === 0);
  if (runs.length === 0) return idle;
  return idle.filter((count) => {
    const sinceMs = neglectedSinceMs(count, evidence);
    const ofQueue = runs.filter(({ queue }) => queue === count.queue);
    // A queue without runs may be served by another queue's drain, until that passes it over.
    const relevant = ofQueue.length > 0 ? ofQueue : runs.filter((run) => run.lastRunMs < sinceMs);
    return Number(now) - sinceMs > patienceMs(relevant);
  });
}

/** Says that unregistered workers are active. Undefined if none ran a job lately. */
export function describeUnregisteredWorkers(evidence: WorkerEvidence): string | undefined {
  const { now, counts, unregisteredRuns: runs = [] } = evidence;
  const isRunning = counts.some(({ running }) => running > 0) && runs.length > 0;
  const lastRunMs = Math.min(Number(now), Math.max(...runs.map((run) => run.lastRunMs)));
  const isRecent = runs.some((run) => Number(now) - run.lastRunMs <= patienceMs([run]));
  if (!isRunning && !isRecent) return undefined;
  return `No worker is registered, but a job ran ${formatRelativeTime(new Date(lastRunMs), now)}. Drains and workers behind a pooler do not register.`;
}

/** Whether any of these workers is registered for such jobs. */
export const isServed = (
  workers: readonly Pick<StoredWorker, "queues" | "names">[],
  { queue, name }: JobKind,
): boolean => workers.some(({ queues, names }) => names.includes(name) && queues.includes(queue));

/** The pairs with unfinished jobs that no live, registered worker serves. */
function findUnregistered(evidence: Pick<WorkerEvidence, "counts" | "workers">): JobCounts[] {
  const alive = evidence.workers.filter(({ isAlive }) => isAlive);
  return evidence.counts
    .filter(({ due, scheduled, blocked, lost }) => due + scheduled + blocked + lost > 0)
    .filter((count) => !isServed(alive, count));
}

/** Twice the usual gap, so that it adapts to how often a drain is called. */
const patienceMs = (runs: readonly RecentRuns[]): number =>
  Math.min(MAX_PATIENCE_MS, Math.max(MIN_PATIENCE_MS, ...runs.map((run) => 2 * run.usualGapMs)));

/** Since when jobs have been waiting with no progress toward them. Infinity if none is waiting. */
function neglectedSinceMs(count: JobCounts, evidence: WorkerEvidence): number {
  const { now, counts, unregisteredRuns = [] } = evidence;
  if (count.isPaused) return Infinity;
  const dueMs = Number(count.oldestDueAt ?? Infinity);
  const sinceMs = Math.min(dueMs, Number(count.oldestLostAt ?? Infinity));
  const isInQueue = ({ queue }: JobKind): boolean => queue === count.queue;
  const runs = unregisteredRuns.filter(isInQueue);
  // Other job names count as progress only until a worker takes one that was behind these jobs.
  const isPassedOver = runs.some(({ reachedMs }) => (reachedMs ?? Infinity) > sinceMs);
  const isBusy = runs.length > 0 && counts.some((each) => isInQueue(each) && each.running > 0);
  if (isBusy && !isPassedOver) return Number(now);
  const progress = runs.filter(({ name }) => !isPassedOver || name === count.name);
  return Math.max(sinceMs, ...progress.map(({ lastRunMs }) => lastRunMs));
}
