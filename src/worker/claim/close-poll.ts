import { jittered } from "../../time/clock.js";

/** The longest pause, which is jittered to 10 to 25 ms. */
const LONGEST_MS = 10;
/** A pause is so many times as long as the server has worked for the last claim, or longer. */
const PAUSE_FACTOR = 4;

/**
 * How long a worker that nobody notifies pauses between two claims, in milliseconds (ADR 0007).
 *
 * It polls about as often as it gets a job. So all workers together poll in proportion to the jobs
 * that arrive, however many workers there are. On a busy server claims take longer and come less
 * often, which leaves it to those who enqueue.
 *
 * @param gapMs The mean time between two jobs of this worker.
 * @param tookMs How long the server has worked for the last claim.
 */
export const closePollMs = (gapMs: number, tookMs: number): number =>
  Math.min(jittered(LONGEST_MS, 1.5), jittered(Math.max(gapMs, tookMs * PAUSE_FACTOR)));
