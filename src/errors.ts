/**
 * Brands this library's errors, so that `instanceof` also matches those of another installed copy.
 * The app's own subclasses keep the ordinary test.
 */
export const BRAND: unique symbol = Symbol.for("drizzle-queue.error");
// The brand is assigned in the constructors, because a computed class field prevents tree shaking.

/** A hidden property of an enqueue's `IDEMPOTENCY_CONFLICT`: the id of the job that has the key. */
export const CONFLICTING_JOB_ID: unique symbol = Symbol.for("drizzle-queue.conflicting-job-id");

/** The codes of a {@link QueueError}. See docs/reference/errors.md for causes and remedies. */
export type QueueErrorCode =
  | "INVALID_OPTION"
  | "UNKNOWN_JOB"
  | "INVALID_PAYLOAD"
  | "NOT_A_TRANSACTION"
  | "IDEMPOTENCY_CONFLICT"
  | "KEY_CONTENDED"
  | "SEQUENCE_BEHIND"
  | "BACKLOG_FULL"
  | "UNSUPPORTED_DRIVER"
  | "TABLES_MISSING"
  | "TABLES_HIDDEN"
  | "WORKER_STATE"
  | "SCHEDULER_STATE"
  | "REJECTED_IN_COMMIT"
  | "STEP_MISUSED"
  | "JOB_DELETED"
  | "JOB_LOCKED"
  | "TEST_TIMED_OUT";

/** The codes of an {@link AttemptError}. See docs/reference/errors.md for causes and remedies. */
export type AttemptErrorCode =
  | "ATTEMPT_TIMED_OUT"
  | "LEASE_LOST"
  | "WORKER_STOPPING"
  | "JOB_CANCELLED"
  | "RUN_ENDED"
  | "STORED_PAYLOAD_INVALID"
  | "RESULT_INVALID"
  | "ALREADY_PROCESSED"
  | "COMMITTED_TWICE"
  | "START_DEADLINE_MISSED"
  | "FINISH_DEADLINE_MISSED";

/** A validation problem and its location. Never contains the invalid value itself. */
export interface Issue {
  /** Keys and indexes from the root of the value. Empty for the root itself. */
  readonly path: readonly (string | number)[];
  readonly message: string;
}

/** The optional cause and validation issues of a {@link QueueError}. */
export interface QueueErrorDetails {
  readonly cause?: unknown;
  readonly issues?: readonly Issue[];
}

/**
 * Thrown when the library is used incorrectly.
 *
 * An enqueue usually throws it before sending any SQL, so your transaction stays usable. Only
 * `IDEMPOTENCY_CONFLICT`, `KEY_CONTENDED` and `BACKLOG_FULL` may come after the statement, which
 * then wrote nothing. `TABLES_MISSING` and `SEQUENCE_BEHIND` come from a database error, which
 * aborts the transaction.
 */
export class QueueError extends Error {
  override readonly name: string = "QueueError";
  declare readonly code: QueueErrorCode;
  /**
   * The validation issues of a payload or result. For `enqueueMany`, each path begins with the
   * job's index. Empty if the error is not about a specific value.
   */
  declare readonly issues: readonly Issue[];
  declare readonly [BRAND]: "QueueError";

  constructor(code: QueueErrorCode, message: string, details: QueueErrorDetails = {}) {
    super(message, details);
    this.code = code;
    this.issues = details.issues ?? [];
    this[BRAND] = "QueueError";
  }

  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || (this === QueueError && isQueueError(value));
  }
}

/** An `INVALID_OPTION` error with a free-form message. */
export const usageError = (message: string, details?: QueueErrorDetails): QueueError =>
  new QueueError("INVALID_OPTION", message, details);

/** The attempt that an {@link AttemptError} is about. */
export interface AttemptReference {
  readonly jobId: number;
  readonly jobName: string;
  readonly attempt: number;
}

/**
 * Explains why an attempt cannot continue, or why its outcome was rejected.
 *
 * A handler receives it as `signal.reason`, or as an error thrown by `commit`.
 */
export class AttemptError extends Error {
  override readonly name: string = "AttemptError";
  readonly code: AttemptErrorCode;
  readonly jobId: number;
  readonly jobName: string;
  readonly attempt: number;
  declare readonly [BRAND]: "AttemptError";

