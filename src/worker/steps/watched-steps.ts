import { jittered, monotonicMs } from "../../time/clock.js";

/**
 * Steps that wait for an earlier job, which had the idempotency key of their own. Whoever ends that job may not know of
 * the step: the job was running already, or another step is its parent. So the step's worker polls for it, until the
 * search for forgotten jobs takes over.
 */
export interface WatchedSteps {
  add(stepId: number): void;
  /** When to look next; Infinity if no step is watched. */
  dueMs(): number;
  look(): Promise<void>;
}

/** How long a step is watched, in milliseconds. */
const WATCH_MS = 60_000;

/**
 * Creates them for one worker.
 *
 * @param wake Wakes the jobs of these steps as far as their waits are over. Answers the steps that have not ended.
 */
export function createWatchedSteps(
  pollMs: number,
  wake: (stepIds: readonly number[]) => Promise<readonly number[]>,
): WatchedSteps {
  /** Until when each step is watched. */
  const watched = new Map<number, number>();
  let nextMs = 0;
  return {
    add: (stepId) => void watched.set(stepId, monotonicMs() + WATCH_MS),
    dueMs: () => (watched.size > 0 ? nextMs : Number.POSITIVE_INFINITY),
    async look() {
      const nowMs = monotonicMs();
      for (const [id, untilMs] of watched) if (untilMs < nowMs) watched.delete(id);
      if (watched.size === 0) return;
      nextMs = nowMs + jittered(pollMs);
      const ids = [...watched.keys()];
      const open = new Set(await wake(ids));
      for (const id of ids) if (!open.has(id)) watched.delete(id);
    },
  };
}
