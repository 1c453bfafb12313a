/** What a job's row is to those who read it, and how its times and errors are read. */
import { MAX_DATE_MS } from "./states.js";
import type { JobState, Progress, StoredCause, StoredError, WaitsFor } from "./types.js";

/** A job as it is stored, without its payload, result and errors, which may be large. */
export interface StoredJob {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly status: JobState;
  /** 0 (first) to 9 (last). */
  readonly priority: number;
  /** How many attempts have begun since the job was enqueued or requeued. */
  readonly attempts: number;
  readonly maxAttempts: number;
  /** How often its lease has run out since then. A job that kills its workers shows here. */
  readonly expiredLeases: number;
  readonly idempotencyKey: string | null;
  readonly orderingKey: string | null;
  /** Its tags by their names, with numbers as texts. Empty if it has none. */
  readonly tags: Readonly<Record<string, string>>;
  /** Whether it waits for an earlier job of its ordering key. */
  readonly isBlocked: boolean;
  readonly createdAt: Date;
  /** When it is or was due. If it waits without a time-out, this is the latest time that a `Date` can hold. */
  readonly availableAt: Date;
  /** Why it is queued and not due. Null if it is due, is not queued, or waits for its own `runAt`. */
  readonly waitsFor: WaitsFor | null;
  /** When its latest attempt began. */
  readonly startedAt: Date | null;
  /** When it became done, failed or cancelled. */
  readonly finishedAt: Date | null;
  /**
   * The worker that runs it, as `host:pid:random`. Null unless the job is running. If its worker
   * was lost and the job then ended, the lost worker stays named. So does one that keeps a journal.
   */
  readonly lockedBy: string | null;
  /**
   * Until when that worker may run it without renewing the lease. Null unless the job is running.
   */
  readonly leaseUntil: Date | null;
  /** When an operator asked for its end. */
  readonly cancelRequestedAt: Date | null;
  /** The latest error in one line. */
  readonly lastError: string | null;
  /**
   * What its handler has reported of its latest attempt. While the job waits for children and has reported no numbers,
   * `done` and `of` count these. Null if there is neither.
   */
  readonly progress: Progress | null;
}

/** A job with everything that is stored about it. */
export interface StoredJobDetails extends StoredJob {
  /** The payload as it is stored, not parsed by its schema. */
  readonly payload: unknown;
  /** The context as it is stored. Null if it has none. */
  readonly context: unknown;
  /** The result as it is stored. Null unless the job is done and its definition has a result. */
  readonly result: unknown;
  /** Only so many jobs of its queue and limit key run at once. Null if it has none. */
  readonly limitKey: string | null;
  /** The producer's number, by which it runs among the jobs of its ordering key. Null if it has none. */
  readonly sequenceNumber: number | null;
  /** By when it must start, if it has `startWithin`. Null once its handler was called, and after a requeue. */
  readonly startBy: Date | null;
  /** The latest ten errors, the oldest first. Errors from before a requeue are among them. */
  readonly errors: readonly StoredError[];
  /** Whether it has taken steps, or a step of another job has enqueued it. `listSteps` tells more. */
  readonly hasSteps: boolean;
  /**
   * The steps that its worker has last reported as running. A step is reported once it has run for a second or two. One
   * that `listSteps` has as done has ended since. A job that was cancelled while it ran keeps them. Undefined if there are none.
   */
  readonly runningSteps?: readonly { readonly name: string; readonly startedAt: Date }[];
}

/** Reads a time in milliseconds since 1970. An infinite time becomes the latest or the earliest `Date`. */
export const instant = (at: number | string): Date =>
  new Date(Math.max(-MAX_DATE_MS, Math.min(Number(at), MAX_DATE_MS)));

/** Reads a time that may be missing. */
export const instantOrNull = (at: number | string | null): Date | null =>
  at === null ? null : instant(at);

/** Reads a stored error. It may have been written by hand, in any form. */
export function readStoredError(json: unknown): StoredError {
  const { attempt, at, startedAt, worker, step, stepRanMs, afterStep } = Object(json) as Readonly<
    Record<string, unknown>
  >;
  return {
    attempt: typeof attempt === "number" ? attempt : 0,
    at: textOf(at) ?? "",
    ...(typeof startedAt === "string" && { startedAt }),
    ...(typeof worker === "string" && { worker }),
    ...(typeof step === "string" && { step }),
    ...(isPair(stepRanMs) && { stepRanMs }),
    ...(typeof afterStep === "string" && { afterStep }),
    ...causeOf(json),
  };
}

const isPair = (json: unknown): json is readonly [number, number] =>
  Array.isArray(json) && json.length === 2 && json.every(Number.isSafeInteger);

/** How many levels of causes are read. Workers write five at most. */
const MAX_DEPTH = 10;

function causeOf(json: unknown, depth = 0): StoredCause {
  const given = typeof json === "object" && json !== null ? json : { message: json };
  const { code, name, message, stack, cause, errors } = given as Readonly<Record<string, unknown>>;
  const hasMore = depth < MAX_DEPTH;
  return {
    code: textOf(code),
    name: textOf(name) ?? "Error",
    message: textOf(message) ?? "",
    stack: textOf(stack),
    ...(cause && hasMore ? { cause: causeOf(cause, depth + 1) } : {}),
    ...(Array.isArray(errors) && hasMore
      ? { errors: errors.map((each) => causeOf(each, depth + 1)) }
      : {}),
  };
}

const textOf = (json: unknown): string | null => {
  if (json === undefined || json === null) return null;
  return typeof json === "string" ? json : JSON.stringify(json);
};
