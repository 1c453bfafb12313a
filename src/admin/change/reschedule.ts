/**
 * `admin.reschedule`, which changes the due time of a job that has not started.
 *
 * Invariant: the job is checked and updated under the row lock that a claim also takes. So it is
 * either moved before any worker claims it, or reported as started.
 */

import { type Duration, readDelay } from "../../base/duration.js";
import { assertKnownOptions } from "../../base/options.js";
import type { PgExecutor } from "../../db/executor.js";
import { CALL_MARK_COLUMN } from "../../db/transactions/caller-transaction.js";
import { parseRunAt } from "../../enqueue/options.js";
import { dueBeforeNextPollSql, notifyWorkersSql } from "../../enqueue/wake.js";
import { usageError } from "../../errors.js";
import type { ByIdempotencyKey } from "../../feature-admin/arguments.js";
import { initialDueAtSql } from "../../row/insert.js";
import { hasStatus, isFinished } from "../../row/states.js";
import { belongsToCurrentJob } from "../../row/steps.js";
import { setRescheduled } from "../../row/transitions.js";
import type { NamedFilter } from "../jobs/job-pages.js";
import {
  checkJobsSql,
  defineJobOperation,
  type JobOperation,
  jobWasUpdatedSql,
  lockRequestedJobsCte,
} from "./sql.js";

/** The new due time of a job. Pass either `runAt` or `delay`. */
export interface RescheduleOptions {
  /**
   * The earliest start time, in the years 1 to 9999. A time in the past makes the job due
   * immediately, but does not move it ahead of other due jobs. @default now plus `delay`
   */
  readonly runAt?: Date | undefined;
  /**
   * How long from now, by the database's clock: up to ten years. It is not added to the previous
   * due time, and a negative delay counts as zero. @default none
   */
  readonly delay?: Duration | undefined;
}

/**
 * The result of `reschedule`. Only `rescheduled` means that the job was changed.
 *
 * - `rescheduled`: the job has the new due time.
 * - `started`: a worker has claimed the job. It is running or about to, waiting for a retry,
 *   snoozed, or partway through its steps.
 * - `ended`: the job has finished.
 * - `busy`: another transaction has locked the job's row.
 * - `missing`: the job does not exist.
 */
export type RescheduleResult = "rescheduled" | "started" | "ended" | "busy" | "missing";

/** The `reschedule` method. */
export interface RescheduleAdmin<N extends string = string, Ref = never> {
  /**
   * Moves a job that has not started to an earlier or later time. To end a retry backoff, snooze or
   * sleep, use `runNow`.
   *
   * - The job keeps its position within its ordering key: it waits for earlier jobs, and later jobs
   *   wait for it.
   * - Its deadlines move as far as its due time does.
   * - If it is debounced, the next enqueue sets its due time again.
   *
   * At isolation levels above READ COMMITTED, a concurrent change to the job causes a serialization
   * failure (40001).
   *
   * @throws {QueueError} `INVALID_OPTION` if `job` is neither an id nor a key, or the time is
   * missing or invalid. Database errors propagate.
   * @example
   * await admin.reschedule(db, { name: "report", idempotencyKey: reportId }, { runAt: payBy });
   */
  reschedule(
    db: PgExecutor,
    job: number | Ref | (ByIdempotencyKey & NamedFilter<N>),
    options: RescheduleOptions,
  ): Promise<RescheduleResult>;
}

/**
 * `started_at` cannot decide this, because a job that was prefetched and released has one too.
 * Snoozes and waits use no attempt, and waking a durable function clears its `waits_for`.
 */
const hasNotStartedSql = (id: string): string => `
  ${hasStatus("queued")} and attempts = 0 and waits_for is null
  and (select id from {steps} as step where job_id = ${id} and ${belongsToCurrentJob("step", id)} limit 1) is null`;

/** SQL that applies `assignments` to the jobs that have not started, and that match `condition`. */
export const changeUnstartedSql = (
  success: string,
  condition: string,
  assignments: string,
): string => `
  with ${lockRequestedJobsCte(`${hasNotStartedSql("requested.id")} and ${condition}`)},
  changed as (
    update {jobs} set ${assignments}
    where id = any(array(select job_id from item where job_id is not null))
    returning id, queue, name, available_at
  )
  select item.id::text as id, coalesce(
    case when ${jobWasUpdatedSql()} then '${success}' end,
    (select case when ${isFinished()} then 'ended' when ${hasNotStartedSql("item.id")} then 'busy' else 'started' end
      from {jobs} where id = item.id limit 1),
    'missing'
  ) as verdict, ${notifyWorkersSql(
    "select queue, name, count(*) as jobs, min(available_at) as due_at from changed group by queue, name",
    dueBeforeNextPollSql("job_group.due_at"),
  )} as woken, ${CALL_MARK_COLUMN}
  from item`;

/** SQL for the dry run of such a change. */
export const unstartedCheckSql = (success: string): string =>
  checkJobsSql(
    `case when ${isFinished()} then 'ended' when ${hasNotStartedSql("requested.id")} then '${success}' else 'started' end`,
  );

const SET_DUE_TIME = setRescheduled(initialDueAtSql("$runAt::text", "$delayMs::float8"));

const moveJobs = defineJobOperation<RescheduleResult>(
  "reschedule_jobs",
  (isAsSeen) => changeUnstartedSql("rescheduled", isAsSeen, SET_DUE_TIME),
  unstartedCheckSql("rescheduled"),
);

/** @throws {QueueError} `INVALID_OPTION` unless `options` has either a valid `runAt` or `delay`. */
export function rescheduleJobs(options: RescheduleOptions = {}): JobOperation<RescheduleResult> {
  assertKnownOptions("reschedule(): options", options, ["runAt", "delay"]);
  if (options.runAt === undefined && options.delay === undefined)
    throw usageError("reschedule(): pass the new time as { runAt: date } or { delay: duration }.");
  const runAt = parseRunAt(options);
  const delayMs = readDelay("reschedule(): ", options) ?? 0;
  return (executor, tables, request) =>
    moveJobs(executor, tables, { ...request, values: { runAt, delayMs } });
}
