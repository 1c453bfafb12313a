import type { QueueEvent } from "../../instrumentation/instrumentation.js";

/** What a worker knows of the pauses of the queues that it serves. */
export interface PausedQueues {
  /** Learns which of them are paused, by a statement about all or `about` some that was sent at `sentAtMs`. */
  learn(paused: readonly string[], sentAtMs: number, about?: readonly string[]): PauseChanges;
  isPaused(queue: string): boolean;
  /** Those that are not, as far as is known. */
  open(): readonly string[];
}

/** What an answer has changed. */
export interface PauseChanges {
  /** The queues that are paused from now on: none of their jobs is to start. */
  readonly paused: ReadonlySet<string>;
  readonly hasResumed: boolean;
}

export interface PausedQueuesOptions {
  readonly workerId: string;
  readonly queues: readonly string[];
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

/** Starts with none: the first claim tells. */
export function createPausedQueues(options: PausedQueuesOptions): PausedQueues {
  const { workerId, queues, emit } = options;
  let paused: ReadonlySet<string> = new Set();
  let knownSinceMs = Number.NEGATIVE_INFINITY;
  return {
    learn(told, sentAtMs, about = queues) {
      // Claims, scans and the worker's row are on their way at once: what was sent earlier may know less.
      if (sentAtMs < knownSinceMs) return { paused: new Set(), hasResumed: false };
      knownSinceMs = sentAtMs;
      const before = paused;
      paused = new Set([...told, ...[...before].filter((queue) => !about.includes(queue))]);
      const newly = new Set(told.filter((queue) => !before.has(queue)));
      const over = [...before].filter((queue) => !paused.has(queue));
      for (const queue of newly) emit?.({ type: "queue.paused", workerId, queue });
      for (const queue of over) emit?.({ type: "queue.resumed", workerId, queue });
      return { paused: newly, hasResumed: over.length > 0 };
    },
    isPaused: (queue) => paused.has(queue),
    open: () => queues.filter((queue) => !paused.has(queue)),
  };
}
