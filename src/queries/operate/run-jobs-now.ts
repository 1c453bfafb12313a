import type { TableNames } from "../../tables/table-names.js";
import { wakeFor } from "../enqueue/enqueue-parts.js";
import { dueTime, inTimeOf } from "../key-time.js";
import { isUnreadable } from "../settle/unreadable-payloads.js";
import { IS_SLEEP, sleepsEnded } from "../steps/end-sleeps.js";
import { isChanged, type JobChange, lockedItems, ownTransaction } from "./change-jobs.js";
import { changeWithSteps, hasSteps, type StepsShape } from "./change-with-steps.js";

/**
 * The answer to "run now":
 *
 * - `due`: the job starts as soon as a worker has a free slot.
 * - `blocked`: the job is due, and waits for an earlier job of its ordering key.
 * - `waits`: a step waits for a message or for other jobs, which this cannot bring. The function
 *   runs once more, so it goes on if that wait is gone from its code.
 * - `running`: the job is running already.
 * - `ended`: the job has ended.
 * - `busy`: another transaction has the job's row locked.
 * - `missing`: there is no such job.
 */
export type RunNowAnswer = "due" | "blocked" | "waits" | "running" | "ended" | "busy" | "missing";

/**
 * The jobs of `item` that wait for no time of their own, but for a message or for other jobs: they
 * are due when the first of these waits times out, or in a hundred years.
 */
const waiting = `
  waiting as materialized (
    select job.id
    from (
      select job_id, min(due_at) as due_at from {steps}
      where job_id = any(array(select job_id from item)) and ended_at is null
      group by job_id having not bool_or(${IS_SLEEP})
    ) as wait
    cross join lateral (select id, ${dueTime()} as due_at from {jobs} where id = wait.job_id limit 1) as job
    where job.due_at > statement_timestamp()
      and case when wait.due_at is null then job.due_at > statement_timestamp() + interval '50 years' else job.due_at = wait.due_at end
  )`;

const text = ({ mayChange, answer, hasSteps: isOfSteps }: StepsShape): string => `
  with ${lockedItems("finished_at is null and status = 'queued'", hasSteps)},
  ${isOfSteps ? `${waiting},` : ""}
  chosen as materialized (select job_id as id from item where job_id is not null and ${mayChange}),
  ${isOfSteps ? `woken_up as (${sleepsEnded("select id from chosen")}),` : ""}
  changed as (
    update {jobs} as job
    -- A job that workers could not read is due already. With a new time, all workers try it again.
    set available_at = ${inTimeOf(
      "job.",
      `(case when ${isUnreadable} then statement_timestamp() else least(${dueTime("job.")}, statement_timestamp()) end)`,
    )}
    where id = any(array(select id from chosen))
    returning id, queue, name, blockers
  )
  select item.id::text as id, coalesce(
    ${answer},
    ${isOfSteps ? "case when item.id in (select id from waiting) then 'waits' end," : ""}
    case when ${isChanged("blockers = 0")} then 'due' when ${isChanged("blockers <> 0")} then 'blocked' end,
    (select case when finished_at is not null then 'ended' when status = 'running' then 'running' else 'busy' end
      from {jobs} where id = item.id limit 1),
    'missing'
  ) as answer, ${wakeFor("select queue, name, count(*) as jobs from changed group by queue, name")} as woken,
    ${ownTransaction}
  from item`;

/** Makes waiting jobs due now, ends their sleeps and pauses, and wakes idle workers. Waits for no lock. */
export const runJobsNow = (tables: TableNames): JobChange<RunNowAnswer> =>
  changeWithSteps("run_jobs_now", text, tables);
