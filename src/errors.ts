/** Marks the errors of this library, also across two installed copies, where `instanceof` fails. */
export const BRAND: unique symbol = Symbol.for("drizzle-queue.error");
// Set in the constructors: a class field with a computed name would keep unused classes in an app's
// bundle.

/** The codes of a {@link QueueError}. docs/errors.md tells cause and remedy of each. */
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
  | "TEST_TIMED_OUT";

/** The codes of an {@link AttemptError}. docs/errors.md tells cause and remedy of each. */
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
  | "START_DEADLINE_MISSED";

/** A fault in a value: where it is and what is wrong. Never the value itself. */
export interface Issue {
  /** Keys and indexes from the root of the value. Empty for the root itself. */
  readonly path: readonly (string | number)[];
  readonly message: string;
}

/** Further parts of an error. */
export interface QueueErrorDetails {
  readonly cause?: unknown;
  readonly issues?: readonly Issue[];
}

/**
 * Thrown when the library is used in a wrong way.
 *
 * An enqueue throws it before any SQL is sent, so you can go on using your transaction. Only
 * `IDEMPOTENCY_CONFLICT`, `KEY_CONTENDED`, `BACKLOG_FULL` and `TABLES_MISSING` may come after the
 * statement, which then wrote nothing. `SEQUENCE_BEHIND` is a refusal of the database, and ends the transaction.
 */
export class QueueError extends Error {
  override readonly name: string = "QueueError";
  readonly code: QueueErrorCode;
  /**
   * What is wrong with a payload or result, and where. For `enqueueMany`, each path begins with the
   * index of the job. Empty if there is no place to point at.
   */
  readonly issues: readonly Issue[];
  declare readonly [BRAND]: "QueueError";

  constructor(code: QueueErrorCode, message: string, details: QueueErrorDetails = {}) {
    super(message, details);
    this.code = code;
    this.issues = details.issues ?? [];
    this[BRAND] = "QueueError";
  }
}

/** The attempt that an {@link AttemptError} is about. */
export interface AttemptReference {
  readonly jobId: number;
  readonly jobName: string;
  readonly attempt: number;
}

/**
 * Says why an attempt cannot go on, or why its outcome was not accepted.
 *
 * A handler gets it as `signal.reason`, or from `commit`, which throws it.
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
    super(
      `Job ${attempt.jobId} ("${attempt.jobName}"), attempt ${attempt.attempt}: ${message}`,
      details,
    );
    this.code = code;
    this.jobId = attempt.jobId;
    this.jobName = attempt.jobName;
    this.attempt = attempt.attempt;
    this[BRAND] = "AttemptError";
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
}

/**
 * Tells a handler that a step with options has failed for good. Its `cause` is a copy of the last try's error.
 *
 * If the handler does not catch it, the job fails at once. A requeue gives the step new tries.
 */
export class StepFailedError extends FailJob {
  override readonly name: string = "StepFailedError";
  readonly step: string;
  /** How often the step was tried. */
  readonly attempts: number;

  constructor(step: string, attempts: number, cause: unknown) {
    const { message = cause } = Object(cause) as { readonly message?: unknown };
    const tries = attempts === 1 ? "" : ` ${attempts} times`;
    super(
      `Step "${step}" has failed${tries}${typeof message === "string" ? `: ${message}` : "."}`,
      { cause },
    );
    this.step = step;
    this.attempts = attempts;
  }
}

/** The error with which a job has failed, as others get it: a copy without its class and its stack. */
// Not an interface, which would not fit a type for any JSON.
export type JobError = {
  readonly name: string;
  readonly message: string;
  /** The error's own code, or the SQLSTATE of a database error. */
  readonly code?: string;
  /** The step of that job that threw it. */
  readonly step?: string;
  /** The error that caused this one. Five causes are kept. */
  readonly cause?: JobError;
};

/** The code of an error, or of the first cause that has one. */
export const codeOf = (error: JobError | undefined): string | undefined =>
  error && (error.code ?? codeOf(error.cause));

/** Marks the copy of another job's error, for {@link isOfAnotherJob}. */
export const ofAnotherJob = <E extends JobError>(copy: E): E =>
  Object.defineProperty(copy, BRAND, { value: "JobError" });

