import type { PgExecutor } from "../drizzle/executor.js";
import type { StoredJobDetails } from "../queries/operate/stored-job.js";
import type { StoredSteps } from "../queries/steps/list-steps.js";
import type { JobReason } from "./explain-job.js";

/** The functions of `Admin` that look into jobs whose ids are known. */
export interface JobInspector {
  /** Reads a job with its payload, result and errors. Undefined if there is no such job. */
  readonly getJob: (db: PgExecutor, id: number) => Promise<StoredJobDetails | undefined>;

  /**
   * Explains why a job runs, waits or has ended. Gives all reasons, the most important first.
   * Undefined if there is no such job.
   *
   * @throws {QueueError} `INVALID_OPTION` when `id` is not a job's id. Errors of the database pass
   * through.
   * @example
   * const reasons = await admin.explainJob(db, jobId);
   * console.log(reasons?.map(({ text }) => text).join(" "));
   */
  readonly explainJob: (db: PgExecutor, id: number) => Promise<readonly JobReason[] | undefined>;

  /**
   * Lists the steps of a job: those that have ended, and those that it waits for. Also tells which
   * job waits for this one.
   *
   * Empty for a job without steps.
   *
   * @throws {QueueError} `INVALID_OPTION` when `id` is no id, or an option is unknown or out of its range.
   * @example
   * const { steps } = await admin.listSteps(db, jobId);
   * const open = steps.filter(({ endedAt }) => endedAt === null);
   */
  readonly listSteps: (
    db: PgExecutor,
    id: number,
    options?: {
      /** Values that take more bytes in the table are left out: 0 to 2,147,483,647. @default all are read */
      readonly maxValueBytes?: number | undefined;
    },
  ) => Promise<StoredSteps>;

  /**
   * Finds the jobs that steps of these jobs have enqueued and that have not ended, and those of
   * their steps, the oldest first.
   *
   * @throws {QueueError} `INVALID_OPTION` when an id is none. Errors of the database pass through.
   * @example
   * await admin.cancel(db, jobId);
   * await admin.cancelMany(db, await admin.listOpenChildren(db, [jobId]));
   */
  readonly listOpenChildren: (db: PgExecutor, ids: readonly number[]) => Promise<readonly number[]>;
}
