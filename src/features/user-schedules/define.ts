import type { PgExecutor, RequireTx } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobKey, JobMap } from "../../define/job-definition.js";
import type { Admission } from "../../enqueue/prepare-job.js";
import type { PayloadOf } from "../../enqueue/types.js";
import type { ScheduleSettings } from "../schedules/define.js";

/** The options of {@link UserSchedules.schedule}. */
export interface UserScheduleOptions<Field extends string = never>
  extends Omit<ScheduleSettings<string>, "job" | "cron"> {
  /** Tells this schedule from the others of its job, such as a user's id: 1 to 512 bytes. */
  readonly key: JobKey;
  /**
   * A cron pattern, such as `"0 8 * * 1"`, as for schedules in code. It may be due every second, so
   * build it from what your form offers.
   */
  readonly cron: string;
  /**
   * The field of the payload that gets the time of each occurrence, as ISO 8601 in UTC. Leave it out
   * of the payload that you pass. @default all jobs have the same payload
   */
  readonly dueAtField?: Field | undefined;
}

/** A user schedule that was stored. */
export interface Scheduled {
  /** The `scheduleId` of its events. It stays when the schedule is changed. */
  readonly id: number;
  /** Its first occurrence from now on. Null if all years of its pattern have passed. */
  readonly nextDueAt: Date | null;
}

/** The fields of a payload that take any text. */
type TextField<P> = { [F in keyof P & string]: string extends P[F] ? F : never }[keyof P & string];

/** A payload without a field, member by member if it is a union. */
type Without<P, F extends string> = [F] extends [never]
  ? P
  : P extends unknown
    ? Omit<P, F>
    : never;

/** The way to make schedules while the app runs. */
export interface UserSchedules<M extends JobMap> {
  /**
   * Stores a schedule as part of the caller's transaction. A scheduler or drain with
   * `userSchedules: true` enqueues its jobs.
   *
   * It replaces the schedule that has the same job and key. With the same `cron` and `timeZone`, an
   * occurrence that is due stays due. Otherwise the schedule begins now.
   *
   * @throws {QueueError} `UNKNOWN_JOB`, `INVALID_PAYLOAD` or `INVALID_OPTION`, after which the
   * transaction can go on; `NOT_A_TRANSACTION` when `tx` is a database, or has ended;
   * `TABLES_MISSING` before the migration.
   * @example
   * await db.transaction((tx) =>
   *   queue.schedule(tx, "report", { reportId: id }, { key: userId, cron: "0 8 * * 1", timeZone: "Europe/Berlin" }),
   * );
   */
  readonly schedule: <
    T extends PgExecutor,
    N extends keyof M & string,
    F extends TextField<PayloadOf<M, N>> = never,
  >(
    tx: T & RequireTx<T>,
    name: N,
    payload: NoInfer<Without<PayloadOf<M, N>, F>>,
    options: UserScheduleOptions<F>,
  ) => Promise<Scheduled>;
  /**
   * Removes a schedule as part of the caller's transaction. Once that is committed, no more jobs are
   * enqueued for it. Jobs that exist already still run.
   *
   * @returns Whether there was such a schedule.
   * @throws {QueueError} as `schedule` does.
   * @example
   * await db.transaction((tx) => queue.unschedule(tx, "report", { key: userId }));
   */
  readonly unschedule: <T extends PgExecutor, N extends keyof M & string>(
    tx: T & RequireTx<T>,
    name: N,
    options: Pick<UserScheduleOptions, "key">,
  ) => Promise<boolean>;
}

/** What these functions need of their queue. */
export interface UserScheduleParts extends Admission {
  readonly tables: TableNames;
}