  constructor(
    code: AttemptErrorCode,
    attempt: AttemptReference,
    message: string,
    details: Pick<QueueErrorDetails, "cause"> = {},
  ) {
    const { jobId, jobName } = attempt;
    super(`Job ${jobId} ("${jobName}"), attempt ${attempt.attempt}: ${message}`, details);
    this.code = code;
    this.jobId = jobId;
    this.jobName = jobName;
    this.attempt = attempt.attempt;
    this[BRAND] = "AttemptError";
  }

  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || (this === AttemptError && isAttemptError(value));
  }
}

/**
 * Throw it in a handler to fail the job at once, even if it has attempts left.
 *
 * @example
 * throw new FailJob("The account was closed.");
 */
export class FailJob extends Error {
  override readonly name: string = "FailJob";
  declare readonly [BRAND]: "FailJob";

  constructor(
    message?: string,
    options?: {
      /** The error that led to the failure. It is stored with the job. @default none */
      readonly cause?: unknown;
    },
  ) {
    super(message, options);
    this[BRAND] = "FailJob";
  }

  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return super[Symbol.hasInstance](value) || (this === FailJob && errorKind(value) === "FailJob");
  }
}

/**
 * Thrown to the handler when a step with its own retry options has failed permanently. `cause` is a
 * copy of the step's last error.
 *
 * If the handler does not catch it, the job fails immediately. A requeue resets the step's
 * attempts.
 */
export class StepFailedError extends FailJob {
  override readonly name: string = "StepFailedError";
  readonly step: string;
  /** The number of times that the step was tried. */
  readonly attempts: number;

  constructor(step: string, attempts: number, cause: unknown) {
    const { message = cause } = Object(cause) as { readonly message?: unknown };
    const tries = attempts === 1 ? "" : ` ${attempts} times`;
    const suffix = typeof message === "string" ? `: ${message}` : "";
    super(`Step "${step}" has failed${tries}${suffix}`, { cause });
    this.step = step;
    this.attempts = attempts;
  }

  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return (
      super[Symbol.hasInstance](value) ||
      (this === StepFailedError &&
        errorKind(value) === "FailJob" &&
        (value as Error).name === "StepFailedError")
    );
  }
}

/** A copy of the error that failed a job, without its class or stack. */
// A type alias, since an interface is not assignable to a generic JSON type.
export type JobError = {
  readonly name: string;
  readonly message: string;
  /** The error's own code, or the SQLSTATE of a database error. */
  readonly code?: string;
  /** The step that threw the error. */
  readonly step?: string;
  /** The error that caused this one. Up to five levels of causes are kept. */
  readonly cause?: JobError;
};

/** The code of an error, or of the first cause that has one. */
export const firstErrorCode = (error: JobError | undefined): string | undefined =>
  error && (error.code ?? firstErrorCode(error.cause));

export const markAsFromOtherJob = <E extends JobError>(copy: E): E =>
  Object.defineProperty(copy, BRAND, { value: "JobError" });

/**
 * Whether the error came from another job, such as a child. If so, its code says nothing about the
 * current job or its connection.
 */
export const isFromOtherJob = (error: unknown): boolean =>
  errorKind(error) === "JobFailedError" || errorKind(error) === "JobError";

/**
 * The label of a stored error in lists: its code, or else its name. A `JobFailedError` always uses
 * its name, since its code belongs to another job.
 */
export const errorTitle = (error: {
  readonly name: string;
  readonly code?: string | null | undefined;
}): string => (error.name === "JobFailedError" ? error.name : (error.code ?? error.name));

/**
 * Converts a stored error to an `Error`, since loggers print a `cause` only if it is one. Stack
 * frames are omitted, since they would point at this library.
 */
function toErrorInstance({ message, cause, ...fields }: JobError): JobError {
  const error = new Error(message, cause && { cause: toErrorInstance(cause) });
  error.stack = `${fields.name}: ${message}`;
  return markAsFromOtherJob(Object.assign(error, fields) as JobError);
}

/**
 * Thrown to the handler when a child job enqueued by `step.job` did not succeed.
 *
 * If the handler does not catch it, the parent fails immediately, since a retry would replay the
 * same error.
 */
