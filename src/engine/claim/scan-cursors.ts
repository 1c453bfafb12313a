/**
 * A worker keeps one scan cursor per (queue, priority) pair, marking the position up to which jobs
 * have been claimed. Claims start at the cursor, so they skip the dead index entries that
 * accumulate while an old transaction is open (ADR 0010).
 *
 * A cursor is only an in-memory optimization and never hides a job: periodic scans also read before
 * it.
 *
 * A cursor includes the job id. All jobs of an enqueue batch are due at the same microsecond, so a
 * timestamp alone could not advance through them.
 */

import type { QueuePriority, SortPosition } from "./request.js";
import { type ClaimedJob, type ClaimResult, jobsClaimedInOrder } from "./result.js";

/**
 * How far the due time from which claims start reading stays behind the current time. A job whose
 * enqueue takes longer than this to commit may be skipped, and is then found by a recovery scan.
 */
const LATE_COMMIT_MARGIN_US = 1_000_000;
/**
 * If a cursor is this far ahead of the server's clock, the clock must have been set back. The
 * cursor is then reset.
 */
const CLOCK_ROLLBACK_LIMIT_US = 10_000_000;

/** All priorities, most urgent first. */
export const PRIORITIES = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9] as const;

/**
 * Tracks the cursor of each of a worker's (queue, priority) pairs. All start unset, so the first
 * claim reads from the beginning.
 */
export function createScanCursors(queues: readonly string[]) {
  const cursors = new Map<string, SortPosition>();
  let firstQueueIndex = 0;
  const buildPairs = (ordered: readonly string[]): readonly QueuePriority[] =>
    PRIORITIES.flatMap((priority) =>
      ordered.map((queue) => {
        const cursor = cursors.get(queuePriorityKey({ queue, priority })) ?? null;
        return { queue, priority, cursor };
      }),
    );
  const advance = (id: string, reached: SortPosition): void => {
    const position = cursors.get(id);
    if (position === undefined || isAfter(reached, position)) cursors.set(id, reached);
  };
  return {
    /**
     * The (queue, priority) pairs for the next claim, by priority. The queue order rotates on each
     * call, for fairness, unless `first` names the queue to start with.
     */
    nextPairs(first?: string): readonly QueuePriority[] {
      firstQueueIndex =
        first === undefined ? (firstQueueIndex + 1) % queues.length : queues.indexOf(first);
      return buildPairs([...queues.slice(firstQueueIndex), ...queues.slice(0, firstQueueIndex)]);
    },
    /** All (queue, priority) pairs, in a fixed order. */
    pairs: (): readonly QueuePriority[] => buildPairs(queues),
    reset: (): void => cursors.clear(),
    /** Advances the cursors from the result of a claim over `pairs`. */
    onResult(pairs: readonly QueuePriority[], result: ClaimResult): void {
      const claimed = lastJobPerPriority(jobsClaimedInOrder(result));
      const pairsWithJobs = new Set(claimed.map(queuePriorityKey));
      const lastPairWithJobs = pairs.findLast((pair) => pairsWithJobs.has(queuePriorityKey(pair)));
      const furthestByPair = furthestClaimedPositions(claimed);
      const isExhausted = createIsQueueExhausted(pairs, lastPairWithJobs, result.hasScanned);
      const upperBound = maxCursorPosition(result);
      for (const [index, pair] of pairs.entries()) {
        const id = queuePriorityKey(pair);
        // The claim was sent before a reset.
        if (pair.cursor !== null && !cursors.has(id)) continue;
        if (pair.cursor !== null && pair.cursor.atUs > result.nowUs + CLOCK_ROLLBACK_LIMIT_US) {
          cursors.delete(id);
          continue;
        }
        const furthest = furthestByPair.get(id);
        if (!result.isFull || isExhausted(pair, index)) advance(id, upperBound);
        else if (furthest !== undefined) advance(id, minPosition(furthest, upperBound));
      }
    },
  };
}

/**
 * Keeps only the last of consecutive jobs with the same queue and priority, since only that one
 * determines where the next claim starts. In a large claim, this reduces hundreds of jobs to one.
 */
const lastJobPerPriority = (jobs: readonly ClaimedJob[]): readonly ClaimedJob[] =>
  jobs.filter((job, index) => !precedesInSamePriority(job, jobs[index + 1]));

const precedesInSamePriority = (job: ClaimedJob, next: ClaimedJob | undefined): boolean =>
  next !== undefined &&
  !next.isRecovered &&
  next.queue === job.queue &&
  next.priority === job.priority &&
  isAfter(next.position, job.position);

/**
 * Returns a function that tells whether a claim read all due jobs of a (queue, priority) pair. A
 * claim reads the pairs in order, so it has exhausted every pair before `lastPairWithJobs`. A
 * recovery scan alternates between queues, so it has exhausted only the more urgent priorities.
 */
function createIsQueueExhausted(
  pairs: readonly QueuePriority[],
  lastPairWithJobs: QueuePriority | undefined,
  hasScanned: boolean,
): (pair: QueuePriority, index: number) => boolean {
  if (lastPairWithJobs === undefined) return () => false;
  if (hasScanned) return ({ priority }) => priority < lastPairWithJobs.priority;
  const end = pairs.indexOf(lastPairWithJobs);
  return (_, index) => index < end;
}

/** A map key for a queue and priority. Queue names cannot contain the separator. */
const queuePriorityKey = ({ queue, priority }: Omit<QueuePriority, "cursor">): string =>
  `${queue}\0${priority}`;

/**
 * Returns the position of the last claimed job in each (queue, priority) pair. Jobs recovered from
 * an expired lease are ignored, so that the cursor does not move past other expired leases.
 */
function furthestClaimedPositions(claimed: readonly ClaimedJob[]): Map<string, SortPosition> {
  const furthestByPair = new Map<string, SortPosition>();
  for (const job of claimed) {
    if (job.isRecovered) continue;
    const id = queuePriorityKey(job);
    const furthest = furthestByPair.get(id);
    if (furthest === undefined || isAfter(job.position, furthest))
      furthestByPair.set(id, job.position);
  }
  return furthestByPair;
}

/**
 * The furthest that a cursor may advance: one second before now, to allow for late commits, and
 * never past a due job that the claim skipped for lack of a slot.
 */
function maxCursorPosition({ nowUs, passedOver }: ClaimResult): SortPosition {
  const lagged = { atUs: nowUs - LATE_COMMIT_MARGIN_US, id: 0 };
  if (passedOver === undefined) return lagged;
  return minPosition(lagged, { atUs: passedOver.position.atUs, id: passedOver.position.id - 1 });
}

/** Whether `a` comes after `b`. */
export const isAfter = (a: SortPosition, b: SortPosition): boolean =>
  a.atUs > b.atUs || (a.atUs === b.atUs && a.id > b.id);

const minPosition = (a: SortPosition, b: SortPosition): SortPosition => (isAfter(a, b) ? b : a);
