/** Picks the queue with which a drain starts. A call may end before every queue has had a turn. */

/** The queues and priorities in which a job can start now, the most urgent first. */
export type DueQueues = readonly (readonly [queue: string, priority: number])[];

/**
 * Random, because a new process cannot know which queues the last call served. The `shared` queues
 * have one claim, which takes urgent jobs first wherever it starts. No other queue may overtake
 * that claim with less urgent jobs.
 */
export function pickFirstTurn(due: DueQueues, shared: readonly string[]): string | undefined {
  const mostUrgent = due.find(([queue]) => shared.includes(queue))?.[1] ?? Infinity;
  const eligible = due.filter(
    ([queue, priority]) => priority <= mostUrgent || shared.includes(queue),
  );
  const queues = [...new Set(eligible.map(([queue]) => queue))];
  return queues[Math.floor(Math.random() * queues.length)];
}
