/** The overview's table of queues, and the aggregation of its job counts. */
import type { JobCounts, PausedQueue, StoredWorker } from "../../admin/index.js";
import type { WaitingCounts } from "../../admin/sql/survey-waiting.js";
import { formatDuration } from "../../admin-shared/format.js";
import { COUNTED_JOBS, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, DIMMED_ZERO, formatCount, relativeTime } from "../ui/widgets.js";

/** The table of queues, with the job names in each. */
export function queueTable(request: PageRequest, queues: readonly QueueSummary[]): Markup {
  return html`<table class="queues" aria-labelledby="queues">
<thead><tr><th scope="col">Queue</th><th scope="col">Due</th><th scope="col">Oldest</th><th scope="col" class="wide">Running</th><th scope="col" class="wide">Scheduled</th><th scope="col" class="wide">Blocked</th><th scope="col">Failed</th><th scope="col" class="wide">Workers</th>${request.mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
${queues.map((summary) => queueRows(request, summary))}
</table>`;
}

function queueRows(request: PageRequest, summary: QueueSummary): Markup {
  const { queue, pausedAt, names } = summary;
  const isPaused = pausedAt !== null;
  // The job name's own totals also show if none of the queue's workers has its handler.
  const only = names.length === 1 ? names[0] : undefined;
  const [action, label] = isPaused ? ["resume-queue", "Resume"] : ["pause-queue", "Pause"];
  return html`<tbody>
<tr>
<th scope="row">${queue}${only && html` <small class="only">${only.name}</small>`}${isPaused && html` <span class="badge paused">paused</span> <small>${relativeTime(pausedAt, request.now)}</small>`}${(only ?? summary).hasNoWorker && html`<small class="bad narrow">no worker</small>`}</th>
${jobCountCells(request, only ?? summary, { queue, isPaused })}
${request.mayAct && html`<td><form method="post"><input type="hidden" name="name" value="${queue}">${button(action, label, `${label} ${queue}`)}</form></td>`}
</tr>
${
  !only &&
  names.map(
    (tally) => html`<tr class="part">
<th scope="row">${tally.name}</th>
${jobCountCells(request, tally, { queue, name: tally.name, isPaused })}
${request.mayAct && html`<td></td>`}
</tr>`,
  )
}
</tbody>`;
}

/** The queue and job name of a row. */
interface QueueRowScope {
  readonly queue: string;
  readonly name?: string;
  readonly isPaused: boolean;
}

const NONE_COUNTED = "None among the jobs counted";

function jobCountCells(
  { paths, now }: PageRequest,
  tally: JobTotals,
  scope: QueueRowScope,
): Markup {
  const { isPaused, ...filter } = scope;
  const { due, oldestDueAt, running, lost, scheduled, blocked, failed, workers, isCapped } = tally;
  const countLink = (
    count: number,
    figure: keyof typeof COUNTED_JOBS,
    isAtLeast: boolean,
  ): Markup => {
    const href = paths.jobsUrl({ ...COUNTED_JOBS[figure], ...filter });
    if (count > 0) return html`<a href="${href}">${formatCount(count, isAtLeast)}</a>`;
    return isAtLeast
      ? html`<a href="${href}" title="${NONE_COUNTED}" aria-label="${NONE_COUNTED}">–</a>`
      : DIMMED_ZERO;
  };
  return html`<td>${countLink(due, "due", isCapped.due)}</td>
<td>${oldestDueAt && formatDuration(Number(now) - Number(oldestDueAt))}</td>
<td class="wide">${countLink(running, "running", isCapped.due)}${lost > 0 && html` <small class="bad">+${lost} lost</small>`}</td>
<td class="wide">${countLink(scheduled, "scheduled", isCapped.scheduled)}${tally.retrying > 0 && html` <small class="retrying">+${formatCount(tally.retrying)} retrying</small>`}</td>
<td class="wide">${countLink(blocked, "blocked", isCapped.blocked)}</td>
<td>${countLink(failed, "failed", isCapped.failed)}</td>
<td class="wide">${tally.hasNoWorker ? html`<strong class="bad">none</strong>` : !isPaused && workers}</td>`;
}

/** Job counts for one queue, for one job name in a queue, or for all queues. */
export interface JobTotals extends Pick<JobCounts, CountField | "oldestDueAt"> {
  /** Jobs that wait for a retry. They do not count as `scheduled`, but may count as `due`. */
  readonly retrying: number;
  /** How many workers serve these jobs. */
  readonly workers: number;
  /** True if jobs are waiting but no known worker can run them. */
  readonly hasNoWorker: boolean;
  /** Which counts reached their cap and so are lower bounds. */
  readonly isCapped: Readonly<Record<"due" | "scheduled" | "blocked" | "failed", boolean>>;
}

interface QueueSummary extends JobTotals {
  readonly queue: string;
  readonly pausedAt: Date | null;
  readonly names: readonly (JobTotals & { readonly name: string })[];
}

