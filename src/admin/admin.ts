import type { PgExecutor } from "../drizzle/executor.js";
import type { JournalPage } from "../queries/journal/read-journal.js";
import type { JobCounts } from "../queries/operate/count-jobs.js";
import type { FullKey } from "../queries/operate/limit-keys.js";
import type { Backlog } from "../queries/operate/list-backlogs.js";
import type { StoredWorker } from "../queries/operate/list-workers.js";
import type { PauseAnswer, PausedQueue } from "../queries/operate/queue-controls.js";
import type {
  PauseScheduleAnswer,
  ResumeScheduleAnswer,
  StoredSchedule,
} from "../queries/schedules/schedule-controls.js";
import type { ActivityPeriod, JobActivity } from "./activity.js";
import type { JobChanges } from "./job-changes.js";
import type { JobInspector } from "./job-inspector.js";
import type { JobFilter, JobPage, JobSelection, NamedFilter } from "./job-pages.js";
import type { KeyLookup } from "./key-lookup.js";
import type { JournalFilter } from "./list-journal.js";
import type { TroubleFinder } from "./trouble-finder.js";
import type { ListUserSchedules } from "./user-schedules.js";

/**
 * What an operator can do with jobs, queues and schedules.
 *
 * Each function takes the app's database or a transaction. In a transaction, changes are committed
 * together with yours. Each function also works alone, without the object.
 */
