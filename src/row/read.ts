/** The public types of a stored job, and parsers for its timestamps and errors. */
import { isObject, type UnknownRecord } from "../base/options.js";
import { MAX_DATE_MS } from "./states.js";
import type { JobState, Progress, StoredCause, StoredError, WaitsFor } from "./types.js";

/** A job as it is stored, without its payload, result and errors, which may be large. */
export interface StoredJob {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly status: JobState;
  /** The job's priority, from 0 (runs first) to 9 (runs last). */
  readonly priority: number;
  /** How many attempts have begun since the job was enqueued or requeued. */
  readonly attempts: number;
  readonly maxAttempts: number;
  /**
   * How often the lease has expired since the job was enqueued or requeued. A high count suggests
   * that the job crashes its workers.
   */
  readonly expiredLeases: number;
  readonly idempotencyKey: string | null;
  readonly orderingKey: string | null;
  /** The job's tags by name, with numbers converted to strings. Empty if there are none. */
  readonly tags: Readonly<Record<string, string>>;
  /** Whether the job is waiting for an earlier job with the same ordering key. */
  readonly isBlocked: boolean;
  readonly createdAt: Date;
  /** When the job is or was due. The maximum `Date` if it waits without a timeout. */
  readonly availableAt: Date;
  /**
   * Why the job is not due yet. Null if it is due, is not queued, or is waiting for its `runAt`.
   */
  readonly waitsFor: WaitsFor | null;
  /** When the latest attempt started. */
  readonly startedAt: Date | null;
  /** When the job became done, failed or cancelled. */
  readonly finishedAt: Date | null;
  /**
   * The worker running the job, as `host:pid:random`. Normally null unless the job is running. It
   * can stay set on a finished job if its last attempt's lease expired, or if the worker uses
   * `retention: { done: "journal" }`.
   */
  readonly lockedBy: string | null;
  /** When the lease expires unless it is renewed. Null unless the job is running. */
  readonly leaseUntil: Date | null;
  /** When cancellation was requested. */
  readonly cancelRequestedAt: Date | null;
  /** The latest error in one line. */
  readonly lastError: string | null;
  /**
   * The progress reported in the latest attempt. If the job is waiting for children and has
   * reported no numbers, `done` and `of` count the children. Null if neither applies.
   */
  readonly progress: Progress | null;
}

/** A job with everything that is stored about it. */
export interface StoredJobDetails extends StoredJob {
  /** The payload as it is stored, not parsed by its schema. */
  readonly payload: unknown;
  /** When a requeue last corrected the payload. Undefined if none has. */
  readonly payloadEditedAt?: Date;
  /** The context as stored. Null if the job has none. */
  readonly context: unknown;
  /** The result as it is stored. Null unless the job is done and its definition has a result. */
  readonly result: unknown;
  /** The key to which the queue's `perKey` limits apply. Null if the job has none. */
  readonly limitKey: string | null;
  /** The sequence number that orders the job within its ordering key. Null if it has none. */
  readonly sequenceNumber: number | null;
  /**
   * The start deadline from `startWithin`. Null once the handler has been called, and after a
   * requeue.
   */
  readonly startBy: Date | null;
  /** The deadline from `finishWithin`, if the job has one. A requeue removes it. */
  readonly finishBy?: Date;
  /** The last ten errors, oldest first, including those from before a requeue. */
  readonly errors: readonly StoredError[];
  /**
   * Whether the job has steps or is the child of another job's step. See `listSteps` for details.
   */
  readonly hasSteps: boolean;
  /**
   * The steps that the worker last reported as running, or undefined if there are none. A step is
   * reported after running for a second or two. The list can be stale, so a step that `listSteps`
   * shows as done has finished. A job cancelled while running keeps its list.
   */
  readonly runningSteps?: readonly { readonly name: string; readonly startedAt: Date }[];
}

/** Infinite timestamps are clamped to the range of `Date`. */
export function epochMsToDate(at: number | string): Date {
  const ms = Math.max(-MAX_DATE_MS, Math.min(Number(at), MAX_DATE_MS));
  // `date_part('epoch', …) * 1000::float8` rounds three times, so it can fall just short of a whole
  // millisecond, which `Date` would truncate.
  const isWhole = Math.abs(ms - Math.round(ms)) <= 1.5 * Number.EPSILON * Math.abs(ms);
  return new Date(isWhole ? Math.round(ms) : ms);
}

export const epochMsToDateOrNull = (at: number | string | null): Date | null =>
  at === null ? null : epochMsToDate(at);

/**
 * Parses an `error_history` entry. Tolerates any JSON, since the row may have been edited manually.
 */
export function readStoredError(json: unknown): StoredError {
  const {
    attempt,
    at,
    startedAt,
    worker,
    step,
    stepRanMs,
    afterStep,
    unfinishedSteps,
  }: UnknownRecord = Object(json);
  return {
    attempt: typeof attempt === "number" ? attempt : 0,
    at: toStringOrNull(at) ?? "",
    ...(typeof startedAt === "string" && { startedAt }),
    ...(typeof worker === "string" && { worker }),
    ...(typeof step === "string" && { step }),
    ...(isIntegerPair(stepRanMs) && { stepRanMs }),
    ...(typeof afterStep === "string" && { afterStep }),
    ...(Array.isArray(unfinishedSteps) && {
      unfinishedSteps: unfinishedSteps.filter(
        (each) => typeof each?.name === "string" && isIntegerPair(each.ranMs),
      ),
    }),
    ...parseStoredCause(json),
  };
}

const isIntegerPair = (json: unknown): json is readonly [number, number] =>
  Array.isArray(json) && json.length === 2 && json.every(Number.isSafeInteger);

/** Limits the recursion into a manually edited error. Workers write at most five levels. */
const MAX_CAUSE_DEPTH = 10;

function parseStoredCause(json: unknown, depth = 0): StoredCause {
  const fields: UnknownRecord = isObject(json) ? json : { message: json };
  const { code, name, message, stack, cause, errors } = fields;
  const mayRecurse = depth < MAX_CAUSE_DEPTH;
  const parseNested = (nested: unknown): StoredCause => parseStoredCause(nested, depth + 1);
  return {
    code: toStringOrNull(code),
    name: toStringOrNull(name) ?? "Error",
    message: toStringOrNull(message) ?? "",
    stack: toStringOrNull(stack),
    ...(cause && mayRecurse ? { cause: parseNested(cause) } : {}),
    ...(Array.isArray(errors) && mayRecurse ? { errors: errors.map(parseNested) } : {}),
  };
}

const toStringOrNull = (json: unknown): string | null => {
  if (json === undefined || json === null) return null;
  return typeof json === "string" ? json : JSON.stringify(json);
};
