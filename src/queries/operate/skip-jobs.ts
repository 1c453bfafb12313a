import { isHolder } from "../../row/states.js";
import { block } from "../../row/transitions.js";
import type { TableNames } from "../../tables/table-names.js";
import { wakeForKeysOf } from "../ordering/unblock-heads.js";
import {
  isChanged,
  type JobChange,
  jobChange,
  lockedItems,
  ownTransaction,
} from "./change-jobs.js";

/**
 * The answer to a skip:
 *
 * - `skipped`: the job stays failed, and no longer holds its ordering key.
 * - `not_holding`: the job is not a failed job that holds its key.
 * - `busy`: another transaction has the job's row locked.
 * - `missing`: there is no such job.
 */
export type SkipAnswer = "skipped" | "not_holding" | "busy" | "missing";

const text = `
  with ${lockedItems(isHolder())},
  changed as (
    -- holds_key stays: if the job is requeued and fails again, it holds its key again.
    update {jobs} set ${block()}
    where id = any(array(select job_id from item where job_id is not null))
    returning id, queue, name, ordering_key
  )
  select item.id::text as id, coalesce(
    case when ${isChanged()} then 'skipped' end,
    (select case when ${isHolder()} then 'busy' else 'not_holding' end from {jobs} where id = item.id limit 1),
    'missing'
  ) as answer, ${wakeForKeysOf("select * from changed")} as woken,
    ${ownTransaction}
  from item`;

/** Releases the ordering keys that failed jobs hold, and wakes idle workers. Waits for no lock. */
export const skipJobs = (tables: TableNames): JobChange<SkipAnswer> =>
  jobChange("skip_jobs", text, tables);
