/** Every state a job can be in; the last three are final. */
export const JOB_STATES = ["queued", "running", "done", "failed", "cancelled"] as const;

/** A job's state: waiting or due, held by a worker, or ended in one of three ways. */
export type JobState = (typeof JOB_STATES)[number];

/** The states in which a job has ended. */
export const JOB_OUTCOMES = ["done", "failed", "cancelled"] as const satisfies JobState[];

/** How a job ended. The column `outcome` holds it. */
export type JobOutcome = (typeof JOB_OUTCOMES)[number];

/** Why a queued job is not due yet, unless that is its own `runAt`. The column `waits_for` holds it. */
export type WaitsFor = "retry" | "snooze" | "sleep" | "message" | "children";

/** An error as it is stored in a job's row. */
export interface StoredCause {
  /** The error's code, if it has one. */
  readonly code?: string | null;
  readonly name: string;
  readonly message: string;
  readonly stack?: string | null;
  /** The error that caused this one. */
  readonly cause?: StoredCause | undefined;
  /** The errors that an `AggregateError` stands for. */
  readonly errors?: readonly StoredCause[] | undefined;
}

/** The error of one attempt, as it is stored in the job's row. */
export interface StoredError extends StoredCause {
  readonly attempt: number;
  /** ISO 8601, by the database's clock. */
  readonly at: string;
  /** When the attempt was claimed, in the same form. Missing if an older worker wrote the error. */
  readonly startedAt?: string | undefined;
  /** The id of the worker that made the attempt. Missing if an older worker wrote the error. */
  readonly worker?: string | undefined;
  /** The step that threw it. Missing if an older worker wrote the error. */
  readonly step?: string | undefined;
  /** How many milliseconds before `at` the function of that step began, and threw. */
  readonly stepRanMs?: readonly [began: number, threw: number] | undefined;
  /** A step that threw earlier in this attempt, after which the handler took other steps. */
  readonly afterStep?: string | undefined;
}

/** How far a job has come, as its handler reports it. */
export interface Progress {
  /** How much is done, in any unit: 0 or more. */
  readonly done?: number | undefined;
  /** How much there is to do, in the same unit: 0 or more. */
  readonly of?: number | undefined;
  /** What it is doing, for people to read. Cut after 200 characters. */
  readonly note?: string | undefined;
}

/** A job's {@link Progress}, as it is stored in its row. */
export interface StoredProgress extends Progress {
  /** The lease version of the attempt that has reported it. */
  readonly run: number;
  /** True if a durable function has reported it. Then it also counts in later runs, until the next report. */
  readonly isDurable?: true;
}
