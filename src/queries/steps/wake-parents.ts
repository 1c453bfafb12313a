import type { Executor } from "../../drizzle/executor.js";
import { isOpen } from "../../row/states.js";
import { WAKE } from "../../row/transitions.js";
import type { TableNames } from "../../tables/table-names.js";
import { wakeFor } from "../enqueue/enqueue-parts.js";
import { integerList, readIntegers } from "../list-literals.js";
import type { DuePiece } from "../next-due.js";
import { template } from "../template.js";
import { isOwnStep } from "./left-over.js";
import { openChildOf, openJobsOf } from "./open-children.js";
import { isQueuedForWaits } from "./open-waits.js";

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
export const wakeJobs = (jobIds: string): string => `
  sleeping as materialized (
    select id from {jobs} where id = any(array(${jobIds})) and ${isOpen()}
    -- A transaction of the app may hold a row for long: the others must not wait for it.
    for no key update skip locked
  ),
  woken as (
    update {jobs} as job
    set ${WAKE}
    where id in (select id from sleeping)
    returning queue, name
  )`;

/** Whether `wakeJobs` has left out this job. */
export const isLeftOut = (jobId: string): string => `(
  ${jobId} not in (select id from sleeping)
  and (select id from {jobs} where id = ${jobId} and ${isOpen()} limit 1) is not null
)`;

/** The number of jobs that were woken; workers that wait are told of them. */
export const countWoken = `
  select (select count(*) from woken)::int as woken,
    ${wakeFor("select queue, name, count(*) as jobs from woken group by queue, name")} as told`;

const text = `
  with answered as materialized (
    select id, job_id from {steps} as step
    where id = any($ids::text::bigint[]) and ended_at is null and (${openChildOf("step")}) is null and ${isOwnStep("step")}
  ),
  ${wakeJobs("select job_id from answered")}
  select counted.*, (select string_agg(id::text, ',') from answered where ${isLeftOut("job_id")}) as left_out
  from (${countWoken}) as counted`;

/**
 * Wakes the jobs whose steps have waited for children, as far as these have all ended.
 *
 * @returns A function that answers the steps whose jobs could not be woken, since somebody has locked them.
 */
export function wakeParents(
  tables: TableNames,
): (executor: Executor, stepIds: readonly number[]) => Promise<readonly number[]> {
  const prepared = template("wake_parents", text, tables);
  return async (executor, stepIds) => {
    const [row] = await executor.run(prepared.bind({ ids: integerList(stepIds) }));
    return readIntegers(row?.["left_out"]);
  };
}

/** SQL for the open steps that wait for jobs. Their index has them in the order of their ids. */
export const WAITS_FOR_JOBS =
  "select id, job_id, job_created_at, started_at, ended_at, children from {steps} where children is not null and ended_at is null";

/**
 * Whether all jobs have ended that `step` of {@link WAITS_FOR_JOBS} waits for, and nobody has woken its job.
 *
 * A job that waits for a retry or was snoozed keeps its time. It may not reach its steps in the next run, and would be
 * woken again and again.
 */
export const IS_FORGOTTEN = `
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

const watchedText = `
  with ${wakeAmong("id = any($ids::text::bigint[])")}
  select (select string_agg(id::text, ',') from looked_at) as open, counted.* from (${countWoken}) as counted`;

/**
 * Wakes the jobs of steps that wait for earlier jobs, as far as all have ended.
 *
 * @returns A function that answers the steps that have not ended yet.
 */
export function wakeWatched(
  tables: TableNames,
): (executor: Executor, stepIds: readonly number[]) => Promise<readonly number[]> {
  const prepared = template("wake_watched", watchedText, tables);
  return async (executor, stepIds) => {
    const [row] = await executor.run(prepared.bind({ ids: integerList(stepIds) }));
    return readIntegers(row?.["open"]);
  };
}

/** So many steps are looked at in one statement. */
const MOST = 10_000;

const searchText = `
  with ${wakeAmong(`id > $after::bigint order by id limit ${MOST}`)}
  select (select max(id)::text from (select id from looked_at offset ${MOST - 1}) as last) as last, counted.*
  from (${countWoken}) as counted`;

/**
 * Wakes the jobs that nobody has woken: their children were ended by a worker that was lost right after that or by
 * an operator, or were deleted.
 *
 * @returns A function that answers where the next call goes on; null after the last one.
 */
export function wakeForgotten(
  tables: TableNames,
): (executor: Executor, after: number) => Promise<number | null> {
  const prepared = template("wake_forgotten", searchText, tables);
  return async (executor, after) => {
    const [row] = await executor.run(prepared.bind({ after }));
    const last = row?.["last"] ?? null;
    return last === null ? null : Number(last);
  };
}

/** Only where there are steps does anybody deliver messages. */
const HAS_NEW_MESSAGE = `
  (select id from {messages} where delivered_at is null order by id limit 1) is not null
    and (select id from {steps} order by id limit 1) is not null`;

/** A wait for jobs that is over, and a message that was not delivered, are work for any worker. */
export const stepsDue = (hasMessages: boolean): DuePiece => ({
  ctes: `wait as materialized (${WAITS_FOR_JOBS} order by id limit $most::int)`,
  duty: {
    name: "wake waiting jobs",
    hasWork: `${hasMessages ? `${HAS_NEW_MESSAGE} or` : ""} exists (select from wait as step where ${IS_FORGOTTEN})`,
    isPartial: "(select count(*) from wait) = $most::int",
    waitingJobs: `
      select job_id from wait as step where ${IS_FORGOTTEN}
      union all
      select job_id from {steps} as step join {messages} as sent on sent.name = step.message and sent.key = step.key
      where step.ended_at is null and sent.delivered_at is null and ${isOwnStep("step")}`,
  },
});
