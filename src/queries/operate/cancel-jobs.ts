import { hasStatus, isHolder, isOpen } from "../../row/states.js";
import { TO_CANCELLED } from "../../row/transitions.js";
import type { TableNames } from "../../tables/table-names.js";
import { IS_ALIVE } from "../enqueue/enqueue-parts.js";
import { wakeForKeysOf } from "../ordering/unblock-heads.js";
import { tellOfCancels } from "../settle/cancel-follow-ups.js";
import { CHILD_CANCELLED, wakeParents } from "../steps/wake-parents.js";
import {
  isChanged,
  type JobChange,
  jobChange,
  lockedItems,
  ownTransaction,
} from "./change-jobs.js";

/**
 * The answer to a cancel:
 *
 * - `cancelled`: the job was waiting, or had failed and held its ordering key. It has ended.
 * - `requested`: the job is running, and its worker is asked to end it.
 * - `ended`: the job had already ended.
 * - `busy`: another transaction has the job's row locked.
 * - `missing`: there is no such job.
 */
export type CancelAnswer = "cancelled" | "requested" | "ended" | "busy" | "missing";

/** Has workers search for the jobs that have waited for these. Several steps may wait for one job, and its row names only one. */
const tellOfChildren = `(
  select count(pg_notify('{channel}', '${CHILD_CANCELLED}')) from (select from {workers} where ${IS_ALIVE} limit 1) as worker
  where exists (select from changed where ${hasStatus("cancelled")} and parent_id is not null)
)`;

const text = `
  with ${lockedItems(`(${isOpen()} or ${isHolder()})`)},
  changed as (
    update {jobs} as job
    set ${TO_CANCELLED}
    where id = any(array(select job_id from item where job_id is not null))
    returning id, status, queue, name, ordering_key, parent_id
  )
  select item.id::text as id, coalesce(
    case when ${isChanged(hasStatus("cancelled"))} then 'cancelled' when ${isChanged(hasStatus("running"))} then 'requested' end,
    (select case when ${isOpen()} or ${isHolder()} then 'busy' else 'ended' end from {jobs} where id = item.id limit 1),
    'missing'
  ) as answer, ${wakeForKeysOf(`select * from changed where ${hasStatus("cancelled")}`)} as woken,
    ${tellOfChildren} as told, ${tellOfCancels(`select distinct name from changed where ${hasStatus("cancelled")}`)} as told_of_cancels,
    ${ownTransaction},
    -- Once, not in each row.
    case when item.id = (select min(id) from item) then (
      select string_agg(distinct parent_id::text, ',') from changed where ${hasStatus("cancelled")}
    ) end as parents
  from item`;

/**
 * Cancels jobs that wait, and asks workers to end jobs that run.
 *
 * The rows stay locked until the caller's transaction ends. Meanwhile a worker cannot renew the
 * lease of a running job. Waits for no lock.
 *
 * If a step of another job waits for one of them, that job is woken. In a transaction of the caller
 * it cannot be woken before the commit: then the workers that are notified wake it.
 */
export function cancelJobs(tables: TableNames): JobChange<CancelAnswer> {
  const cancel = jobChange<CancelAnswer>("cancel_jobs", text, tables);
  const wake = wakeParents(tables);
  return async (executor, request) => {
    const told = await cancel(executor, request);
    if (!request.isInTransaction && told.parents.length > 0)
      // The jobs are cancelled, whatever becomes of this: a worker looks once a minute.
      await wake(executor, told.parents).catch(() => undefined);
    return told;
  };
}
