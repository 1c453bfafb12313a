import type { ClaimLimit } from "../../queries/claim/claim-within-limit.js";
import type { ClaimAnswer } from "../../queries/claim/claimed-row.js";
import type { ClaimRoom } from "./claim-room.js";

/** Sizes the claims of a queue that has a limit. A prefetched job counts as running, and so keeps other jobs from starting. */
export interface LimitedRoom {
  /** What a claim of this queue may use of the worker's room. */
  of(room: ClaimRoom): ClaimRoom;
  /** Learns from a claim that has looked for jobs. */
  learn(answer: ClaimAnswer): void;
}

/** A claim in turns prefetches this share of the queue's `running` at most. */
const SHARE_OF_RUNNING = 0.1;

/** Creates the room of one queue. */
export function createLimitedRoom({ running, starts, perKey }: ClaimLimit): LimitedRoom {
  // Where starts are limited nothing is prefetched: a job that waits for a slot keeps its start from all other workers.
  const share =
    perKey === undefined || starts !== null ? 0 : Math.floor((running ?? 0) * SHARE_OF_RUNNING);
  /** What the last claim has found. */
  let names: readonly string[] = [];
  let isFull = false;
  let leavesDue = false;

  /** In a backlog of single jobs, a claim does not search for jobs that fill handler batches. */
  const fillsBatches = ({ batchSizes }: ClaimRoom): boolean =>
    !(isFull || leavesDue) || names.some((name) => batchSizes?.has(name));

  return {
    of(given) {
      const { choices } = given;
      if (choices !== undefined && fillsBatches(choices.forBatches)) return choices.forBatches;
      const room = choices?.forAny ?? given;
      // If no slot is ever free, this queue would wait for the end of the other queues' backlog, unless it prefetches one job.
      const least = room.free > 0 ? 0 : 1;
      // After a full claim there are limit keys with room left for other workers.
      return { ...room, prefetch: Math.min(room.prefetch, Math.max(least, isFull ? share : 0)) };
    },
    learn(answer) {
      ({ isFull, leavesDue } = answer);
      names = [...new Set(answer.jobs.map(({ name }) => name))];
    },
  };
}
