/** Adds up the overview's job counts for each job name, for each queue, and overall. */

import { earliestDueAt } from "../../admin/alarms/incident.js";
import { addCounts, type Count, exactly } from "../../admin/counts/count.js";
import type { JobCounts, StoredWorker } from "../../admin/index.js";
import { hasUnreadJobs } from "../../operator/diagnosis/job-sets.js";
import {
  type DueAndRunning,
  NO_JOBS,
  SMALL_QUEUE_JOBS,
} from "../../operator/diagnosis/queue-counts.js";
import type { OverviewReading } from "../../operator/diagnosis/read-views.js";
import type { WaitingCounts } from "../../operator/diagnosis/survey-waiting-sql.js";

/** Job counts for one queue, for one job name in a queue, or for all queues. */
export interface JobTotals extends DueAndRunning, Pick<JobCounts, "lost" | "oldestDueAt"> {
  readonly scheduled: Count;
  readonly blocked: Count;
  readonly failed: Count;
  /** Jobs that wait for a retry. They do not count as `scheduled`, but may count as `due`. */
  readonly retrying: number;
  /** How many workers serve these jobs. */
  readonly workers: number;
  /** True if jobs are waiting but no known worker can run them. */
  readonly hasNoWorker: boolean;
}

export interface QueueSummary extends JobTotals {
  readonly queue: string;
  readonly pausedAt: Date | null;
  readonly names: readonly (JobTotals & { readonly name: string })[];
}

interface QueueSummaryInput extends OverviewReading {
  /** The cap that was applied when counting failed jobs across all queues. */
  readonly failedLimit: number;
}

/** @param definedQueues The queues of the app's job definitions, even those without jobs. */
export function summarizeQueues(
  definedQueues: readonly string[],
  input: QueueSummaryInput,
): { total: JobTotals; queues: readonly QueueSummary[] } {
  const { pausedQueues, throttles, failedLimit } = input;
  const workers = input.workers.filter(({ isAlive }) => isAlive);
  const counts = mergeCounts(input);
  const isFailedCapped = sum(counts, "failed") >= failedLimit;
  const usedQueues = [...counts, ...pausedQueues, ...throttles].map(({ queue }) => queue);
  const queues = [...new Set([...definedQueues, ...usedQueues])].sort().map((queue) => {
    const rows = counts.filter((count) => count.queue === queue);
    return summarizeQueue(queue, rows, input, isFailedCapped);
  });
  const add = (figure: "due" | "running" | "scheduled" | "blocked"): Count =>
    addCounts(queues.map((queue) => queue[figure]));
  const total = {
    ...sumUncapped(counts, workers),
    due: add("due"),
    running: add("running"),
    scheduled: add("scheduled"),
    blocked: add("blocked"),
    failed: { jobs: sum(counts, "failed"), isAtLeast: isFailedCapped },
  };
  return { total, queues };
}

function summarizeQueue(
  queue: string,
  all: readonly NameCounts[],
  input: QueueSummaryInput,
  isFailedCapped: boolean,
): QueueSummary {
  const counted = input.queues.find((each) => each.queue === queue);
  const workers = input.workers.filter(({ isAlive, queues }) => isAlive && queues.includes(queue));
  const later = input.indexed.filter((each) => each.queue === queue).map((each) => each.later);
  const isScheduledCapped = later.some((jobs) => jobs >= input.surveyLimits.later);
  // If counting stopped early in this queue, the count of every job name is a lower bound.
  const tally = (rows: readonly NameCounts[], servedBy: readonly StoredWorker[]) => ({
    ...sumUncapped(rows, servedBy),
    due: { jobs: 0, isAtLeast: hasUnreadJobs(input, queue) },
    running: { jobs: 0, isAtLeast: counted?.running.isAtLeast ?? false },
    scheduled: {
      jobs: sum(rows, "scheduled") - sum(rows, "backingOff"),
      isAtLeast: isScheduledCapped,
    },
    blocked: { jobs: sum(rows, "blocked"), isAtLeast: sum(all, "blocked") >= SMALL_QUEUE_JOBS },
    failed: { jobs: sum(rows, "failed"), isAtLeast: isFailedCapped },
  });
  const names = all.map((row) => {
    const servedBy = workers.filter((worker) => worker.names.includes(row.name));
    const ofName = counted?.names.find(({ name }) => name === row.name);
    return { ...tally([row], servedBy), ...ofName, name: row.name };
  });
  const totals = { ...tally(all, workers), ...counted };
  // Retries are due soon. So if the survey met none, nearly all of the later jobs are scheduled.
  const hasEstimate =
    isScheduledCapped && sum(all, "backingOff") === 0 && Math.max(...later) <= SMALL_QUEUE_JOBS;
  const estimate = hasEstimate ? addCounts(later.map(exactly)).jobs : undefined;
  const pausedAt = input.pausedQueues.find((pause) => pause.queue === queue)?.pausedAt ?? null;
  return { ...totals, scheduled: { ...totals.scheduled, estimate }, queue, pausedAt, names };
}

const sumUncapped = (rows: readonly NameCounts[], servedBy: readonly StoredWorker[]) => ({
  oldestDueAt: earliestDueAt(rows),
  lost: sum(rows, "lost"),
  retrying: sum(rows, "retrying"),
  workers: servedBy.length,
  hasNoWorker: servedBy.length === 0 && rows.some(({ isUnserved }) => isUnserved),
});

interface NameCounts
  extends WaitingCounts,
    Pick<JobCounts, "lost" | "blocked" | "failed" | "oldestDueAt"> {
  readonly isUnserved: boolean;
}

/** Adds the survey's counts, including the job names that a backlog hid from `countJobs`. */
function mergeCounts({ counts, survey, unserved }: QueueSummaryInput): readonly NameCounts[] {
  const toKey = ({ queue, name }: JobCounts | WaitingCounts): string =>
    JSON.stringify([queue, name]);
  const merged = new Map<string, NameCounts>();
  for (const count of counts) {
    const isUnserved = unserved.includes(count);
    merged.set(toKey(count), { ...count, backingOff: 0, retrying: 0, isUnserved });
  }
  for (const count of survey.counts) {
    const known = merged.get(toKey(count));
    merged.set(toKey(count), { ...NO_JOBS, isUnserved: false, ...known, ...count });
  }
  return [...merged.values()];
}

const sum = (
  counts: readonly NameCounts[],
  field: "lost" | "scheduled" | "blocked" | "failed" | "backingOff" | "retrying",
): number => counts.reduce((total, count) => total + count[field], 0);
