import type { PgExecutor } from "../drizzle/executor.js";
import type { CancelAnswer } from "../queries/operate/cancel-jobs.js";
import type { RequeueAnswer } from "../queries/operate/requeue-jobs.js";
import type { RunNowAnswer } from "../queries/operate/run-jobs-now.js";
import type { SkipAnswer } from "../queries/operate/skip-jobs.js";
import type { JobAnswer } from "./change-jobs.js";
import type { ByIdempotencyKey, ByOrderingKey } from "./job-keys.js";
import type { NamedFilter } from "./job-pages.js";

/** What `requeue` takes beside the job. */
export interface RequeueOptions {
  /**
   * Whether the job begins anew: all its steps run again, with other keys. Without it, what has
   * succeeded stays. @default false
   */
  readonly anew?: boolean | undefined;
  /**
   * The name of a step, as `listSteps` gives it. This step and all that began after its end run again, with
   * other keys. Earlier steps stay, and so do those that ran beside it. Not with `anew`. @default the job
   * resumes where it has failed
   */
  readonly from?: string | undefined;
  /**
   * Whether the job also runs if the answer would be `handled` or `gave_up`. That may be a second
   * effect. @default true for `requeue`, false for `requeueMany`
   */
  readonly evenIfHandled?: boolean | undefined;
  /**
   * With `anew` or `from`: whether the job also runs if the answer would be `keys_taken`. Its new steps get
   * the old results of the children that are done under an idempotency key. @default false
   */
  readonly reuseResults?: boolean | undefined;
}

/**
 * The functions of `Admin` that change jobs. Those for one job take its id, or its name and
 * idempotency key. Those for many take ids, or a queue and an ordering key.
 */
export interface JobChanges<N extends string> {
  /**
   * Cancels a job that waits, or asks its worker to end a job that runs.
   *
   * The worker gets the request with its next renewal, after a third of `leaseMs` at most. It
   * aborts the handler (`signal.reason` is `JOB_CANCELLED`), and the job is cancelled even if it
   * has attempts left. If the attempt succeeds first, the job is done. The idempotency key stays
   * taken while the row exists.
   *
   * A failed job that holds its ordering key is cancelled too, which releases the key.
   *
   * Jobs that its steps have enqueued go on: `listOpenChildren` finds them. If a step of another job
   * waits for this job, that job goes on after your commit. If workers hear no notifications, as
   * behind a pooler, that can take a minute.
   *
   * In a transaction that is stricter than READ COMMITTED, the call errors (40001) if the job has
   * changed meanwhile.
   *
   * @throws {QueueError} `INVALID_OPTION` when `job` is no id and no key. Errors of the database pass
   * through.
   * @example
   * await admin.cancel(db, { name: "report", idempotencyKey: reportId });
   */
  readonly cancel: (
    db: PgExecutor,
    job: number | (ByIdempotencyKey & NamedFilter<N>),
  ) => Promise<CancelAnswer>;

  /**
   * Cancels any number of jobs, and answers in their order. If one job cannot be cancelled, the
   * others still are. An ordering key stands for its jobs that are queued or running, and for a
   * failed job that holds it.
   *
   * Jobs with the same ordering key are cancelled together, so none of them starts in between.
   *
   * @example
   * await admin.cancelMany(db, { queue: "default", orderingKey: userId });
   */
  readonly cancelMany: (
    db: PgExecutor,
    jobs: readonly number[] | ByOrderingKey,
  ) => Promise<readonly JobAnswer<CancelAnswer>[]>;

  /**
   * Runs a failed or cancelled job again: it is due at once, and has all its attempts.
   *
   * Its errors and its idempotency key stay. So do its steps that have succeeded. Waits that timed
   * out begin again, steps get new tries, and jobs of its steps that failed are requeued too, unless it has handled
   * that and gone on. With `{ anew: true }` it forgets all its steps, and its children that have
   * not succeeded are cancelled and replaced. With `{ from: "charge" }` it does so from that step on.
   *
   * It takes its old place among the jobs of its ordering key, behind one that has started.
   *
   * A job whose parent went on without it runs too, since you have named it: `explainJob` tells that
   * beforehand. These jobs are not requeued:
   *
   * - A job that was done. Enqueue another one for that.
   * - A debounced job that is not the latest of its ordering key, since it would bring old data
   *   back.
   * - A job that its parent has replaced.
   *
   * If the handler of a cancelled job ignores its `signal`, it may still run when the job starts
   * again. What it then writes in `commit` is refused.
   *
   * @throws {QueueError} `INVALID_OPTION` when `job` is no id and no key. Errors of the database pass
   * through.
   */
  readonly requeue: (
    db: PgExecutor,
    job: number | (ByIdempotencyKey & NamedFilter<N>),
    options?: RequeueOptions,
  ) => Promise<RequeueAnswer>;

  /**
   * Requeues any number of jobs. They are queued in the order in which they were enqueued. Answers
   * in the order of the ids. An ordering key stands for its failed jobs.
   *
   * Unlike `requeue`, it skips jobs whose run could be a second effect: their answer is `handled` or
   * `gave_up`, and `note` says why. So it is safe to pass all that `listJobIds` gives.
   */
  readonly requeueMany: (
    db: PgExecutor,
    jobs: readonly number[] | ByOrderingKey,
    options?: RequeueOptions,
  ) => Promise<readonly JobAnswer<RequeueAnswer>[]>;

  /**
   * Makes a job due now that waits for `runAt`, for a delay, for its next attempt, or in a sleep,
   * which ends. It brings no message, and no result of another job: a function that waits for these
   * runs once more, and goes on only if that wait is gone from its code.
   *
   * @throws {QueueError} `INVALID_OPTION` when `job` is no id and no key. Errors of the database pass
   * through.
   */
  readonly runNow: (
    db: PgExecutor,
    job: number | (ByIdempotencyKey & NamedFilter<N>),
  ) => Promise<RunNowAnswer>;

  /**
   * Makes any number of jobs due now, and answers in their order. An ordering key stands for its
   * queued jobs.
   */
  readonly runNowMany: (
    db: PgExecutor,
    jobs: readonly number[] | ByOrderingKey,
  ) => Promise<readonly JobAnswer<RunNowAnswer>[]>;

  /**
   * Releases the ordering key that a failed job holds by `holdKeyWhenFailed`. The job stays failed.
   * If it is requeued later and fails again, it holds the key again.
   *
   * @throws {QueueError} `INVALID_OPTION` when `job` is neither an id nor a key.
   * @example
   * await admin.skip(db, jobId);
   */
  readonly skip: (
    db: PgExecutor,
    job: number | (ByIdempotencyKey & NamedFilter<N>),
  ) => Promise<SkipAnswer>;

  /** Skips any number of jobs, or the failed job that holds an ordering key. */
  readonly skipMany: (
    db: PgExecutor,
    jobs: readonly number[] | ByOrderingKey,
  ) => Promise<readonly JobAnswer<SkipAnswer>[]>;
}