/** Tells whether an error has happened in another job. Then its code says nothing about this job or its connection. */
export const isOfAnotherJob = (error: unknown): boolean =>
  errorKind(error) === "JobFailedError" || errorKind(error) === "JobError";

/** What a stored error is called in lists: its code, or else its name. The code of a `JobFailedError` is another job's. */
export const errorTitle = (error: {
  readonly name: string;
  readonly code?: string | null | undefined;
}): string => (error.name === "JobFailedError" ? error.name : (error.code ?? error.name));

/** Loggers follow a `cause` only if it is an `Error`. A stack would point at this library, so it gets none. */
function asError({ message, cause, ...fields }: JobError): JobError {
  const error = new Error(message, cause && { cause: asError(cause) });
  error.stack = `${fields.name}: ${message}`;
  return ofAnotherJob(Object.assign(error, fields) as JobError);
}

/**
 * Tells a handler that a job which `step.job` has enqueued did not succeed.
 *
 * If the handler does not catch it, its own job fails at once: a further attempt would meet the same end.
 */
export class JobFailedError extends Error {
  override readonly name: string = "JobFailedError";
  readonly jobId: number;
  readonly jobName: string;
  /** `deleted`: its row is gone, and nothing says that it was done. */
  readonly reason: "failed" | "cancelled" | "deleted";
  /** The code of the job's error, or of the first cause that has one. Undefined unless `reason` is `failed`. */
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
    const how = reason === "failed" ? "has failed" : `was ${reason}`;
    super(
      `Job ${of.jobId} ("${of.jobName}") ${how}${lastError ? `: ${lastError}` : ""}`,
      cause && { cause: asError(cause) },
    );
    const code = codeOf(cause);
    if (code !== undefined) this.code = code;
    this.jobId = of.jobId;
    this.jobName = of.jobName;
    this.reason = reason;
    this[BRAND] = "JobFailedError";
  }
}

/** The longest delay that is accepted, in milliseconds: ten years. */
export const MAX_DELAY_MS = 315_576_000_000;

/**
 * Reads the code of an error. For an error of the server that is its SQLSTATE, which Bun's driver calls `errno`.
 *
 * The error of another job has none: if a child has met a read-only server, its parent has not.
 */
export function errorCode(error: unknown): unknown {
  if (isOfAnotherJob(error)) return undefined;
  const { code, errno } = Object(error) as { readonly code?: unknown; readonly errno?: unknown };
  return code === "ERR_POSTGRES_SERVER_ERROR" ? errno : code;
}

/**
 * Removes the value at the end of PostgreSQL's data errors (class 22), whatever quotes the server's
 * language has.
 */
export const withoutValue = (message: string, code: unknown): string =>
  /^22\w{3}$/.test(String(code)) ? (message.split(/[:\s]*(?!')\p{QMark}/u, 1)[0] ?? "") : message;

/** An error and its causes. */
interface Caused<E> {
  readonly cause?: E | undefined;
  readonly errors?: readonly E[] | undefined;
}

/** Lists the causes of an error, each before its own causes. */
export function causesOf<E extends Caused<E>>({ cause, errors = [] }: E): readonly E[] {
  const direct = cause === undefined ? errors : [cause, ...errors];
  return direct.flatMap((each) => [each, ...causesOf(each)]);
}

/** Tells which error class of this library `value` belongs to, also across two installed copies. */
export function errorKind(
  value: unknown,
):
  | "QueueError"
  | "AttemptError"
  | "FailJob"
  | "SnoozeJob"
  | "JobFailedError"
  | "JobError"
  | undefined {
  if (typeof value !== "object" || value === null) return undefined;
  try {
    return (value as { readonly [BRAND]?: ReturnType<typeof errorKind> })[BRAND];
  } catch {
    // A getter or a proxy has thrown, so it is not an error of this library.
    return undefined;
  }
}

/**
 * Tells whether `value` is a {@link QueueError}, and has the given code if there is one.
 *
 * Also works if two copies of the package are installed, where `instanceof` fails.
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

/** Tells whether `value` is an {@link AttemptError}, and has the given code if there is one. */
export function isAttemptError<C extends AttemptErrorCode = AttemptErrorCode>(
  value: unknown,
  code?: C,
): value is AttemptError & { readonly code: C } {
  return (
    errorKind(value) === "AttemptError" &&
    (code === undefined || (value as AttemptError).code === code)
  );
}
