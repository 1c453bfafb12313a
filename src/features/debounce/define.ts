/** The option `debounce` of a job. */
import { checkBoolean, checkNumber, refuseUnknownOptions } from "../../base/options.js";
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
  /**
   * Whether an enqueue also cancels the older job if that has started: if it runs, sleeps, or waits for a
   * retry. Once the enqueue has committed, no `commit` or `step.commit` of the older job succeeds, and its
   * `signal` aborts. With it, give both delays or neither, which means 0. @default false
   */
  readonly cancelsRunning?: boolean | undefined;
}

/** The options of {@link keepLatest} for a job that starts at once. */
interface WithoutDelay {
  readonly cancelsRunning: true;
  readonly delayMs?: undefined;
  readonly maxDelayMs?: undefined;
}

/**
 * Debounces a job: many enqueues in a short time become one run with the latest payload.
 *
 * If a job with the same name and ordering key is still waiting, `enqueue` updates it in your
 * transaction instead of adding another, and returns it with `created: false`.
 *
 * If a worker has already claimed that job, a new job is added and runs after it. So every enqueue
 * is followed by a run with its payload or a later one. With `cancelsRunning` the claimed job is cancelled.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown, missing or out of its range.
 * @example
 * const reindex = defineJob({
 *   payload: z.object({ productId: z.string(), price: z.number() }),
 *   orderingKey: ({ productId }) => productId,
 *   debounce: keepLatest({ delayMs: 2_000, maxDelayMs: 30_000 }),
 * });
 */
export function keepLatest(options: KeepLatestOptions | WithoutDelay): Debounce {
  refuseUnknownOptions("keepLatest()", options, ["delayMs", "maxDelayMs", "cancelsRunning"]);
  const { cancelsRunning = false } = options;
  checkBoolean("keepLatest(): cancelsRunning", cancelsRunning);
  const isAtOnce = cancelsRunning && (options.delayMs ?? options.maxDelayMs) === undefined;
  const { delayMs, maxDelayMs } = isAtOnce
    ? { delayMs: 0, maxDelayMs: 0 }
    : (options as KeepLatestOptions);
  checkNumber("keepLatest(): delayMs", delayMs, 0, MAX_DELAY_MS);
  checkNumber("keepLatest(): maxDelayMs", maxDelayMs, delayMs, MAX_DELAY_MS);
  return Object.freeze({ delayMs, maxDelayMs, cancelsRunning, statement: "insert_debounced" });
}