export interface Admin<N extends string = string>
  extends JobInspector,
    KeyLookup<N>,
    JobChanges<N>,
    TroubleFinder<N> {
  /**
   * Lists the jobs of one state, page by page. Queued and running jobs come queue by queue, in the
   * order in which workers take them. Jobs with steps come after the others of
   * their priority, and jobs that wait for an earlier job of their ordering key come last. Ended jobs come with the latest first.
   *
   * A page searches at most 20,000 rows of an index. If few of them fit the filter, it may hold
   * fewer jobs than `limit` although there are more. So go on until `next` is null. If the table
   * has no statistics yet, PostgreSQL may sort instead, which takes longer.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   * @example
   * let after: string | undefined;
   * do {
   *   const page = await admin.listJobs(db, { status: "failed", name: "report", after });
   *   for (const { id, lastError } of page.jobs) console.log(id, lastError);
   *   after = page.next ?? undefined;
   * } while (after !== undefined);
   */
  readonly listJobs: (db: PgExecutor, filter: JobFilter & NamedFilter<N>) => Promise<JobPage>;

  /**
   * Finds the ids of all jobs of a state, for `cancelMany`, `requeueMany` or `runNowMany`. The
   * oldest job comes first. Jobs that wait for an earlier job of their ordering key are among them.
   *
   * It reads every job of that state. If a queue is named, it reads only that queue's jobs, unless
   * they have ended.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   * @example
   * const ids = await admin.listJobIds(db, { status: "failed", name: "report" });
   * await admin.requeueMany(db, ids);
   */
  readonly listJobIds: (
    db: PgExecutor,
    selection: JobSelection & NamedFilter<N>,
  ) => Promise<readonly number[]>;

  /**
   * Counts unfinished and failed jobs, by queue and name.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   */
  readonly countJobs: (
    db: PgExecutor,
    options?: {
      /**
       * How many rows are counted for each queue and priority, and for the blocked jobs of each
       * queue: 1 to 1,000,000. @default 10_000
       */
      readonly limit?: number | undefined;
      /**
       * How many failed jobs of all queues are counted, the latest first: 1 to 1,000,000. @default
       * the same as `limit`
       */
      readonly failedLimit?: number | undefined;
    },
  ) => Promise<readonly JobCounts[]>;

  /**
   * Tells what ran in the last hour, day or week: how many jobs of each queue and name, how long
   * they waited, and how long they took. The busiest come first, up to 1,000.
   *
   * Workers write these figures once a minute. A minute is shown when it has been over for ten
   * seconds. The last hour of a day, and the last day of a week, are not over yet.
   *
   * @throws {QueueError} `INVALID_OPTION` when `period` is none of the three, `TABLES_MISSING` when
   * this role may not read the activity table.
   * @example
   * for (const { name, done, failed, tookMs } of await admin.activity(db, { period: "hour" }))
   *   console.log(name, done, failed, tookMs?.median);
   */
  readonly activity: (
    db: PgExecutor,
    options: {
      /** Its slices are 60 minutes, 24 hours, or 7 days. */
      readonly period: ActivityPeriod;
    },
  ) => Promise<readonly JobActivity[]>;

  /**
   * Pauses a queue: no worker claims its jobs until it is resumed, even after a restart.
   *
   * Jobs can still be enqueued, and wait. Running handlers go on. Workers give prefetched jobs back
   * when they notice the pause: in a second or two, or with their next claim if a pooler shares
   * their sessions. If another transaction that pauses or resumes the queue is still open, this
   * call waits for it.
   *
   * @throws {QueueError} `INVALID_OPTION` when `queue` is not a name of 1 to 128 bytes. Errors of
   * the database pass through.
   */
  readonly pauseQueue: (db: PgExecutor, queue: string) => Promise<PauseAnswer>;

  /**
   * Resumes a paused queue, and wakes workers.
   *
   * @returns Whether it was paused.
   * @throws {QueueError} `INVALID_OPTION` when `queue` is not a name of 1 to 128 bytes. Errors of
   * the database pass through.
   */
  readonly resumeQueue: (db: PgExecutor, queue: string) => Promise<boolean>;

  /**
   * Tells for each queue in which jobs wait how many they are, their bytes, and the age of the oldest.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   * @example
   * for (const { queue, jobs, bytes } of await admin.listBacklogs(db)) console.log(queue, jobs, bytes);
   */
  readonly listBacklogs: (
    db: PgExecutor,
    options?: {
      /** How many jobs of each queue are counted: 1 to 10,000,000. @default 10_000 */
      readonly limit?: number | undefined;
    },
  ) => Promise<readonly Backlog[]>;

  /**
   * Lists the limit keys of which as many jobs run as may while others wait, those with the most waiting
   * jobs first.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   * @example
   * for (const { key, running, waiting } of await admin.listFullKeys(db)) console.log(key, running, waiting);
   */
  readonly listFullKeys: (
    db: PgExecutor,
    options?: {
      /** How many keys are listed: 1 to 1,000. @default 10 */
      readonly limit?: number | undefined;
    },
  ) => Promise<readonly FullKey[]>;

  /**
   * Lists jobs that have ended, the latest first: those that workers with `retention: { done: "journal" }`
   * have moved to the journal, and those that are still in the jobs table.
   *
   * @throws {QueueError} `INVALID_OPTION` when the filter is wrong, `TABLES_MISSING` when this role
   * may not read the journal.
   * @example
   * const { entries } = await admin.listJournal(db, { name: "charge", idempotencyKey: "INV-7" });
   */
  readonly listJournal: (db: PgExecutor, filter?: JournalFilter) => Promise<JournalPage>;

  /** Lists the paused queues, by name. */
  readonly listPausedQueues: (db: PgExecutor) => Promise<readonly PausedQueue[]>;

  /**
   * Lists the workers and what they serve, the oldest first. Workers behind a pooler are not
   * listed, since they have no row.
   */
  readonly listWorkers: (db: PgExecutor) => Promise<readonly StoredWorker[]>;

  /**
   * Pauses a schedule: nothing is enqueued for it until it is resumed, even after a restart. Jobs
   * that exist already still run.
   *
   * If a scheduler is just enqueueing for it, this call waits, ten seconds at most. It also waits
   * if another transaction that pauses or resumes the schedule is still open.
   *
   * @throws {QueueError} `INVALID_OPTION` when `name` is not a name of 1 to 128 bytes. Errors of
   * the database pass through.
   */
  readonly pauseSchedule: (db: PgExecutor, name: string) => Promise<PauseScheduleAnswer>;

  /**
   * Resumes a paused schedule. Occurrences during the pause are not made up for.
   *
   * @throws {QueueError} `INVALID_OPTION` when `name` is not a name of 1 to 128 bytes. Errors of
   * the database pass through.
   */
  readonly resumeSchedule: (db: PgExecutor, name: string) => Promise<ResumeScheduleAnswer>;

  /**
   * Lists all schedules that a scheduler has ever run, by name, and how far each has come.
   *
   * If `nextDueAt` is well in the past and the schedule is not paused, either no scheduler runs, or
   * the schedule is no longer in the code. Then you may delete its row.
   */
  readonly listSchedules: (db: PgExecutor) => Promise<readonly StoredSchedule[]>;

  /**
   * Lists the schedules that `queue.schedule` has stored, by job name and key, without payloads.
   *
   * @throws {QueueError} `INVALID_OPTION` when the filter is wrong, `TABLES_MISSING` when this role may not read user schedules.
   */
  readonly listUserSchedules: ListUserSchedules;
}
