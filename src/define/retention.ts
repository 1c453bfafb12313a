/** Validation of retention periods, and of the `retention` option of `defineJob`. */
import { copyArgument } from "../base/copy-data.js";
import { type Duration, isTemporalDuration, readDuration } from "../base/duration.js";
import { assertKnownOptions, invalidOption } from "../base/options.js";
import { JOB_OUTCOMES, type JobOutcome } from "../row/types.js";

/**
 * How long the finished jobs of one definition are kept: a duration of up to 36,500 days, `"keep"`
 * for forever, or 0. An omitted status follows the worker's `retention`.
 */
export interface JobRetention {
  /** With 0, a job is deleted as soon as it completes. */
  readonly done?: "keep" | 0 | Duration | undefined;
  /** With 0, a job is deleted the next time that a worker prunes. */
  readonly failed?: "keep" | 0 | Duration | undefined;
  /** With 0, a job is deleted the next time that a worker prunes. */
  readonly cancelled?: "keep" | 0 | Duration | undefined;
}

const DAY_MS = 86_400_000;
const MAX_RETENTION_DAYS = 36_500;

/** The longest period. It stands for `"keep"` where periods are compared or stored. */
export const FOREVER_MS: number = MAX_RETENTION_DAYS * DAY_MS;

/**
 * Validates and copies the `retention` option of a job.
 *
 * @throws {QueueError} `INVALID_OPTION`, with a message that names the invalid setting.
 */
export function parseJobRetention(retention: JobRetention | undefined): {
  readonly retention?: JobRetention;
} {
  if (retention === undefined) return {};
  const option = "defineJob(): retention";
  assertKnownOptions(option, retention, JOB_OUTCOMES);
  if (Array.isArray(retention) || isTemporalDuration(retention))
    throw invalidOption(option, "an object such as { done: { days: 365 } }", retention);
  for (const outcome of JOB_OUTCOMES) readJobRetentionMs(retention, outcome);
  return { retention: Object.freeze(copyArgument({ ...retention })) };
}

/** Returns the period that a definition sets for an outcome, if it sets one. */
export function readJobRetentionMs(
  retention: JobRetention | undefined,
  outcome: JobOutcome,
): number | undefined {
  const value = retention?.[outcome];
  if (value === undefined || value === 0) return value;
  const option = `defineJob(): retention.${outcome}`;
  return readRetentionMs(option, value, '"keep", 0 or { days }') ?? FOREVER_MS;
}

/** Validates a positive retention period. Returns null for `"keep"`. */
export function readRetentionMs(
  option: string,
  value: "keep" | Duration,
  expected: string,
): number | null {
  if (value === "keep") return null;
  if (typeof value !== "object" || value === null) throw invalidOption(option, expected, value);
  if (isTemporalDuration(value) || Object.keys(value).some((unit) => unit !== "days"))
    return readDuration(option, value, 1, FOREVER_MS);
  const { days } = value;
  if (typeof days === "number" && days > 0 && days <= MAX_RETENTION_DAYS) return days * DAY_MS;
  throw invalidOption(
    `${option}.days`,
    `a number greater than 0 and at most ${MAX_RETENTION_DAYS}`,
    days,
  );
}
