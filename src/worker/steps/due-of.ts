import { databaseTime } from "../../enqueue/enqueue-options.js";
import { MAX_DELAY_MS, QueueError } from "../../errors.js";
import { type Duration, timeLeftMs } from "../../options/duration.js";
import { invalidOption } from "../../options/option-checks.js";
import type { WaitTime } from "./step.js";

/** When a wait is over: after a time, or at an instant in ISO 8601. */
type Due = { readonly dueInMs: number } | { readonly dueAt: string };

/**
 * When a sleep is over: after a time, or at a `Date`.
 *
 * @throws {QueueError} `INVALID_OPTION` when that is no time, or is more than ten years from now.
 */
export function dueOf(time: Duration | Date): Due {
  const of = "step.sleep()";
  if (time instanceof Date) return dueAt(of, time);
  refuseText(of, time, "new Date(text)");
  const dueInMs = timeLeftMs(of, time, []);
  if (dueInMs !== undefined) return { dueInMs };
  throw invalidOption(of, "a Date, or a time such as { days: 14 }", time);
}

/**
 * When a wait for a message times out. Undefined if it has no time.
 *
 * @throws {QueueError} `INVALID_OPTION` as {@link dueOf} does, and when it has two times.
 */
export function timeoutOf(message: string, time: WaitTime = {}): Due | undefined {
  const of = `step.waitFor("${message}")`;
  // A `Date` has no parts, so the job would wait for ever.
  if (time instanceof Date)
    throw invalidOption(`${of}: time`, "an object such as { until: date }", time);
  refuseText(`${of}: time`, time, "{ until: new Date(text) }");
  const dueInMs = timeLeftMs(of, time, ["until", "as"]);
  if (time.until === undefined) return dueInMs === undefined ? undefined : { dueInMs };
  refuseText(`${of}.until`, time.until, "new Date(text)");
  if (dueInMs === undefined) return dueAt(`${of}.until`, time.until);
  throw new QueueError(
    "INVALID_OPTION",
    `${of} has both until and a length of time. Give one of them.`,
  );
}

function refuseText(of: string, time: unknown, remedy: string): void {
  if (typeof time !== "string") return;
  throw new QueueError(
    "INVALID_OPTION",
    `${of} cannot be a string. A Date comes back from a step as a string: write ${remedy}. Give a length of time as an object such as { days: 14 }.`,
  );
}

function dueAt(of: string, date: Date): Due {
  const atMs = date instanceof Date ? date.getTime() : Number.NaN;
  // PostgreSQL cannot read the earliest times of JavaScript.
  if (atMs <= Date.now() + MAX_DELAY_MS)
    return { dueAt: databaseTime(new Date(Math.max(0, atMs)), "wait") };
  throw invalidOption(of, "a valid Date, at most ten years from now", date);
}
