/**
 * Background statements that wake jobs waiting for messages or child jobs, and prune old steps and
 * messages. `step.sleep` needs no wake-up, because the job simply becomes due (`SUSPEND_JOB_SQL`
 * in `write.ts`).
 */

import type { Executor } from "../../../db/executor.js";
import { pgIntArray, readIntegers, statement } from "../../../db/statements/statement.js";
import type { TableNames } from "../../../db/table-names.js";
import type { NextDueFragment } from "../../../engine/next-due.js";
import type { OrphanSweepPage } from "../../../engine/prune/orphans.js";
import { notifyWorkersSql } from "../../../enqueue/wake.js";
import { isUnfinished } from "../../../row/states.js";
import {
  belongsToCurrentJob,
  isOrphanedStep,
  isSuspendedInWait,
  lastUnfinishedChildSql,
  unfinishedAwaitedJobsSql,
} from "../../../row/steps.js";
import { NEEDS_WAKING, SET_WOKEN } from "../../../row/transitions.js";
import { tenantsMatchSql } from "./messages.js";

type Query<In, Out> = (executor: Executor, tables: TableNames, input: In) => Promise<Out>;
type StepIds = readonly number[];

/** NOTIFY payload that informs all workers that a child job was cancelled. */
export const CHILD_CANCELLED_NOTIFY = "children";

/**
 * CTEs that make waiting jobs due.
 *
 * Invariant: a job is woken only after the event that it waits for has committed. If both happened
 * in one statement, two workers finishing the last two children concurrently would each see the
 * other child as unfinished.
 *
 * A running job is woken too, and stays due when it then suspends. This prevents a lost wake-up.
 *
 * Locked rows are skipped and must be woken later; see {@link skippedAsLockedSql}.
 *
 * @param jobIds A query for the job ids.
 */
const wakeJobsCtes = (jobIds: string): string => `
  locked_job as materialized (
    select id from {jobs} where id = any(array(${jobIds})) and ${isUnfinished()}
    -- An app transaction may lock a row for a long time, and must not delay the other jobs.
    for no key update skip locked
  ),
  woken as (
    update {jobs} as job
    set ${SET_WOKEN}
    -- Use an array: a join planned while the table was tiny would scan all jobs.
    where id = any(array(select id from locked_job)) and ${NEEDS_WAKING}
    returning queue, name
  )`;

/** SQL condition: `wakeJobsCtes` skipped this job because its row was locked. */
const skippedAsLockedSql = (jobId: string): string => `(
  ${jobId} not in (select id from locked_job)
  and (select id from {jobs} where id = ${jobId} and ${isUnfinished()} limit 1) is not null
)`;

/** Counts the woken jobs and notifies idle workers. */
const REPORT_WOKEN_JOBS_SQL = `
  select (select count(*) from woken)::int as woken,
    ${notifyWorkersSql("select queue, name, count(*) as jobs from woken group by queue, name")} as notified`;

const WAKE_PARENTS = statement(
  "wake_parents",
  `
  with ready_step as materialized (
    select id, job_id from {steps} as step
    where id = any($ids::text::bigint[]) and ended_at is null and (${lastUnfinishedChildSql("step")}) is null and ${belongsToCurrentJob("step")}
  ),
  ${wakeJobsCtes("select job_id from ready_step")}
  select counted.*, (select string_agg(id::text, ',') from ready_step where ${skippedAsLockedSql("job_id")}) as skipped
  from (${REPORT_WOKEN_JOBS_SQL}) as counted`,
);

/**
 * Wakes the job of each listed step whose children have all finished.
 *
 * @returns The ids of steps skipped because their job row was locked.
 */
export const wakeParents: Query<StepIds, StepIds> = async (executor, tables, stepIds) => {
  const [row] = await executor.run(WAKE_PARENTS(tables, { ids: pgIntArray(stepIds) }));
  return readIntegers(row?.["skipped"]);
};

/** SQL for the open steps that wait for child jobs. An index provides them in id order. */
const FROM_WAITING_PARENT_STEPS = "from {steps} where children is not null and ended_at is null";
const WAITING_PARENT_STEPS_SQL = `select id, job_id, job_created_at, started_at, ended_at, children ${FROM_WAITING_PARENT_STEPS}`;

/**
 * SQL condition: all children of `step` have finished, but its job has not been woken.
 *
 * Excludes jobs that are snoozed or waiting for a retry. Their next run might not reach the step,
 * so they would be woken repeatedly.
 */
