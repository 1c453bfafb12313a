/**
 * Unblocks the next job of an ordering key, and checks claimed jobs against the order rules. A
 * key's only unblocked job is called its head (`row/heads.ts`).
 *
 * A job can add two order rules to its ordering key (ADR 0020):
 *
 * - `holds_key`: if the job fails, it blocks all other jobs with that key.
 * - `sequence_number`: among numbered jobs, the lowest number runs first.
 */

import { isUniqueViolation } from "../../db/errors/sql-errors.js";
import type { Executor, Row, Statement } from "../../db/executor.js";
import {
  pgTextArray,
  readIntegers,
  readJson,
  statement,
  statementByShape,
  type Values,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { QueuePriority } from "../../engine/claim/request.js";
import { QUEUE_PRIORITIES_CTE, queuePriorityValues } from "../../engine/claim/sql.js";
import type { NextDueFragment, Probe } from "../../engine/next-due.js";
import { notifyWorkersSql } from "../../enqueue/wake.js";
import { type Attempt, batchFenceSql, batchFenceValues } from "../../row/fence.js";
import {
  blockingFailedJobSql,
  firstJobOfKeySql,
  type KeyRange,
  keysWithBlockedJobsSql,
  type OrderingKey,
  tryLockOrderingKeySql,
  unfinishedJobsOfKeySql,
} from "../../row/heads.js";
import { BLOCKED, hasNoLease, hasStatus, isBlocked, isDue, isReady } from "../../row/states.js";
import { belongsToCurrentJob } from "../../row/steps.js";
import { SET_QUEUED, setBlocked, setUnblocked } from "../../row/transitions.js";

/**
 * Where a worker's claims start reading each queue. Unblocked jobs are placed after that point, so
 * that its next claims find them.
 */
export interface WorkerScanState {
  /** Where the worker's next claim starts reading, for each queue and priority. */
  readonly queueCursors: readonly QueuePriority[];
  /** The job names that the worker handles. */
  readonly names: readonly string[];
  /**
   * How many due jobs to leave between the position where the worker's claims resume and a newly
   * unblocked job. The worker may claim that many before the unblocking commits.
   */
  readonly cursorOffset: number;
  /** Overrides of `cursorOffset`, since claim sizes differ between slot pools. */
  readonly cursorOffsetByQueue?: Readonly<Record<string, number>>;
}

export interface BlockedKeysPage {
  /** How many ordering keys with blocked jobs were found. */
  readonly scannedKeys: number;
  readonly unblocked: number;
  /**
   * The number of keys skipped because another transaction had locked them, such as an enqueue that
   * may still roll back.
   */
  readonly lockedKeys: number;
  /** The cursor for the next page. Null after the last page. */
  readonly next: OrderingKey | null;
}

/** Selects the ordering key's blocked job with the lowest sequence number. */
const lowestSequenceJobSql = (queue: string, key: string, columns = "id"): string => `
  select ${columns} from ${unfinishedJobsOfKeySql(queue, key, BLOCKED)} and sequence_number is not null
  order by queue, ordering_key, sequence_number, id limit 1`;

/**
 * Selects the key's next job under the order rules: none if a failed job blocks the key, otherwise
 * the oldest. If the oldest has a sequence number, the job with the lowest number is chosen
 * instead.
 */
const nextEligibleJobSql = (queue: string, key: string): string => `
  select case when oldest.sequence_number is null then oldest.id else (${lowestSequenceJobSql(queue, key)}) end as id
  from (${firstJobOfKeySql(queue, key, BLOCKED, "id, sequence_number")}) as oldest
  where (${blockingFailedJobSql(queue, key)}) is null`;

/** Selects the id of the blocked job that should run next for an ordering key. */
export const nextJobSql = (queue: string, key: string, hasRules: boolean): string =>
  hasRules ? nextEligibleJobSql(queue, key) : firstJobOfKeySql(queue, key, BLOCKED);

/**
 * Locks the job `next.id` and its ordering key (`next.queue`, `next.key`). If either is already
 * locked, it returns no row rather than a later job, which would break the order.
 *
 * @param conditions Extra conditions on the job, each starting with `and`.
 */
export const lockNextJobSql = (columns: string, conditions = ""): string => `
      -- The conditions on the key matter too: with stale statistics, the query plan would search the
      -- whole index of blocked jobs for their ids.
      select ${columns} from {jobs}
      where queue = next.queue and ordering_key = next.key and ${isBlocked()} and id = next.id${conditions}
        and ${tryLockOrderingKeySql("next.queue", "next.key")}
      for no key update skip locked`;

/**
 * Chooses an unblocked job's position among the due jobs: `$cursor_offset` unleased jobs after the
 * point where this worker's claims resume reading (its cursor).
 *
 * - Any earlier, and an in-flight claim could move the cursor past the job. Only a claim that
 *   rereads the queue from the start would then find it.
 * - At the end of the queue, each job of the ordering key would wait behind all other due jobs.
 *
 * If this worker does not handle the job, it has no cursor and counts from the start of the queue.
 */
const UNBLOCK_DUE_TIMES_CTE = `
  positions as materialized (
    select pair.queue, pair.priority, pair.is_served, (
      select available_at from {jobs} as job
      where job.queue = pair.queue and job.priority = pair.priority and ${isReady()}
        and (available_at, id) > (pair.position_at, pair.position_id) and ${isDue()}
        and ${hasNoLease()}
      order by available_at, id
      offset coalesce(($offset_by_queue::text::jsonb ->> pair.queue)::int, $cursor_offset::int) limit 1
    ) as due_at
    from (
      select distinct locked.queue, locked.priority, locked.is_served,
        coalesce(position_at, '-infinity') as position_at, coalesce(position_id, 0) as position_id
      from locked left join requested_pairs
        on is_served and requested_pairs.queue = locked.queue and requested_pairs.priority = locked.priority
      where locked.id is not null
    ) as pair
  )`;

/**
 * The `available_at` of a job that is being unblocked. It places the job where this worker's next
 * claims will find it (`UNBLOCK_DUE_TIMES_CTE`), or at the end of a short queue.
 */
const UNBLOCKED_DUE_AT_SQL = `coalesce((
  select due_at from positions
  where positions.queue = job.queue and positions.priority = job.priority and is_served = (job.name = any($names::text::text[]))
), statement_timestamp())`;

/**
 * Selects (`queue`, `key`, `id`) of the job to unblock for each ordering key whose jobs are all
 * blocked.
 *
 * @param keys A relation with the columns `queue` and `key`.
 */
const jobsToUnblockSql = (keys: string, hasRules: boolean): string => `
    select input_keys.queue, input_keys.key, waiting.id
    from ${keys} as input_keys cross join lateral (
      ${nextJobSql("input_keys.queue", "input_keys.key", hasRules)}
    ) as waiting
    where (${firstJobOfKeySql("input_keys.queue", "input_keys.key", 0)}) is null`;

/**
 * Notifies idle workers after an operator has ended or skipped jobs, so that they unblock each
 * ordering key's next job. It notifies the workers of both the ended job and the next job, since
 * only one kind may be running.
 *
 * @param jobs A query with the columns `queue`, `name` and `ordering_key`.
 */
export const notifyOrderingKeysSql = (jobs: string): string =>
  notifyWorkersSql(`
    select job.queue, served.name, count(*) as jobs from (${jobs}) as job cross join lateral (
      select job.name union (${firstJobOfKeySql("job.queue", "job.ordering_key", BLOCKED, "name")})
    ) as served
    where job.ordering_key is not null group by job.queue, served.name`);

/**
 * Unblocks the next job of each ordering key in the CTE `input_keys` (`queue`, `key`).
 *
 * 1. `next` finds the next job of each key whose jobs are all blocked.
 * 2. `locked` locks those jobs and keys, skipping any that are already locked.
 * 3. `positions` chooses each job's position in the queue.
 * 4. `unblocked_jobs` unblocks the jobs, and `notified` notifies idle workers.
 */
const unblockCtes = (hasRules: boolean): string => `
  ${QUEUE_PRIORITIES_CTE},
  next as materialized (${jobsToUnblockSql("input_keys", hasRules)}),
  locked as materialized (
    select next.queue, next.key, job.id, job.priority, job.name = any($names::text::text[]) as is_served
    from next left join lateral (${lockNextJobSql("id, priority, name")}) as job on true
  ),
  ${UNBLOCK_DUE_TIMES_CTE},
  unblocked_jobs as (
    update {jobs} as job
    set ${setUnblocked(UNBLOCKED_DUE_AT_SQL)}
    where id = any(array(select id from locked where id is not null))
    returning queue, name
  ),
  notified as materialized (
    select ${notifyWorkersSql("select queue, name, count(*) as jobs from unblocked_jobs group by queue, name")} as workers
  )`;

const statementName =
  (name: string) =>
  (hasRules: boolean): string =>
    hasRules ? `${name}_by_rules` : name;

/**
 * Makes the next job of each given ordering key claimable. Returns the keys to retry: those whose
 * next job is locked, and those with no job, since an enqueue may be about to commit.
 */
const UNBLOCK_HEADS = statementByShape(
  statementName("unblock_heads"),
  (hasRules: boolean) => `
  with input_keys as materialized (
    select queue, key, nth
    from unnest($key_queues::text::text[], $keys::text::text[]) with ordinality as input_keys (queue, key, nth)
  ), ${unblockCtes(hasRules)}
  select count(unblocked_jobs.*) as unblocked, (
    select string_agg(nth::text, ',') from input_keys
    where (queue, key) in (select queue, key from locked where id is null)
      or ((queue, key) not in (select queue, key from next) and (${firstJobOfKeySql("input_keys.queue", "input_keys.key", 0)}) is null)
  ) as retry_keys, (select workers from notified) as notified
  from unblocked_jobs`,
  "unblock_heads",
);

const SEARCH_HEADS = statementByShape(
  statementName("search_heads"),
  (hasRules: boolean) => `
  with input_keys as materialized (${keysWithBlockedJobsSql("$limit::int", "$after_queue::text", "$after_key::text")}),
  ${unblockCtes(hasRules)}
  select count(unblocked_jobs.*) as unblocked, (select count(*) from input_keys) as scanned_keys,
    (select count(*) from locked where id is null) as locked_keys, (
    select json_build_array(queue, key) from input_keys offset $limit::int - 1
  )::text as last, (select workers from notified) as notified
  from unblocked_jobs`,
  "search_heads",
);

/** Bounded, because an app's trigger or index may raise a unique violation every time. */
const MAX_UNBLOCK_TRIES = 5;

/**
 * A key may get a head after the statement's snapshot, but before the statement locks the key. The
 * unique index then rejects the whole statement. A repeat sees that head, and skips its key.
 */
async function runUnblock(executor: Executor, unblock: Statement): Promise<readonly Row[]> {
  for (let tries = 1; ; tries += 1) {
    try {
      return await executor.run(unblock);
    } catch (error) {
      if (!isUniqueViolation(error) || tries === MAX_UNBLOCK_TRIES) throw error;
    }
  }
}

/**
 * The statements of the background task in `worker.ts`.
 *
 * @param hasRules Whether any job definition uses `holdKeyWhenFailed` or a sequence number.
 */
export const createUnblocker = (tables: TableNames, hasRules = false) => ({
  /**
   * Makes the next job of each given ordering key claimable. Returns the number of such jobs, and
   * the keys to retry.
   */
  async unblockKeys(
    executor: Executor,
    keys: readonly OrderingKey[],
    claimState: WorkerScanState,
  ): Promise<{ readonly unblocked: number; readonly retryKeys: readonly OrderingKey[] }> {
    const values = {
      ...scanStateValues(claimState),
      key_queues: pgTextArray(keys.map(({ queue }) => queue)),
      keys: pgTextArray(keys.map(({ key }) => key)),
    };
    const [row] = await runUnblock(executor, UNBLOCK_HEADS(tables, hasRules, values));
    const retryKeys = readIntegers(row?.["retry_keys"]).flatMap((nth) => keys[nth - 1] ?? []);
    return { unblocked: Number(row?.["unblocked"]), retryKeys };
  },
  /**
   * Reads one page of the ordering keys that have blocked jobs. Unblocks each key's next job if it
   * no longer has to wait for an earlier one.
   */
  async search(
    executor: Executor,
    { after, limit }: KeyRange,
    claimState: WorkerScanState,
  ): Promise<BlockedKeysPage> {
    const { queue, key } = after ?? { queue: "", key: "" };
    const values = { ...scanStateValues(claimState), after_queue: queue, after_key: key, limit };
    const [row] = await runUnblock(executor, SEARCH_HEADS(tables, hasRules, values));
    const last: readonly [string, string] | null = readJson(row?.["last"]);
    return {
      scannedKeys: Number(row?.["scanned_keys"]),
      unblocked: Number(row?.["unblocked"]),
      lockedKeys: Number(row?.["locked_keys"]),
      next: last && { queue: last[0], key: last[1] },
    };
  },
});

function scanStateValues(state: WorkerScanState): Values {
  const { queueCursors, names, cursorOffset, cursorOffsetByQueue = {} } = state;
  return {
    ...queuePriorityValues(queueCursors),
    names: pgTextArray(names),
    cursor_offset: cursorOffset,
    offset_by_queue: JSON.stringify(cursorOffsetByQueue),
  };
}

export const UNBLOCK_TASK = "unblock";

export const BLOCKED_JOBS_PROBE: Probe = {
  name: "blocked_jobs",
  // The order makes the planner use the index of blocked jobs, whatever the statistics say.
  onTables: `(select true from {jobs} where ${isBlocked()} order by queue, ordering_key limit 1)`,
  onCtes: "exists (select from ordering_key)",
};

/**
 * Reports work as due if an ordering key's next job can be unblocked. Any worker can do that,
 * whichever queues and job names it handles.
 */
export const orderingDueFragment = (hasRules: boolean): NextDueFragment => ({
  probe: BLOCKED_JOBS_PROBE,
  ctes: `ordering_key as materialized (${keysWithBlockedJobsSql("$maxRows::int")})`,
  task: {
    name: UNBLOCK_TASK,
    hasWork: `exists (${jobsToUnblockSql("ordering_key", hasRules)})`,
    isPartial: "(select count(*) from ordering_key) = $maxRows::int",
    waitingJobs: `select id from (${jobsToUnblockSql("ordering_key", hasRules)}) as head`,
  },
});

const ORDERING_KEY_COLUMNS = ["job.queue", "job.ordering_key"] as const;

/**
 * True if a blocked job with the same ordering key should run before the claimed job. This must
 * agree with `nextEligibleJobSql`, or the job would loop endlessly between blocked and unblocked.
 */
const IS_OUT_OF_ORDER = `
  (${lowestSequenceJobSql(...ORDERING_KEY_COLUMNS, "(sequence_number, id) < (job.sequence_number, job.id)")})
  -- An earlier failed job was requeued after the claimed job had been unblocked.
  or (${firstJobOfKeySql(...ORDERING_KEY_COLUMNS, BLOCKED, "id < job.id and (holds_key or job.holds_key) and (sequence_number is null or job.sequence_number is null)")})`;

const CLAIMED_JOBS_FENCE = batchFenceSql("claimed");

const REBLOCK_OUT_OF_ORDER = statement(
  "reblock_out_of_order",
  `
  with checked as materialized (
    select job.id, case
      when (${blockingFailedJobSql(...ORDERING_KEY_COLUMNS)}) is not null then false
      -- A job that has recorded a step keeps its ordering key until it finishes.
      when ${IS_OUT_OF_ORDER} then (select id from {steps} as step where job_id = job.id and ${belongsToCurrentJob("step")} order by kind, name limit 1) is not null
      else true
    end as may_start
    from unnest($claimed_ids::text::bigint[]) as claimed (id)
    cross join lateral (
      select id, queue, ordering_key, holds_key, sequence_number from {jobs}
      where id = claimed.id and ${CLAIMED_JOBS_FENCE} limit 1
    ) as job
  ),
  reblocked_jobs as (
    update {jobs}
    set ${SET_QUEUED}, ${setBlocked()},
      attempts = attempts - 1, started_at = case when attempts > 1 then started_at end
    where id = any(array(select id from checked where not may_start))
      and ${hasStatus("running")} and ${CLAIMED_JOBS_FENCE}
    returning id, status
  )
  select id, 'starts' as verdict from checked where may_start
  union all select id, status from reblocked_jobs where ${hasStatus("cancelled")}`,
);

/**
 * Checks claimed jobs against the order rules. Jobs that must not start are blocked again without
 * counting the attempt. Waits if another transaction has locked such a job since the claim.
 *
 * @returns The ids of the jobs that may start, and of those that were cancelled instead of blocked
 * because of a pending cancel request.
 */
export async function checkOrder(
  executor: Executor,
  tables: TableNames,
  claimed: readonly Attempt[],
): Promise<Readonly<Record<"mayStart" | "cancelled", ReadonlySet<number>>>> {
  const values = batchFenceValues("claimed", claimed);
  const rows = await executor.run(REBLOCK_OUT_OF_ORDER(tables, values));
  const idsWithVerdict = (verdict: string): ReadonlySet<number> =>
    new Set(rows.filter((row) => row["verdict"] === verdict).map(({ id }) => Number(id)));
  return { mayStart: idsWithVerdict("starts"), cancelled: idsWithVerdict("cancelled") };
}
