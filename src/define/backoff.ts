import {
  checkNumber,
  invalidOption,
  refusePromise,
  refuseUnknownOptions,
} from "../base/options.js";
import { MAX_DELAY_MS } from "../errors.js";
import type { Backoff } from "./job-definition.js";

/**
 * The share of a delay that is random by default, so that jobs that errored together do not come
 * back together.
 */
const DEFAULT_JITTER = 0.25;

/** The options of {@link exponential}. */
export interface ExponentialOptions {
  /** The delay after the first attempt, in milliseconds: 0 to 315,576,000,000, ten years. */
  readonly baseMs: number;
  /** The longest delay, in milliseconds: `baseMs` to 315,576,000,000. */
  readonly maxMs: number;
  /** Each delay is multiplied by this to give the next: 1 to 100. @default 2 */
  readonly factor?: number | undefined;
  /** The share of a delay that is random, 0 to 1. It only makes the delay shorter. @default 0.25 */
  readonly jitter?: number | undefined;
}

/**
 * Waits longer after each attempt: the delay grows by a factor, up to `maxMs`.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is out of its range.
 * @example
 * backoff: exponential({ baseMs: 30_000, maxMs: 3_600_000 })
 */
export function exponential(options: ExponentialOptions): Backoff {
  refuseUnknownOptions("exponential()", options, ["baseMs", "maxMs", "factor", "jitter"]);
  const { baseMs, maxMs, factor = 2, jitter = DEFAULT_JITTER } = options;
  checkNumber("exponential(): baseMs", baseMs, 0, MAX_DELAY_MS);
  checkNumber("exponential(): maxMs", maxMs, baseMs, MAX_DELAY_MS);
  checkNumber("exponential(): factor", factor, 1, 100);
  checkNumber("exponential(): jitter", jitter, 0, 1);
  // 0 times an infinite power would be NaN, so a base of 0 is answered first.
  return (attempt) =>
    baseMs === 0 ? 0 : shortened(Math.min(maxMs, baseMs * factor ** (attempt - 1)), jitter);
}

/** The options of {@link fixed}. */
export interface FixedOptions {
  /** The delay after each attempt, in milliseconds: 0 to 315,576,000,000, ten years. */
  readonly delayMs: number;
  /** The share of a delay that is random, 0 to 1. It only makes the delay shorter. @default 0.25 */
  readonly jitter?: number | undefined;
}

/**
 * Waits equally long after each attempt.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is out of its range.
 */
export function fixed(options: FixedOptions): Backoff {
  refuseUnknownOptions("fixed()", options, ["delayMs", "jitter"]);
  const { delayMs, jitter = DEFAULT_JITTER } = options;
  checkNumber("fixed(): delayMs", delayMs, 0, MAX_DELAY_MS);
  checkNumber("fixed(): jitter", jitter, 0, 1);
  return () => shortened(delayMs, jitter);
}

/** Takes a random part away. It never adds one, so that no delay exceeds its maximum. */
const shortened = (delayMs: number, jitter: number): number =>
  delayMs * (1 - jitter * Math.random());

/** The backoff of a job that has none of its own. */
export const DEFAULT_BACKOFF: Backoff = /* @__PURE__ */ exponential({
  baseMs: 5_000,
  maxMs: 3_600_000,
});

/**
 * Asks a backoff for the delay after an attempt. Always gives a number from 0 to ten years.
 *
 * A backoff is code of the app. If it gives no number, the default backoff is used, since the job
 * has to be settled in any case.
 */
export function retryDelayMs(backoff: Backoff = DEFAULT_BACKOFF, attempt: number): number {
  try {
    return delayOf(backoff, attempt);
  } catch {
    // The error was reported by `engine/attempt/instrument.ts`.
    return DEFAULT_BACKOFF(attempt);
  }
}

/**
 * Calls a backoff, and keeps its answer between 0 and ten years.
 *
 * @throws {QueueError} `INVALID_OPTION` when it gives no number.
 * @throws what the backoff throws.
 */
export function delayOf(backoff: Backoff, attempt: number): number {
  const answer: unknown = backoff(attempt);
  refusePromise("backoff", answer);
  const delayMs = Number(answer);
  if (Number.isNaN(delayMs))
    throw invalidOption("backoff", "a function that gives a number", answer);
  return Math.min(MAX_DELAY_MS, Math.max(0, delayMs));
}