interface QueueSummaryInput {
  readonly counts: readonly JobCounts[];
  readonly waiting: readonly WaitingCounts[];
  /** The elements of `counts` that have no worker. */
  readonly unserved: readonly JobCounts[];
  readonly paused: readonly PausedQueue[];
  readonly workers: readonly StoredWorker[];
  /** The cap that was applied when counting each queue's unfinished or blocked jobs. */
  readonly limit: number;
  /** The cap that was applied when counting failed jobs across all queues. */
  readonly failedLimit: number;
}

/**
 * Aggregates job counts per queue, per job name and overall.
 *
 * @param definedQueues The queues of the app's job definitions, even those without jobs.
 */
export function summarizeQueues(
  definedQueues: readonly string[],
  input: QueueSummaryInput,
): { total: JobTotals; queues: readonly QueueSummary[] } {
  const { paused, workers, limit, failedLimit } = input;
  const counts = mergeCounts(input);
  const isFailedCapped = sum(counts, "failed") >= failedLimit;
  const tally = (rows: readonly NameCounts[], servedBy: readonly StoredWorker[]): JobTotals => ({
    due: sum(rows, "due"),
    oldestDueAt: earliestDueAt(rows),
    running: sum(rows, "running"),
    lost: sum(rows, "lost"),
    scheduled: sum(rows, "scheduled") - sum(rows, "backingOff"),
    retrying: sum(rows, "retrying"),
    blocked: sum(rows, "blocked"),
    failed: sum(rows, "failed"),
    workers: servedBy.length,
    hasNoWorker: servedBy.length === 0 && rows.some(({ isUnserved }) => isUnserved),
    isCapped: {
      // Counting reads due and running jobs first, so later jobs cannot crowd them out.
      due:
        rows.some(({ isAtLeast }) => isAtLeast) &&
        sum(rows, "due") + sum(rows, "running") + sum(rows, "lost") >= limit,
      scheduled: sum(rows, "scheduled") >= limit,
      blocked: sum(rows, "blocked") >= limit,
      failed: isFailedCapped,
    },
  });
  const usedQueues = [...counts, ...paused].map(({ queue }) => queue);
  const queues = [...new Set([...definedQueues, ...usedQueues])].sort().map((queue) => {
    const rows = counts.filter((count) => count.queue === queue);
    const queueWorkers = workers.filter((worker) => worker.queues.includes(queue));
    const totals = tally(rows, queueWorkers);
    const pausedAt = paused.find((pause) => pause.queue === queue)?.pausedAt ?? null;
    const names = rows.map((count) => {
      const servedBy = queueWorkers.filter((worker) => worker.names.includes(count.name));
      // If counting stopped early in this queue, the count of every job name is a lower bound.
      return { ...tally([count], servedBy), isCapped: totals.isCapped, name: count.name };
    });
    return { ...totals, queue, pausedAt, names } satisfies QueueSummary;
  });
  const isCapped = {
    due: queues.some((queue) => queue.isCapped.due),
    scheduled: queues.some((queue) => queue.isCapped.scheduled),
    blocked: queues.some((queue) => queue.isCapped.blocked),
    failed: isFailedCapped,
  };
  return { total: { ...tally(counts, workers), isCapped }, queues };
}

type CountField = "due" | "running" | "lost" | "scheduled" | "blocked" | "failed";

interface NameCounts
  extends WaitingCounts,
    Pick<JobCounts, CountField | "oldestDueAt" | "isAtLeast"> {
  readonly isUnserved: boolean;
}

/** Adds the survey's counts, including the job names that a backlog hid from `countJobs`. */
function mergeCounts({ counts, waiting, unserved }: QueueSummaryInput): readonly NameCounts[] {
  const toKey = ({ queue, name }: JobCounts | WaitingCounts): string =>
    JSON.stringify([queue, name]);
  const merged = new Map<string, NameCounts>();
  for (const count of counts) {
    const isUnserved = unserved.includes(count);
    merged.set(toKey(count), { ...count, backingOff: 0, retrying: 0, isUnserved });
  }
  for (const count of waiting) {
    const known = merged.get(toKey(count));
    merged.set(toKey(count), { ...NO_JOBS, ...known, ...count });
  }
  return [...merged.values()];
}

const NO_JOBS = {
  due: 0,
  oldestDueAt: null,
  running: 0,
  lost: 0,
  blocked: 0,
  failed: 0,
  isAtLeast: false,
  isUnserved: false,
};

const sum = (
  counts: readonly NameCounts[],
  field: CountField | "backingOff" | "retrying",
): number => counts.reduce((total, count) => total + count[field], 0);

const earliestDueAt = (counts: readonly NameCounts[]): Date | null =>
  counts.reduce<Date | null>(
    (first, { oldestDueAt: at }) => (at !== null && (first === null || at < first) ? at : first),
    null,
  );