const MISSED_WAKE_UP_SQL = `
  case
    when (${lastUnfinishedChildSql("step")}) is not null then false
    when (select ${isSuspendedInWait("parent")} from {jobs} as parent where id = step.job_id limit 1) is not true then false
    when not ${belongsToCurrentJob("step")} then false
    -- The last unfinished child may have another step as its parent, and then wakes only that step.
    else (select id from (${unfinishedAwaitedJobsSql("step")}) as open limit 1) is null
  end`;

/**
 * CTEs that wake parent jobs whose children have all finished. Only waiting steps that match
 * `filter` are checked.
 */
const wakeReadyParentsCtes = (filter: string): string => `
  scanned as materialized (${WAITING_PARENT_STEPS_SQL} and ${filter}),
  ${wakeJobsCtes(`select job_id from scanned as step where ${MISSED_WAKE_UP_SQL}`)}`;

const POLL_PARENT_STEPS = statement(
  "poll_parent_steps",
  `
  with ${wakeReadyParentsCtes("id = any($ids::text::bigint[])")}
  select (select string_agg(id::text, ',') from scanned) as open, counted.* from (${REPORT_WOKEN_JOBS_SQL}) as counted`,
);

/**
 * A step's child can be a job that already existed with the same idempotency key. Such a job may
 * not wake its parent, so this polls the steps and wakes the parents whose children have finished.
 *
 * @returns The ids of the steps that are still waiting.
 */
export const pollParents: Query<StepIds, StepIds> = async (executor, tables, stepIds) => {
  const [row] = await executor.run(POLL_PARENT_STEPS(tables, { ids: pgIntArray(stepIds) }));
  return readIntegers(row?.["open"]);
};

export const STEPS_PER_PAGE = 10_000;

const RECOVER_LOST_WAKE_UPS = statement(
  "recover_lost_wake_ups",
  `
  with ${wakeReadyParentsCtes(`id > $after::bigint order by id limit ${STEPS_PER_PAGE}`)}
  select (select max(id)::text from (select id from scanned offset ${STEPS_PER_PAGE - 1}) as last) as last, counted.*
  from (${REPORT_WOKEN_JOBS_SQL}) as counted`,
);

/**
 * Recovers lost wake-ups, one page of steps at a time. They occur if a worker dies right after
 * finishing a child, if an operator ends the child, or if the child is deleted.
 *
 * @returns The cursor for the next page, or null after the last page.
 */
export const recoverLostWakeUps: Query<number, number | null> = async (executor, tables, after) => {
  const [row] = await executor.run(RECOVER_LOST_WAKE_UPS(tables, { after }));
  return readIntegers(row?.["last"])[0] ?? null;
};

/**
 * SQL condition: a message has not been matched with waiting jobs yet. False while the steps table
 * is empty, because no job can be waiting then.
 */
const HAS_NEW_MESSAGE = `
  (select id from {messages} where delivered_at is null order by id limit 1) is not null
    and (select id from {steps} order by id limit 1) is not null`;

export const WAKE_JOBS_TASK = "wake waiting jobs";

/**
 * SQL that detects whether any waiting job needs waking: its child jobs have all finished, or a new
 * message may be for it. Any worker can wake such a job.
 */
export const jobsToWakeSql = (hasMessages: boolean): NextDueFragment => ({
  probe: {
    name: "waits",
    onTables: `(select true ${FROM_WAITING_PARENT_STEPS} order by id limit 1)${hasMessages ? ` or ${HAS_NEW_MESSAGE}` : ""}`,
    onCtes: `exists (select from wait)${hasMessages ? ` or ${HAS_NEW_MESSAGE}` : ""}`,
  },
  ctes: `wait as materialized (${WAITING_PARENT_STEPS_SQL} order by id limit $maxRows::int)`,
  task: {
    name: WAKE_JOBS_TASK,
    hasWork: `${hasMessages ? `${HAS_NEW_MESSAGE} or` : ""} exists (select from wait as step where ${MISSED_WAKE_UP_SQL})`,
    isPartial: "(select count(*) from wait) = $maxRows::int",
    waitingJobs: `
      select job_id from wait as step where ${MISSED_WAKE_UP_SQL}
      union all
      select job_id from {steps} as step join {messages} as sent on sent.name = step.message and sent.key = step.key
      where step.ended_at is null and sent.delivered_at is null and ${tenantsMatchSql("step", "sent")} and ${belongsToCurrentJob("step")}`,
  },
});

const MESSAGES_PER_PAGE = 1_000;

/**
 * Wakes the jobs that are waiting for newly sent messages:
 *
 * 1. Lock a page of undelivered messages.
 * 2. Find the steps that wait for them, and wake their jobs.
 * 3. Mark each message as delivered, unless one of its jobs was locked and skipped.
 */
