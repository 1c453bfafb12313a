import { databaseTime } from "../../enqueue/enqueue-options.js";
import { MAX_DELAY_MS } from "../../errors.js";
import { type Duration, durationMs } from "../../options/duration.js";
import { invalidOption } from "../../options/option-checks.js";

/** When a sleep is over: after a time, or at a `Date`. */
export function dueOf(time: Duration | Date): { dueInMs: number } | { dueAt: string } {
  if (!(time instanceof Date)) {
    const dueInMs = durationMs("step.sleep()", time);
    if (dueInMs !== undefined) return { dueInMs };
    throw invalidOption("step.sleep()", "a Date, or a time such as { days: 14 }", time);
  }
  const atMs = time.getTime();
  if (atMs >= 0 && atMs <= Date.now() + MAX_DELAY_MS) return { dueAt: databaseTime(time) };
  throw invalidOption("step.sleep()", "a valid Date from 1970 to ten years from now", time);
}
