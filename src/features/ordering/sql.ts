import type { Executor } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import { firstOf, holderOf, openOf } from "../../row/heads.js";
import { BLOCKED, hasStatus } from "../../row/states.js";
import { block, TO_QUEUED } from "../../row/transitions.js";
import { isOwnStep } from "../steps/kinds.js";

/**
 * A job may bring two *order rules* to its ordering key (ADR 0040):
 *
 * - `holds_key`: if it fails, no other job of the key starts. It is then the key's *holder*.
 * - `sequence_number`: of the jobs that have a number, the smallest comes first.
 */

/** SQL for the blocked job of a key that has the smallest sequence number. */
const smallestOf = (queue: string, key: string, columns = "id"): string => `
  select ${columns} from ${openOf(queue, key, BLOCKED)} and sequence_number is not null
  order by queue, ordering_key, sequence_number, id limit 1`;

/**
 * SQL for the blocked job of a key that is next by the rules: none if the key is held, otherwise the
 * oldest. If that has a sequence number, the job with the smallest number comes first.
 */
export const nextByRules = (queue: string, key: string): string => `
  select case when oldest.sequence_number is null then oldest.id else (${smallestOf(queue, key)}) end as id
  from (${firstOf(queue, key, BLOCKED, "id, sequence_number")}) as oldest
  where (${holderOf(queue, key)}) is null`;

const [queue, key] = ["job.queue", "job.ordering_key"];

/**
 * Whether a blocked job comes before the claimed one. In both cases `nextByRules` chooses another
 * job next, so no job is put back over and over.
 */
const isOvertaking = `
  (${smallestOf(queue, key, "(sequence_number, id) < (job.sequence_number, job.id)")})
  -- A holder that was requeued after the claimed job had become the head.
  or (${firstOf(queue, key, BLOCKED, "id < job.id and (holds_key or job.holds_key) and (sequence_number is null or job.sequence_number is null)")})`;

const isClaimed = fenceOfList("claimed");

const text = `
  with checked as materialized (
    select job.id, case
      when (${holderOf(queue, key)}) is not null then false
      -- A job that has taken a step keeps its key until it has ended.
      when ${isOvertaking} then (select id from {steps} as step where job_id = job.id and ${isOwnStep("step")} order by kind, name limit 1) is not null
      else true
    end as may_start
    from unnest($claimed_ids::text::bigint[]) as claimed (id)
    cross join lateral (
      select id, queue, ordering_key, holds_key, sequence_number from {jobs}
      where id = claimed.id and ${isClaimed} limit 1
    ) as job
  ),
  put_back as (
    update {jobs}
    set ${TO_QUEUED}, ${block()},
      attempts = attempts - 1, started_at = case when attempts > 1 then started_at end
    where id = any(array(select id from checked where not may_start))
      and ${hasStatus("running")} and ${isClaimed}
    returning id, status
  )
  select id, 'starts' as verdict from checked where may_start
  union all select id, status from put_back where ${hasStatus("cancelled")}`;

/** The ids of the jobs that may start, and of those that have ended since somebody has asked to cancel them. */
export interface CheckedOrder {
  readonly mayStart: ReadonlySet<number>;
  readonly cancelled: ReadonlySet<number>;
}

/**
 * Checks claimed jobs against the order rules of their keys. Those that may not start are blocked
 * again, and have not used an attempt.
 *
 * Waits if another transaction has locked one of these since the claim.
 */
export function checkOrder(
  tables: TableNames,
): (executor: Executor, claimed: readonly Attempt[]) => Promise<CheckedOrder> {
  const prepared = template("check_order", text, tables);
  return async (executor, claimed) => {
    const rows = await executor.run(prepared.bind(listValues("claimed", claimed)));
    const idsOf = (verdict: string): ReadonlySet<number> =>
      new Set(rows.filter((row) => row["verdict"] === verdict).map(({ id }) => Number(id)));
    return { mayStart: idsOf("starts"), cancelled: idsOf("cancelled") };
  };
}
