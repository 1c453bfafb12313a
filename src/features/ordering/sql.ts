import type { Executor } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import { BLOCKED, hasStatus, isBlocked, isHolder, isReady } from "../../row/states.js";
import { block, TO_QUEUED } from "../../row/transitions.js";
import { isOwnStep } from "../steps/kinds.js";

/**
 * Jobs of one queue that share an ordering key run one after the other.
 *
 * Invariant: at most one open job of a key may run, its *head*. The others are blocked. A unique
 * index ensures that. The transaction that makes a job the head holds the key's advisory lock until
 * it ends. So no transaction has to wait in that index for another one.
 */

/**
 * How many heads one transaction may make. Each holds an advisory lock, and the server has room for
 * some thousands in all.
 */
const MOST_HEADS = 100;

const HEADS = "'drizzle_queue.heads'";
/** The setting is an empty text after a transaction that has set it. */
const headsMade = `coalesce(nullif(current_setting(${HEADS}, true), ''), '0')::int`;

/** Whether the transaction sees the data as it was when the transaction began. */
export const HAS_OLD_SNAPSHOT =
  "current_setting('transaction_isolation') in ('repeatable read', 'serializable')";

/**
 * SQL that tries to lock an ordering key. Two keys with the same hash only make each other wait.
 *
 * The functions are qualified, since the app may have functions of the same names.
 */
export const headLock = (queue: string, key: string): string =>
  `pg_catalog.pg_try_advisory_xact_lock(
    pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(${queue} || ' ' || ${key}))`;

/** SQL that tries to lock a key for a head, and counts the lock. */
const countedHeadLock = (queue: string, key: string): string =>
  `${headLock(queue, key)} and set_config(${HEADS}, (${headsMade} + 1)::text, true) is not null`;

/**
 * SQL that keeps enqueues from making a head of a key until the transaction ends. False if one is making a head now.
 * Beyond {@link MOST_HEADS} keys it locks nothing, and is true.
 */
export const keepsOutNewHeads = (queue: string, key: string): string =>
  `case when ${headsMade} >= ${MOST_HEADS} then true else ${countedHeadLock(queue, key)} end`;

/**
 * SQL for the first open job of a key: its head, or the first blocked job.
 *
 * - It asks for a range, in the order of the index. With `=`, any scan has that order, and the plan
 *   may be to read the whole table until a row fits.
 * - It is no `exists`, which may be planned as a hash of the whole table.
 * - `queue` and `key` must name their table. A bare column would mean a column of the jobs that are
 *   searched.
 *
 * The search begins at the start of the key and steps over the dead entries there. If it began
 * behind the last job that has ended, it would miss jobs that were committed late or requeued.
 */
export const firstOf = (
  queue: string,
  key: string,
  blockers: 0 | typeof BLOCKED,
  columns = "id",
): string => `
  select ${columns} from ${openOf(queue, key, blockers)}
  order by queue, ordering_key${blockers === BLOCKED ? ", id" : ""} limit 1`;

/**
 * SQL for the last blocked job of a key, found in the same way. Its range compares no rows: with these, PostgreSQL 14
 * reads the blocked jobs of all keys when it scans backwards.
 */
export const lastWaitingOf = (queue: string, key: string): string => `
  select id from {jobs}
  where ${isBlocked()} and queue = ${queue} and ordering_key >= ${key} and ordering_key <= ${key}
  order by ordering_key desc, id desc limit 1`;

/** SQL for all open jobs of a key: its head, or the blocked jobs. Ask for them in the order of the index, as above. */
export const openOf = (queue: string, key: string, blockers: 0 | typeof BLOCKED): string => `{jobs}
  where ${blockers === BLOCKED ? isBlocked() : isReady()} and ordering_key is not null
    and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})`;

/**
 * SQL for `blockers` of a new job.
 *
 * The job becomes the head if no other open job of its key is visible, and no other transaction is
 * about to make a head. In doubt it is blocked, and a worker unblocks it later (ADR 0020): a job
 * that is blocked by mistake costs time, while a job that is free by mistake breaks the order. A
 * transaction that sees old data is always in doubt.
 */
export const blockersOf = (queue: string, key: string): string => `
  case
    when (${firstOf(queue, key, 0)}) is not null then ${BLOCKED}
    when (${firstOf(queue, key, BLOCKED)}) is not null then ${BLOCKED}
    when ${HAS_OLD_SNAPSHOT} then ${BLOCKED}
    when ${headsMade} >= ${MOST_HEADS} then ${BLOCKED}
    when ${countedHeadLock(queue, key)} then 0
    else ${BLOCKED}
  end`;

/**
 * A job may bring two *order rules* to its ordering key (ADR 0040):
 *
 * - `holds_key`: if it fails, no other job of the key starts. It is then the key's *holder*.
 * - `sequence_number`: of the jobs that have a number, the smallest comes first.
 */

/** SQL for the id of the job that holds a key, found in the same way as by `firstOf`. */
export const holderOf = (queue: string, key: string): string => `
    select id from {jobs}
    where ${isHolder()} and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})
    order by queue, ordering_key, id limit 1`;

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
