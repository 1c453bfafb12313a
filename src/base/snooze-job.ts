/** What a handler throws to run its job again later. */
import { BRAND, MAX_DELAY_MS, QueueError } from "../errors.js";
import { type Duration, requireTimeOption } from "./duration.js";

/** What a snooze holds beside its own job: all jobs of its limit key, or of its queue. */
export type SnoozeHold = "limitKey" | "queue";

/** The options of {@link SnoozeJob}. */
export interface SnoozeOptions {
  /** How long to wait: from 0 to ten years. */
  readonly delay: Duration;
  /** @deprecated Use `delay`, which takes a duration. */
  readonly delayMs?: undefined;
  /** What else waits for so long. `"limitKey"` needs a `limitKey` in the job's definition. If that gave null, only this job waits. @default only this job */
  readonly holds?: SnoozeHold | undefined;
}

/** The same options with the deprecated name of the delay. */
interface SnoozeOptionsInMs extends Pick<SnoozeOptions, "holds"> {
  readonly delay?: undefined;
  /** @deprecated Use `delay`, which takes a duration. This one takes milliseconds. */
  readonly delayMs: number;
}

/**
 * Throw it in a handler to run the job again after `delay`. The attempt does not count.
 *
 * A step that throws it uses no try. A step with options pauses like a wait: no `catch` or `finally`
 * around it runs, so put a limiter that several jobs share inside the step. Any other step rethrows it and ends the run:
 * `catch` and `finally` run, but cannot take a step, commit, or prevent the snooze.
 *
 * With `holds`, no other job of its limit key or of its queue is claimed before then either. Jobs that run go on, and so do
 * those that another worker has prefetched.
 * `"queue"` stops jobs of every name, so give such a job a queue of its own.
 *
 * The hold begins once the job's deferred functions have run. It is independent of a pause: its end resumes no queue, and
 * a resume does not end it. A batch handler holds the limit keys of all its jobs, and `job.reject` that of one job.
 *
 * @example
 * throw new SnoozeJob({ delay: { minutes: 1 } });
 */
export class SnoozeJob extends Error {
  override readonly name: string = "SnoozeJob";
  /** The delay in milliseconds. */
  readonly delayMs: number;
  /** What else waits for so long. Missing if only this job does. */
  declare readonly holds?: SnoozeHold;
  declare readonly [BRAND]: "SnoozeJob";

  /** @throws {QueueError} `INVALID_OPTION` when `delay` is not a duration from 0 to ten years, or `holds` is neither of its two words. */
  constructor(options: SnoozeOptions | SnoozeOptionsInMs) {
    const delayMs = delayMsOf(Object(options));
    const { holds } = options;
    if (![undefined, "limitKey", "queue"].includes(holds))
      throw new QueueError("INVALID_OPTION", 'SnoozeJob: holds must be "limitKey" or "queue".');
    super(`Run again in ${delayMs} ms.`);
    this.delayMs = delayMs;
    if (holds) this.holds = holds;
    this[BRAND] = "SnoozeJob";
  }
}

function delayMsOf(options: { readonly delay?: unknown; readonly delayMs?: unknown }): number {
  const { delay, delayMs } = options;
  if (delay !== undefined || !("delayMs" in options))
    return requireTimeOption("SnoozeJob: ", options, "delay", [0, MAX_DELAY_MS]);
  if (typeof delayMs === "number" && delayMs >= 0 && delayMs <= MAX_DELAY_MS) return delayMs;
  const got = typeof delayMs === "number" ? delayMs : typeof delayMs;
  throw new QueueError(
    "INVALID_OPTION",
    `SnoozeJob takes { delayMs }, a number from 0 to ${MAX_DELAY_MS}, got ${got}.`,
  );
}
