import { isSequenceBehind } from "../../drizzle/sql-errors.js";
import { eventError } from "../../instrumentation/event-error.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import { after, monotonicMs } from "../../time/clock.js";
import type { Deadline } from "../context.js";
import type { HeldJob } from "../hold/held-job.js";
import { abortsAtMs } from "./time-for-steps.js";

export interface UntilMendedParts {
  readonly deadline: () => Deadline;
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

/** The pauses between tries, in milliseconds. */
const FIRST_MS = 250;
const MOST_MS = 4_000;

/**
 * Writes the end of a step whose function has run. While the sequence of the steps table is behind, the
 * value is kept and written again, so that the function is not called a second time.
 *
 * @throws the refusal, if the attempt is told to end, or soon will be.
 */
export async function untilMended<T>(
  held: HeldJob,
  { deadline, emit }: UntilMendedParts,
  write: () => Promise<T>,
): Promise<T> {
  for (let retryInMs = FIRST_MS; ; retryInMs = Math.min(2 * retryInMs, MOST_MS)) {
    try {
      return await write();
    } catch (error) {
      const endMs = abortsAtMs(held, deadline());
      const hasTime = held.abortReason === undefined && monotonicMs() + 2 * retryInMs < endMs;
      if (!isSequenceBehind(error) || !hasTime) throw error;
      emit?.({ type: "statement.errored", statement: "step", error: eventError(error), retryInMs });
      await pauseUnlessAborted(retryInMs, held.signal);
    }
  }
}

function pauseUnlessAborted(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      callOff();
      signal.removeEventListener("abort", end);
      resolve();
    };
    const callOff = after(ms, end);
    signal.addEventListener("abort", end);
  });
}
