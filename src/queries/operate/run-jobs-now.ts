import { hasEnded, hasStatus, isOpen, isUnblocked } from "../../row/states.js";
import { dueAt } from "../../row/transitions.js";
import type { TableNames } from "../../tables/table-names.js";
import { wakeFor } from "../enqueue/enqueue-parts.js";
import { isUnreadable } from "../settle/unreadable-payloads.js";
import { IS_SLEEP, isQueuedForWaits, sleepsEnded } from "../steps/open-waits.js";
import {
  isChanged,
  type JobChange,
  jobChange,
  lockedItems,
  ownTransaction,
} from "./change-jobs.js";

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

/** The jobs of `chosen` that wait for no sleep or pause, but only for messages or for other jobs. */
const waiting = `
  waiting as materialized (
    select wait.job_id as id
    from (
      select job_id from {steps} where job_id = any(array(select id from chosen)) and ended_at is null
      group by job_id having not bool_or(${IS_SLEEP})
    ) as wait
    where (select ${isQueuedForWaits("job")} from {jobs} as job where id = wait.job_id limit 1)
  )`;

const text = `
  with ${lockedItems(`${isOpen()} and ${hasStatus("queued")}`)},
  chosen as materialized (select job_id as id from item where job_id is not null),
  ${waiting},
  woken_up as (${sleepsEnded("select id from chosen")}),
  changed as (
    update {jobs} as job
    -- A job that workers could not read is due already. With a new time, all workers try it again.
    set ${dueAt(`case when ${isUnreadable} then statement_timestamp() else least(available_at, statement_timestamp()) end`)}
    where id = any(array(select id from chosen))
    returning id, queue, name, blockers
  )
  select item.id::text as id, coalesce(
    case when item.id in (select id from waiting) then 'waits' end,
    case when ${isChanged(isUnblocked())} then 'due' when ${isChanged(`not ${isUnblocked()}`)} then 'blocked' end,
    (select case when ${hasEnded()} then 'ended' when ${hasStatus("running")} then 'running' else 'busy' end
      from {jobs} where id = item.id limit 1),
    'missing'
  ) as answer, ${wakeFor("select queue, name, count(*) as jobs from changed group by queue, name")} as woken,
    ${ownTransaction}
  from item`;

/** Makes waiting jobs due now, ends their sleeps and pauses, and wakes idle workers. Waits for no lock. */
export const runJobsNow = (tables: TableNames): JobChange<RunNowAnswer> =>
  jobChange("run_jobs_now", text, tables);
