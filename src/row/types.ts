/** Every state a job can be in; the last three are final. */
export const JOB_STATES = ["queued", "running", "done", "failed", "cancelled"] as const;

/** A job's state: `queued` (due or delayed), `running` (leased by a worker), or a final outcome. */
export type JobState = (typeof JOB_STATES)[number];

/** The final states of a job. */
export const JOB_OUTCOMES = ["done", "failed", "cancelled"] as const satisfies JobState[];

/** How a job finished. Stored in the `outcome` column. */
export type JobOutcome = (typeof JOB_OUTCOMES)[number];

/** Why a queued job is not due yet, other than its `runAt`. Stored in the `waits_for` column. */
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
  /** The errors contained in an `AggregateError`. */
  readonly errors?: readonly StoredCause[] | undefined;
}

/** The error of one attempt, as it is stored in the job's row. */
export interface StoredError extends StoredCause {
  readonly attempt: number;
  /** When the error was recorded, in ISO 8601, by the database's clock. */
  readonly at: string;
  /** When the attempt was claimed, in ISO 8601. Missing if an older release wrote the error. */
  readonly startedAt?: string | undefined;
  /** The id of the worker that ran the attempt. Missing if an older release wrote the error. */
  readonly worker?: string | undefined;
  /** The step that threw the error. Missing if an older release wrote the error. */
  readonly step?: string | undefined;
  /** When the step's function started and when it threw, in milliseconds before `at`. */
  readonly stepRanMs?: readonly [began: number, threw: number] | undefined;
  /**
   * The name of a step whose error the handler caught in this attempt, before this error occurred.
   */
  readonly afterStep?: string | undefined;
  /**
   * The steps other than `step` that this attempt began and did not store, up to 100. May be
   * missing if there are none. A lost worker or an older release never writes it.
   */
  readonly unfinishedSteps?: readonly UnfinishedStep[] | undefined;
  /** Set if the job may join a handler batch after this error. Otherwise it runs alone. */
  readonly batch?: BatchRetry | undefined;
}

/** A step that threw, or that was interrupted when its attempt ended. */
export interface UnfinishedStep {
  readonly name: string;
  /** When its function started and ended, in milliseconds before the attempt's error. */
  readonly ranMs: readonly [began: number, ended: number];
  /** The first line of its error. Missing if it was interrupted. */
  readonly error?: string | undefined;
}

/** Which batches a job may join after an error. */
export interface BatchRetry {
  /** How many calls with this job have thrown in a row. 0 if the error was the job's own. */
  readonly throws: number;
  /** The most jobs that its next call may have. @default the handler's `batch.max` */
  readonly max?: number;
}

/** A job's progress, as reported by its handler. */
export interface Progress {
  /** How much is done, in any unit: 0 or more. */
  readonly done?: number | undefined;
  /** The total amount of work, in the same unit as `done`: 0 or more. */
  readonly of?: number | undefined;
  /** A human-readable status message. Truncated to 200 characters. */
  readonly note?: string | undefined;
}

/** A job's {@link Progress}, as it is stored in its row. */
export interface StoredProgress extends Progress {
  /** The lease version of the attempt that reported the progress. */
  readonly run: number;
  /** Set if the job uses steps. Its progress then stays valid when it resumes in a later run. */
  readonly isDurable?: true;
}
