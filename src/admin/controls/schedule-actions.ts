/** Admin methods that run and remove code-defined and user schedules. */

import { assertKnownOptions, checkString, invalidOption, isObject } from "../../base/options.js";
import { isTransaction, type PgDatabase, type PgExecutor } from "../../db/executor.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import { getDefinition } from "../../define/define-jobs.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { usageError } from "../../errors.js";
import { type AdminQueueConfig, toWriteExecutor } from "../../feature-admin/arguments.js";
import { type ActionReporter, reportAction } from "../../feature-admin/report-action.js";
import { type ByScheduleKey, toScheduleRef } from "../../features/schedules/admin.js";
import type { SchedulerQueue } from "../../features/schedules/create-scheduler.js";
import {
  checkSchedules,
  type UntypedSchedules,
  type ValidSchedule,
} from "../../features/schedules/define.js";
import {
  type RunScheduleResult,
  runScheduleNow,
  type ScheduleToRun,
} from "../../features/schedules/run-now.js";

/** The options of `runUserSchedule`. */
export interface RunUserScheduleOptions {
  /**
   * When the run was asked for, which becomes its `dueAt`. If the schedule has been run manually
   * since then, the outcome is `repeated`. Pass the same time when you retry a request.
   * @default now, so each call runs the schedule
   */
  readonly requestedAt?: Date | undefined;
}

/** The options of `runSchedule`. */
export interface RunScheduleOptions extends RunUserScheduleOptions {
  /** The worker's `schedules`. Their jobs and payloads are not stored in the database. */
  readonly schedules: UntypedSchedules;
}

/** The result of removing a schedule: `missing` if there was no such row. */
export type RemoveScheduleResult = "removed" | "missing";

/** The `QueueAdmin` methods that run and remove schedules. */
export interface ScheduleActionsAdmin {
  /**
   * Enqueues the job of a code-defined schedule now, in a transaction of its own. It does so even
   * if the schedule is paused, has not started or has ended. The next due time does not change.
   *
   * @throws {QueueError} `INVALID_OPTION` if `schedules` lacks the name, or `db` is a transaction.
   * Errors of the payload function and of `enqueue` pass through.
   */
  readonly runSchedule: (
    db: PgDatabase,
    name: string,
    options: RunScheduleOptions,
  ) => Promise<RunScheduleResult>;

  /**
   * Enqueues the job of a user schedule now, like `runSchedule`.
   *
   * @throws {QueueError} `UNKNOWN_JOB`, and the errors of `pauseUserSchedule` and `enqueue`.
   */
  readonly runUserSchedule: (
    db: PgDatabase,
    schedule: ByScheduleKey,
    options?: RunUserScheduleOptions,
  ) => Promise<RunScheduleResult>;

  /**
   * Deletes the row of a schedule that is no longer in the code. A scheduler that still has the
   * schedule registers it again, as a new one that is not paused. Enqueued jobs still run.
   *
   * @throws {QueueError} `INVALID_OPTION` unless `name` is a string of 1 to 128 bytes.
   */
  readonly removeSchedule: (db: PgExecutor, name: string) => Promise<RemoveScheduleResult>;

  /**
   * Removes a user schedule, like `queue.unschedule`, even if its job is no longer defined.
   *
   * @throws The same errors as `pauseUserSchedule`.
   */
  readonly removeUserSchedule: (
    db: PgExecutor,
    schedule: ByScheduleKey,
  ) => Promise<RemoveScheduleResult>;
}

const DELETE_SCHEDULE = statement(
  "delete_schedule",
  "delete from {schedules} where name = $name::text returning name",
);
const DELETE_USER_SCHEDULE = statement(
  "delete_user_schedule",
  "delete from {userSchedules} where name = any($names::text::text[]) and key = $key::text returning id",
);

export const scheduleActionsAdmin = (queue: AdminQueueConfig): ScheduleActionsAdmin => ({
  async runSchedule(db, name, options) {
    const caller = "runSchedule()";
    checkString(`${caller}: name`, name);
    assertKnownOptions(caller, options, ["schedules", "requestedAt"]);
    const app = checkRun(caller, queue, db);
    const { schedules, requestedAt } = options;
    if (!isObject(schedules) || !Object.hasOwn(schedules, name))
      throw usageError(`${caller}: schedules has no "${name}". Pass the worker's schedules.`);
    const [schedule] = checkSchedules(caller, app, { [name]: schedules[name] }, false);
    return runAndReport(db, app, schedule as ValidSchedule, requestedAt);
  },
  async runUserSchedule(db, schedule, options = {}) {
    const caller = "runUserSchedule()";
    const { key } = toScheduleRef("runUserSchedule", queue, db, schedule);
    assertKnownOptions(caller, options, ["requestedAt"]);
    const app = checkRun(caller, queue, db);
    getDefinition(app.jobs, currentJobName(app.jobs, schedule.name));
    return runAndReport(db, app, { name: schedule.name, key }, options.requestedAt);
  },
  async removeSchedule(db, name) {
    checkString("removeSchedule(): name", name);
    const executor = toWriteExecutor("removeSchedule", db);
    const rows = await executor.run(DELETE_SCHEDULE(queue.tables, { name }));
    return rows.length > 0 ? "removed" : "missing";
  },
  async removeUserSchedule(db, schedule) {
    const { executor, names, key } = toScheduleRef("removeUserSchedule", queue, db, schedule);
    const values = { names: pgTextArray(names), key };
    const rows = await executor.run(DELETE_USER_SCHEDULE(queue.tables, values));
    return rows.length > 0 ? "removed" : "missing";
  },
});

/** Runs a schedule now, and emits the action's event. */
export function runAndReport(
  db: PgDatabase,
  queue: SchedulerQueue<JobMap> & ActionReporter,
  schedule: ScheduleToRun,
  requestedAt: Date | undefined,
): Promise<RunScheduleResult> {
  if (requestedAt !== undefined) checkRequestedAt(requestedAt);
  const target = { target: schedule.name, ...("key" in schedule && { key: schedule.key }) };
  return reportAction(
    queue,
    db,
    () => ({ action: "runSchedule", ...target }),
    async ({ jobIds }) => {
      const result = await runScheduleNow(db, queue, schedule, requestedAt);
      if (result.outcome === "enqueued" || result.outcome === "debounced") jobIds.add(result.jobId);
      return result;
    },
  );
}

/** Another server of the app may have noted the request's time. */
const MAX_CLOCK_SKEW_MS = 60_000;

function checkRequestedAt(requestedAt: unknown): void {
  const ms = requestedAt instanceof Date ? requestedAt.getTime() : Number.NaN;
  if (!(ms >= 0 && ms <= Date.now() + MAX_CLOCK_SKEW_MS))
    throw invalidOption("requestedAt", "a valid Date that is not in the future", requestedAt);
}

/** Validates the arguments that both run methods take. @returns The queue, which can enqueue. */
function checkRun(caller: string, queue: AdminQueueConfig, db: PgDatabase): SchedulerQueue<JobMap> {
  // The run sets timeouts, which would last for the rest of a caller's transaction.
  if (typeof Object(db).transaction !== "function" || isTransaction(db))
    throw invalidOption(`${caller}: db`, "a Drizzle database, not a transaction", db);
  if (!("enqueue" in queue))
    throw invalidOption("createAdmin(): queue", "a queue returned by createQueue()", queue);
  return queue as unknown as SchedulerQueue<JobMap>;
}