export class JobFailedError extends Error {
  override readonly name: string = "JobFailedError";
  readonly jobId: number;
  readonly jobName: string;
  /** How the job ended. `deleted` means that its row is gone, with no record that it was done. */
  readonly reason: "failed" | "cancelled" | "deleted";
  /**
   * The code of the job's error, or of the first cause that has one. Undefined unless `reason` is
   * `failed`.
   */
  declare readonly code?: string;
  /** The job's error. Undefined unless `reason` is `failed`. */
  declare readonly cause?: JobError;
  declare readonly [BRAND]: "JobFailedError";

  constructor(
    of: { readonly jobId: number; readonly jobName: string },
    reason: JobFailedError["reason"],
    lastError?: string | null,
    cause?: JobError,
  ) {
    const outcomeText = reason === "failed" ? "has failed" : `was ${reason}`;
    const message = `Job ${of.jobId} ("${of.jobName}") ${outcomeText}${lastError ? `: ${lastError}` : ""}`;
    super(message, cause && { cause: toErrorInstance(cause) });
    const code = firstErrorCode(cause);
    if (code !== undefined) this.code = code;
    this.jobId = of.jobId;
    this.jobName = of.jobName;
    this.reason = reason;
    this[BRAND] = "JobFailedError";
  }

  /** @internal */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return (
      super[Symbol.hasInstance](value) ||
      (this === JobFailedError && errorKind(value) === "JobFailedError")
    );
  }
}

/** The longest delay that is accepted, in milliseconds: ten years. */
export const MAX_DELAY_MS = 315_576_000_000;

/**
 * Returns an error's code. For a database error this is the SQLSTATE, which Bun's driver calls
 * `errno`.
 *
 * Returns undefined for another job's error, so that a child's database error is not mistaken for a
 * problem with the parent's connection.
 */
export function errorCode(error: unknown): unknown {
  if (isFromOtherJob(error)) return undefined;
  const { code, errno } = Object(error) as { readonly code?: unknown; readonly errno?: unknown };
  return code === "ERR_POSTGRES_SERVER_ERROR" ? errno : code;
}

/**
 * Strips the quoted value from the message of a PostgreSQL data exception (class 22). Handles the
 * quotation marks of any server locale.
 */
export const redactQuotedValue = (message: string, code: unknown): string =>
  /^22\w{3}$/.test(String(code)) ? (message.split(/[:\s]*(?!')\p{QMark}/u, 1)[0] ?? "") : message;

interface ErrorWithCauses<E> {
  readonly cause?: E | undefined;
  readonly errors?: readonly E[] | undefined;
}

/** Lists all nested causes of an error, depth first. */
export function flattenCauses<E extends ErrorWithCauses<E>>(error: E): readonly E[] {
  const { cause, errors = [] } = error;
  const direct = cause === undefined ? errors : [cause, ...errors];
  return direct.flatMap((each) => [each, ...flattenCauses(each)]);
}

type ErrorClassName = "QueueError" | "AttemptError" | "FailJob" | "SnoozeJob" | "JobFailedError";

/**
 * Returns which of this library's error classes `value` belongs to, even across installed copies.
 */
export function errorKind(value: unknown): ErrorClassName | "JobError" | undefined {
  try {
    return (value as { readonly [BRAND]?: ReturnType<typeof errorKind> } | undefined)?.[BRAND];
  } catch {
    // A getter or a proxy has thrown, so it is not an error of this library.
    return undefined;
  }
}

/** Whether a handler uses this value to choose its outcome. Returning it is the same as throwing. */
export const isSnoozeOrFail = (value: unknown): value is Error =>
  errorKind(value) === "SnoozeJob" || errorKind(value) === "FailJob";

/**
 * Checks whether `value` is a {@link QueueError}, optionally with a specific code.
 *
 * @example
 * if (isQueueError(error, "IDEMPOTENCY_CONFLICT")) return reply.code(409);
 */
export function isQueueError<C extends QueueErrorCode = QueueErrorCode>(
  value: unknown,
  code?: C,
): value is QueueError & { readonly code: C } {
  return (
    errorKind(value) === "QueueError" && (code === undefined || (value as QueueError).code === code)
  );
}

/** Checks whether `value` is an {@link AttemptError}, optionally with a specific code. */
export function isAttemptError<C extends AttemptErrorCode = AttemptErrorCode>(
  value: unknown,
  code?: C,
): value is AttemptError & { readonly code: C } {
  return (
    errorKind(value) === "AttemptError" &&
    (code === undefined || (value as AttemptError).code === code)
  );
}
