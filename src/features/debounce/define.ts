/** The option `debounce` of a job. */
import { checkNumber, refuseUnknownOptions } from "../../base/options.js";
import type { Debounce } from "../../define/job-definition.js";
import { MAX_DELAY_MS } from "../../errors.js";

/** The options of {@link keepLatest}. */
export interface KeepLatestOptions {
  /**
   * How long after the latest enqueue the job starts, in milliseconds: 0 to 315,576,000,000, ten
   * years. An enqueue can override it with `delayMs` or `runAt`: `{ delayMs: 0 }` starts the job at
   * once.
   */
  readonly delayMs: number;
  /**
   * How long further enqueues can put off the start, counted from the first one, in milliseconds:
   * `delayMs` to 315,576,000,000. If it equals `delayMs`, they cannot put it off.
   */
  readonly maxDelayMs: number;
}

/**
 * Debounces a job: many enqueues in a short time become one run with the latest payload.
 *
 * If a job with the same name and ordering key is still waiting, `enqueue` updates it in your
 * transaction instead of adding another, and returns it with `created: false`.
 *
 * If a worker has already claimed that job, a new job is added and runs after it. So every enqueue
 * is followed by a run with its payload or a later one.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown, missing or out of its range.
 * @example
 * const reindex = defineJob({
 *   payload: z.object({ productId: z.string(), price: z.number() }),
 *   orderingKey: ({ productId }) => productId,
 *   debounce: keepLatest({ delayMs: 2_000, maxDelayMs: 30_000 }),
 * });
 */
export function keepLatest(options: KeepLatestOptions): Debounce {
  refuseUnknownOptions("keepLatest()", options, ["delayMs", "maxDelayMs"]);
  const { delayMs, maxDelayMs } = options;
  checkNumber("keepLatest(): delayMs", delayMs, 0, MAX_DELAY_MS);
  checkNumber("keepLatest(): maxDelayMs", maxDelayMs, delayMs, MAX_DELAY_MS);
  return Object.freeze({ delayMs, maxDelayMs, statement: "insert_debounced" });
}
