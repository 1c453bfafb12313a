import { isAnswered, isLockTimeout } from "../../drizzle/sql-errors.js";
import { jittered, monotonicMs } from "../../time/clock.js";
import { type HeldJob, leaseEndMs } from "../hold/held-job.js";

/** How soon a statement without an answer is sent again, in milliseconds. */
const RESEND_MS = 100;
/** The longest pause where somebody has locked the row of the job. */
const LOCKED_MS = 2_500;

/**
 * Sends a statement that may be sent twice, until there is an answer or the lease has run out. That somebody
 * has locked the row of the job is no answer: what the step has done must not be done again for it.
 */
export async function resend<T>(held: HeldJob, send: () => Promise<T>): Promise<T> {
  for (let pauseMs = RESEND_MS; ; ) {
    try {
      return await send();
    } catch (error) {
      const isFinal = isAnswered(error) && !isLockTimeout(error);
      if (isFinal || monotonicMs() >= leaseEndMs(held)) throw error;
      // Each try keeps the worker's connection waiting for the lock.
      if (isAnswered(error)) pauseMs = Math.min(LOCKED_MS, pauseMs * 5);
      await new Promise((resolve) => setTimeout(resolve, jittered(pauseMs)));
    }
  }
}
