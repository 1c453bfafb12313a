/**
 * The statements of a worker's background work: they wake jobs that wait for messages or for other jobs, and delete old steps
 * and messages. Nothing here wakes a job from `step.sleep`: that job becomes due by itself (`SETTLE_WAIT` in `sql.ts`).
 */

import type { Executor } from "../../db/executor.js";
import { integerList, readIntegers, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { DuePiece } from "../../engine/next-due.js";
import type { SweptPage } from "../../engine/prune/orphans.js";
import { wakeFor } from "../../enqueue/wake.js";
import { isOpen } from "../../row/states.js";
import {
  isLeftOver,
  isOwnStep,
  isQueuedForWaits,
  openChildOf,
  openJobsOf,
} from "../../row/steps.js";
import { WAKE } from "../../row/transitions.js";
import { mayHear } from "./messages-sql.js";

/** The payload of a notification that is for every worker: a job was cancelled that a step may wait for. */
export const CHILD_CANCELLED = "children";

/**
 * Invariant: whoever ends what a job waits for wakes the job after that is committed. Inside of the same statement
 * two workers that end the last two children at once would each see the other one's as open.
 *
 * A job that still runs is woken too, and stays due when it then ends its run to wait. So nothing can fall between the two.
 *
 * A job whose row is locked is left out, and has to be woken later: {@link isLeftOut} tells.
 *
 * @param jobIds A query that gives the ids of the jobs.
 */
const wakeJobs = (jobIds: string): string => `
  sleeping as materialized (
    select id from {jobs} where id = any(array(${jobIds})) and ${isOpen()}
    -- A transaction of the app may hold a row for long: the others must not wait for it.
    for no key update skip locked
  ),
  woken as (
    update {jobs} as job
    set ${WAKE}
    -- An array: as a join that was planned for a tiny table, this would read all jobs.
    where id = any(array(select id from sleeping))
    returning queue, name
  )`;

/** Whether `wakeJobs` has left out this job. */
const isLeftOut = (jobId: string): string => `(
  ${jobId} not in (select id from sleeping)
  and (select id from {jobs} where id = ${jobId} and ${isOpen()} limit 1) is not null
)`;

/** The number of jobs that were woken; workers that wait are told of them. */
const countWoken = `
  select (select count(*) from woken)::int as woken,
    ${wakeFor("select queue, name, count(*) as jobs from woken group by queue, name")} as told`;

const WAKE_PARENTS = statement(
  "wake_parents",
  `
  with answered as materialized (
    select id, job_id from {steps} as step
    where id = any($ids::text::bigint[]) and ended_at is null and (${openChildOf("step")}) is null and ${isOwnStep("step")}
  ),
  ${wakeJobs("select job_id from answered")}
  select counted.*, (select string_agg(id::text, ',') from answered where ${isLeftOut("job_id")}) as left_out
  from (${countWoken}) as counted`,
);

/**
 * Wakes the jobs whose steps have waited for children, as far as these have all ended.
 *
 * @returns The steps whose jobs could not be woken, since somebody has locked them.
 */
export async function wakeParents(
  executor: Executor,
  tables: TableNames,
  stepIds: readonly number[],
): Promise<readonly number[]> {
  const [row] = await executor.run(WAKE_PARENTS(tables, { ids: integerList(stepIds) }));
  return readIntegers(row?.["left_out"]);
}

/** SQL for the open steps that wait for jobs. Their index has them in the order of their ids. */
const WAITS_FOR_JOBS =
  "select id, job_id, job_created_at, started_at, ended_at, children from {steps} where children is not null and ended_at is null";

/**
 * Whether all jobs have ended that `step` of {@link WAITS_FOR_JOBS} waits for, and nobody has woken its job.
 *
 * A job that waits for a retry or was snoozed keeps its time. It may not reach its steps in the next run, and would be
 * woken again and again.
 */
const IS_FORGOTTEN = `
  case
    when (${openChildOf("step")}) is not null then false
    when (select ${isQueuedForWaits("parent")} from {jobs} as parent where id = step.job_id limit 1) is not true then false
    when not ${isOwnStep("step")} then false
    -- Another step may be the parent of the last open one: whoever ends that wakes only the other.
    else (select id from (${openJobsOf("step")}) as open limit 1) is null
  end`;

/** Looks at the open steps that `which` chooses, and wakes their jobs if none of those that they wait for is open. */
const wakeAmong = (which: string): string => `
  looked_at as materialized (${WAITS_FOR_JOBS} and ${which}),
  ${wakeJobs(`select job_id from looked_at as step where ${IS_FORGOTTEN}`)}`;

const WAKE_WATCHED = statement(
  "wake_watched",
  `
  with ${wakeAmong("id = any($ids::text::bigint[])")}
  select (select string_agg(id::text, ',') from looked_at) as open, counted.* from (${countWoken}) as counted`,
);

/**
 * Wakes the jobs of steps that wait for earlier jobs, as far as all have ended.
 *
 * @returns The steps that have not ended yet.
 */
export async function wakeWatched(
  executor: Executor,
  tables: TableNames,
  stepIds: readonly number[],
): Promise<readonly number[]> {
  const [row] = await executor.run(WAKE_WATCHED(tables, { ids: integerList(stepIds) }));
  return readIntegers(row?.["open"]);
}

/** So many steps are looked at in one statement. */
export const STEPS_PER_PAGE = 10_000;

const WAKE_FORGOTTEN = statement(
  "wake_forgotten",
  `
  with ${wakeAmong(`id > $after::bigint order by id limit ${STEPS_PER_PAGE}`)}
  select (select max(id)::text from (select id from looked_at offset ${STEPS_PER_PAGE - 1}) as last) as last, counted.*
  from (${countWoken}) as counted`,
);

/**
 * Wakes the jobs that nobody has woken: their children were ended by a worker that was lost right after that or by
 * an operator, or were deleted.
 *
 * @returns Where the next call goes on; null after the last one.
 */
export async function wakeForgotten(
  executor: Executor,
  tables: TableNames,
  after: number,
): Promise<number | null> {
  const [row] = await executor.run(WAKE_FORGOTTEN(tables, { after }));
  return readIntegers(row?.["last"])[0] ?? null;
}

/** Only where there are steps does anybody deliver messages. */
const HAS_NEW_MESSAGE = `
  (select id from {messages} where delivered_at is null order by id limit 1) is not null
    and (select id from {steps} order by id limit 1) is not null`;

/** The name of the duty that does this work. */
export const WAKE_DUTY = "wake waiting jobs";

/** A wait for jobs that is over, and a message that was not delivered, are work for any worker. */
export const stepsDue = (hasMessages: boolean): DuePiece => ({
  ctes: `wait as materialized (${WAITS_FOR_JOBS} order by id limit $most::int)`,
  duty: {
    name: WAKE_DUTY,
    hasWork: `${hasMessages ? `${HAS_NEW_MESSAGE} or` : ""} exists (select from wait as step where ${IS_FORGOTTEN})`,
    isPartial: "(select count(*) from wait) = $most::int",
    waitingJobs: `
      select job_id from wait as step where ${IS_FORGOTTEN}
      union all
      select job_id from {steps} as step join {messages} as sent on sent.name = step.message and sent.key = step.key
      where step.ended_at is null and sent.delivered_at is null and ${mayHear("step", "sent")} and ${isOwnStep("step")}`,
  },
});

/** So many messages are delivered in one statement. */
const MOST_MESSAGES = 1_000;

const DELIVER_MESSAGES = statement(
  "deliver_messages",
  `
  with fresh as materialized (
    select id, name, key, tenant from {messages} where delivered_at is null and id > $after::bigint
    order by id limit ${MOST_MESSAGES} for no key update skip locked
  ),
  heard as materialized (
    select fresh.id as message_id, wait.job_id from fresh cross join lateral (
      select job_id from {steps} as step
      where message is not null and ended_at is null and message = fresh.name and key = fresh.key
        and ${mayHear("step", "fresh")} and ${isOwnStep("step")}
      -- As a join, under a query plan that was made for few waits, this compared each message with each wait.
      offset 0
    ) as wait
  ),
  ${wakeJobs("select job_id from heard")},
  left_out as materialized (select message_id from heard where ${isLeftOut("job_id")}),
  delivered as (
    update {messages} set delivered_at = statement_timestamp()
    where id = any(array(select id from fresh)) and id not in (select message_id from left_out)
  )
  select (select max(id)::text from (select id from fresh offset ${MOST_MESSAGES - 1}) as last) as last,
    exists (select from left_out) as has_left_out, counted.*
  from (${countWoken}) as counted`,
);

/** What became of messages. */
export interface Delivery {
  /** Where the next call goes on; null after the last message. */
  readonly last: number | null;
  /** Whether one has to be delivered again: somebody has locked a job that waits for it. */
  readonly hasLeftOut: boolean;
}

/** Wakes the jobs that wait for what was sent. */
export async function deliverMessages(
  executor: Executor,
  tables: TableNames,
  after: number,
): Promise<Delivery> {
  const [row] = await executor.run(DELIVER_MESSAGES(tables, { after }));
  return {
    last: readIntegers(row?.["last"])[0] ?? null,
    hasLeftOut: row?.["has_left_out"] === true,
  };
}

const PRUNE_STEPS = statement(
  "prune_steps",
  `
  with looked_at as materialized (
    select id, job_id, job_created_at, started_at, ended_at from {steps} where id > $after::bigint order by id limit ${STEPS_PER_PAGE}
  ),
  deleted as (
    delete from {steps} where id = any(array(
      select step.id from looked_at as step
      left join lateral (select id from {jobs} where id = step.job_id limit 1) as job on true
      where job.id is null or ${isLeftOver("step")}
    ))
    returning id
  )
  select (select max(id)::text from (select id from looked_at offset ${STEPS_PER_PAGE - 1}) as last) as last,
    (select count(*) from deleted)::int as deleted, (select id::text from {steps} as step order by step.id desc limit 1) as max`,
);

/** Deletes the steps of jobs that are gone, as far as they are among the next 10,000 steps. */
export async function pruneSteps(
  executor: Executor,
  tables: TableNames,
  after: number,
): Promise<SweptPage> {
  const [row] = await executor.run(PRUNE_STEPS(tables, { after }));
  return {
    next: readIntegers(row?.["last"])[0] ?? null,
    max: Number(row?.["max"]),
    deleted: Number(row?.["deleted"]),
  };
}

const PRUNE_MESSAGES = statement(
  "prune_messages",
  `
  delete from {messages} where id = any(array(
    -- In the order of their ids they grow old.
    select id from (select id, sent_at from {messages} order by id limit 1000) as oldest
    where sent_at < statement_timestamp() - $days::int * interval '1 day'
  ))
  returning id`,
);

/**
 * Deletes up to a thousand messages that were sent so many days ago.
 *
 * @returns How many there were.
 */
export async function pruneMessages(
  executor: Executor,
  tables: TableNames,
  days: number,
): Promise<number> {
  return (await executor.run(PRUNE_MESSAGES(tables, { days }))).length;
}

const hasRows = (table: string): string =>
  `(select id from ${table} order by id limit 1) is not null`;

const STEPS_IN_USE = statement("steps_in_use", `select ${hasRows("{steps}")} as used`);
const STEPS_OR_MESSAGES_IN_USE = statement(
  "steps_in_use_or_messages",
  `select ${hasRows("{steps}")} or ${hasRows("{messages}")} as used`,
);

/**
 * Tells whether there are any steps.
 *
 * @param orMessages Whether a message counts too: it has to be pruned, though no job has ever waited for one.
 */
export async function stepsInUse(
  executor: Executor,
  tables: TableNames,
  orMessages = false,
): Promise<boolean> {
  const [row] = await executor.run((orMessages ? STEPS_OR_MESSAGES_IN_USE : STEPS_IN_USE)(tables));
  return row?.["used"] === true;
}
