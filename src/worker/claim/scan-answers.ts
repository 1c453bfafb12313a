import type { ClaimPair } from "../../queries/claim/claim-request.js";
import {
  type ClaimAnswer,
  type ClaimedJob,
  takenInOrder,
} from "../../queries/claim/claimed-row.js";
import { isAfter } from "./scan-positions.js";

/**
 * What the answer of a full scan tells of what it has not come to. It first takes what lies before the scan
 * positions of all queues of a priority, with the queues that have none yet, then what lies after them, then
 * goes on to the next priority.
 */

/** Without a scan position yet, all that a queue holds may be older than what others have lost. */
function isBeforePosition(pairs: readonly ClaimPair[], job: ClaimedJob): boolean {
  const pair = pairs.find(
    ({ queue, priority }) => queue === job.queue && priority === job.priority,
  );
  return !pair?.position || !isAfter(job.place, pair.position);
}

/** Whether it came back full of jobs that all lie before the scan positions: there may be more of them. */
export function leavesLostJobs(pairs: readonly ClaimPair[], answer: ClaimAnswer): boolean {
  const taken = takenInOrder(answer);
  return (
    answer.hasScanned &&
    answer.isFull &&
    taken.length > 0 &&
    taken.every((job) => isBeforePosition(pairs, job))
  );
}

/** From which priority on it has not seen all that lies before the scan positions. */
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
