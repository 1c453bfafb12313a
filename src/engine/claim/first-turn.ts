/** Picks the queue with which a drain starts. A call may end before every queue has had a turn. */

import type { CapacityOf } from "./request.js";

/** The queues and priorities in which a job can start now, the most urgent first. */
export type DueQueues = readonly (readonly [queue: string, priority: number])[];

interface FirstTurn {
  readonly queue: string | undefined;
  /** Whether the shared claim has more urgent jobs, so that this queue may fill only one slot. */
  readonly overtakes: boolean;
}

/**
 * Random, because a new process cannot know which queues the last call served. The `shared` queues
 * have one claim, which takes urgent jobs first wherever it starts. Another queue may precede it,
 * unless all of that claim's jobs are more urgent.
 */
export function pickFirstTurn(due: DueQueues, shared: readonly string[]): FirstTurn {
  const priorities = due.filter(([name]) => shared.includes(name)).map(([, priority]) => priority);
  const listQueues = (upTo: number = Infinity): readonly string[] => [
    ...new Set(due.filter(([, priority]) => priority <= upTo).map(([name]) => name)),
  ];
  const eligible = listQueues(priorities.at(-1));
  const queue = eligible[Math.floor(Math.random() * eligible.length)];
  const unrestricted = [...shared, ...listQueues(priorities[0])];
  return { queue, overtakes: queue !== undefined && !unrestricted.includes(queue) };
}

/** Offers one slot, unless it is the only free one. */
export const oneSlotOf =
  (capacity: CapacityOf): CapacityOf =>
  (queue) => ({
    ...capacity(queue),
    free: capacity(queue).free > 1 ? 1 : 0,
    prefetch: 0,
    prefetchChoices: undefined,
  });
