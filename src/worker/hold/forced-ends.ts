import { type Outcome, outcomeOf } from "../attempt/outcome.js";
import type { HeldJob } from "./held-job.js";

/** Ends attempts whose handlers go on: they take too long, were cancelled, or ignore their abort. */
export interface ForcedEnds {
  timeOut(held: HeldJob): void;
  cancel(held: HeldJob): void;
  /** Its handler has ignored its abort for long, and has lost its slot. */
  giveUp(held: HeldJob): void;
  /** Ends those that had to wait for the server. */
  goOn(): void;
}

export interface ForcedEndsOptions {
  readonly end: (held: HeldJob, outcome: Outcome) => void;
  /** Whether only so many jobs of a queue may run at once, in all workers. */
  readonly isBounded: (queue: string) => boolean;
  /** Whether outcomes get through to the server, as far as is known. */
  readonly canSettle: () => boolean;
}

/** Creates them for one worker. */
export function createForcedEnds({ end, isBounded, canSettle }: ForcedEndsOptions): ForcedEnds {
  /** Jobs without a lease: while the server is away nobody else can start them, and each handler that still returns has done its job. */
  const waiting = new Set<HeldJob>();

  /**
   * Whether a job that is told to end is settled only once its handler has returned, or is given up:
   *
   * - A commit under way decides by itself.
   * - A step at work could not be recorded after that, and its call would be repeated.
   * - The next job of an ordering key must not start beside a handler that goes on.
   * - Neither must one more job of a queue than its limit allows.
   */
  const waitsForHandler = ({ phase, commit, stepsAtWork, job }: HeldJob): boolean =>
    phase === "running" &&
    (commit !== "none" || stepsAtWork > 0 || job.orderingKey !== null || isBounded(job.queue));

  /** If its commit comes through after all, the server lets one of the two win. */
  const endNow = (held: HeldJob): void => end(held, outcomeOf(held.abortReason, held));

  return {
    timeOut(held) {
      const { timeoutMs } = held.definition;
      held.abort("ATTEMPT_TIMED_OUT", `it ran longer than timeoutMs, ${timeoutMs} ms.`);
      if (!waitsForHandler(held)) endNow(held);
    },
    cancel(held) {
      held.abort("JOB_CANCELLED", "it was cancelled.");
      if (!waitsForHandler(held)) end(held, { kind: "cancel" });
    },
    giveUp(held) {
      if (held.hasLostLease) waiting.add(held);
      else endNow(held);
    },
    goOn() {
      if (waiting.size === 0 || !canSettle()) return;
      waiting.forEach(endNow);
      waiting.clear();
    },
  };
}
