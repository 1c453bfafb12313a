import { monotonicMs } from "../../time/clock.js";
import type { HandOver } from "../attempt/outcome.js";
import type { Deadline } from "../context.js";
import type { HeldJob } from "../hold/held-job.js";

/** What a run knows of its job's steps. */
export interface StepTimes {
  /** How long the longest recorded step took, in any run, in milliseconds. */
  readonly longestMs: number;
  /** Whether this run has recorded the function of a step. */
  readonly hasRecorded: boolean;
}

/** The next step may take so many times as long as the longest one so far. */
const MARGIN = 1.25;
/** With this share of the whole time ahead, any step begins: a later run would have little more. */
const NEARLY_WHOLE = 0.8;
/** No step begins with less than this share of `timeoutMs` ahead, so any shorter step is safe. */
const SAFE_SHARE = 0.5;

const timesOutAtMs = ({ startedAtMs, definition }: HeldJob): number =>
  startedAtMs + (definition.timeoutMs ?? Number.POSITIVE_INFINITY);

/** When a run is going to be aborted, on the local clock. */
export const abortsAtMs = (held: HeldJob, { atMs }: Deadline): number =>
  Math.min(atMs, timesOutAtMs(held));

/**
 * Answers whether there is time for the function of another step. If not, a later run takes it from the start.
 *
 * A run that had nearly the whole time always begins its first step. Otherwise its job would never go on.
 *
 * @returns Why the job is to be handed over; undefined if the step may begin.
 */
export function handOverFor(
  held: HeldJob,
  { atMs, wholeMs }: Deadline,
  { longestMs, hasRecorded }: StepTimes,
): HandOver | undefined {
  const nowMs = monotonicMs();
  const neededOf = (timeMs: number): number => Math.min(MARGIN * longestMs, NEARLY_WHOLE * timeMs);

  const mustGoOn = !hasRecorded && atMs - held.startedAtMs >= NEARLY_WHOLE * wholeMs;
  if (!mustGoOn && atMs - nowMs < neededOf(wholeMs)) return "deadline";

  const { timeoutMs } = held.definition;
  if (timeoutMs === null || !hasRecorded) return undefined;
  const neededMs = Math.max(neededOf(timeoutMs), SAFE_SHARE * timeoutMs);
  return timesOutAtMs(held) - nowMs < neededMs ? "timeout" : undefined;
}