const DELIVER_MESSAGES = statement(
  "deliver_messages",
  `
  with undelivered as materialized (
    select id, name, key, tenant from {messages} where delivered_at is null and id > $after::bigint
    order by id limit ${MESSAGES_PER_PAGE} for no key update skip locked
  ),
  recipient as materialized (
    select undelivered.id as message_id, wait.job_id from undelivered cross join lateral (
      select job_id from {steps} as step
      where message is not null and ended_at is null and message = undelivered.name and key = undelivered.key
        and ${tenantsMatchSql("step", "undelivered")} and ${belongsToCurrentJob("step")}
      -- Prevents a join: with a plan cached for few waits, it compared every message with every wait.
      offset 0
    ) as wait
  ),
  ${wakeJobsCtes("select job_id from recipient")},
  skipped as materialized (select message_id from recipient where ${skippedAsLockedSql("job_id")}),
  delivered as (
    update {messages} set delivered_at = statement_timestamp()
    where id = any(array(select id from undelivered)) and id not in (select message_id from skipped)
  )
  select (select max(id)::text from (select id from undelivered offset ${MESSAGES_PER_PAGE - 1}) as last) as last,
    exists (select from skipped) as has_skipped, counted.*
  from (${REPORT_WOKEN_JOBS_SQL}) as counted`,
);

export interface MessagePageResult {
  /** The cursor for the next page, or null after the last message. */
  readonly last: number | null;
  /** True if a message must be delivered again, because the row of a waiting job was locked. */
  readonly hasLockedJobs: boolean;
}

/** Processes one page of undelivered messages, waking the jobs that wait for them. */
export const deliverMessages: Query<number, MessagePageResult> = async (
  executor,
  tables,
  after,
) => {
  const [row] = await executor.run(DELIVER_MESSAGES(tables, { after }));
  const last = readIntegers(row?.["last"])[0] ?? null;
  return { last, hasLockedJobs: row?.["has_skipped"] === true };
};

const PRUNE_STEPS = statement(
  "prune_steps",
  `
  with scanned as materialized (
    select id, job_id, job_created_at, started_at, ended_at from {steps} where id > $after::bigint order by id limit ${STEPS_PER_PAGE}
  ),
  deleted as (
    delete from {steps} where id = any(array(
      select step.id from scanned as step
      left join lateral (select id from {jobs} where id = step.job_id limit 1) as job on true
      where job.id is null or ${isOrphanedStep("step")}
    ))
    returning id
  )
  select (select max(id)::text from (select id from scanned offset ${STEPS_PER_PAGE - 1}) as last) as last,
    (select count(*) from deleted)::int as deleted, (select id::text from {steps} as step order by step.id desc limit 1) as max`,
);

/** Scans the next 10,000 steps, and deletes those whose job no longer exists. */
export const pruneSteps: Query<number, OrphanSweepPage> = async (executor, tables, after) => {
  const [row] = await executor.run(PRUNE_STEPS(tables, { after }));
  const next = readIntegers(row?.["last"])[0] ?? null;
  return { next, max: Number(row?.["max"]), deleted: Number(row?.["deleted"]) };
};

const PRUNE_MESSAGES = statement(
  "prune_messages",
  `
  delete from {messages} where id = any(array(
    -- The lowest ids are the oldest messages.
    select id from (select id, sent_at from {messages} order by id limit 1000) as oldest
    where sent_at < statement_timestamp() - $days::float8 * interval '1 day'
  ))
  returning id`,
);

/**
 * Deletes up to 1,000 messages older than `days`.
 *
 * @returns The number deleted.
 */
export const pruneMessages: Query<number, number> = async (executor, tables, days) =>
  (await executor.run(PRUNE_MESSAGES(tables, { days }))).length;

const hasRows = (table: string): string =>
  `(select id from ${table} order by id limit 1) is not null`;

const HAS_ANY_STEPS = statement("has_any_steps", `select ${hasRows("{steps}")} as used`);
const HAS_STEPS_OR_MESSAGES = statement(
  "has_steps_or_messages",
  `select ${hasRows("{steps}")} or ${hasRows("{messages}")} as used`,
);

/**
 * Returns whether the steps table has any rows.
 *
 * @param orMessages Also count messages, which need pruning even if no job has ever waited for one.
 */
export async function hasAnySteps(
  executor: Executor,
  tables: TableNames,
  orMessages = false,
): Promise<boolean> {
  const [row] = await executor.run((orMessages ? HAS_STEPS_OR_MESSAGES : HAS_ANY_STEPS)(tables));
  return row?.["used"] === true;
}
