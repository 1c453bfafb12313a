import type { ClaimPair } from "../../queries/claim/claim-request.js";
import {
  type ClaimAnswer,
  type ClaimedJob,
  takenInOrder,
} from "../../queries/claim/claimed-row.js";
import { isAfter } from "./scan-positions.js";

/**
 * Tells from the answer of a scan which jobs the scan has not reached. Within a priority, a scan first takes
 * the jobs before the scan positions of all queues, and the jobs of queues without a position. Then it takes the jobs
 * after the positions, and goes on to the next priority.
 */

/** In a pair without a scan position, every job counts as lying before it. */
function isBeforePosition(pairs: readonly ClaimPair[], job: ClaimedJob): boolean {
  const pair = pairs.find(
    ({ queue, priority }) => queue === job.queue && priority === job.priority,
  );
  return !pair?.position || !isAfter(job.place, pair.position);
}

/** Whether the scan is full of jobs from before the scan positions. Then there may be more such jobs. */
export function leavesLostJobs(pairs: readonly ClaimPair[], answer: ClaimAnswer): boolean {
  const taken = takenInOrder(answer);
  return (
    answer.hasScanned &&
    answer.isFull &&
    taken.length > 0 &&
    taken.every((job) => isBeforePosition(pairs, job))
  );
}

/** From which priority on the scan has not seen all jobs before the scan positions. */
export function firstUnsearched(pairs: readonly ClaimPair[], answer: ClaimAnswer): number {
  if (!answer.isFull) return Number.POSITIVE_INFINITY;
  const taken = takenInOrder(answer);
  const last = Math.max(...taken.map(({ priority }) => priority));
  const ofLast = taken.filter(({ priority }) => priority === last);
  const isPartial =
    pairs.some(({ priority, position }) => priority === last && position === null) ||
    ofLast.every((job) => isBeforePosition(pairs, job));
  return isPartial ? last : last + 1;
}
