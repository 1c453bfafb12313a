/**
 * Worker statements for the debounce option `cancelsRunning` (ADR 0025).
 *
 * A job is *outdated* if it is the head (first unfinished job) of its ordering key and a job with
 * the same name is waiting behind it. This is computed rather than stored, because an enqueue that
 * updated a running job's row would block its lease renewal.
 */
import type { Executor, Statement } from "../../db/executor.js";
import { pgTextArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { ClaimedJob } from "../../engine/claim/result.js";
import { notifyCancelledSql } from "../../engine/listen/sql.js";
import type { NextDueFragment } from "../../engine/next-due.js";
import { type Attempt, FENCE, fenceValues } from "../../row/fence.js";
import {
  firstJobOfKeySql,
  type KeyRange,
  keysWithBlockedJobsSql,
  type OrderingKey,
  unfinishedJobsOfKeySql,
} from "../../row/heads.js";
import { BLOCKED, hasStatus, isUnfinished } from "../../row/states.js";
import { SET_CANCELLED, setReplacedAt } from "../../row/transitions.js";
import { BLOCKED_JOBS_PROBE } from "../ordering/sql.js";
import { TX_DEBOUNCED_IDS_SQL } from "./sql.js";

/** Maps the current and former names of each job with `cancelsRunning` to its current name. */
export type CancelsRunningNames = Readonly<Record<string, string>>;

/** SQL that maps a stored job name to its current name, or to null without `cancelsRunning`. */
const currentJobNameSql = (name: string): string =>
  `((select $cancelling::text::jsonb) ->> ${name})`;

/**
 * Selects the jobs that `cancelsRunning` must cancel. Such a job is the first unfinished job of its
 * ordering key, and has a job of the same name waiting behind it.
 *
 * Waiting jobs from the current transaction are ignored. A handler can therefore enqueue its own
 * job again in `commit` without cancelling itself.
 *
 * @param keys A relation with the columns `queue` and `key`.
 */
const jobsToCancelSql = (keys: string): string => `
  select head.* from ${keys} as target cross join lateral (
    ${firstJobOfKeySql("target.queue", "target.key", 0, "id, name, cancel_requested_at")}
  ) as head
  where case when ${currentJobNameSql("head.name")} is not null then (
    select true from ${unfinishedJobsOfKeySql("target.queue", "target.key", BLOCKED)}
      and ${currentJobNameSql("name")} = ${currentJobNameSql("head.name")} and id <> all(${TX_DEBOUNCED_IDS_SQL})
    order by queue, ordering_key, id limit 1
  ) end`;

const CANCEL_OUTDATED = statement(
  "cancel_outdated",
  `
  with searched as materialized (
    select * from unnest($key_queues::text::text[], $keys::text::text[]) as listed (queue, key)
    union (${keysWithBlockedJobsSql("$limit::int", "$after_queue::text", "$after_key::text")})
  ),
  outdated as materialized (${jobsToCancelSql("searched")}),
  cancelled as (
    update {jobs} set ${SET_CANCELLED}, ${setReplacedAt()}
    where id = any(array(
      select job.id from outdated cross join lateral (
        select id from {jobs} where id = outdated.id and ${isUnfinished()} and (cancel_requested_at is null or replaced_at is null)
        for no key update skip locked
      ) as job
    ))
    returning name, status
  )
  select string_agg(id::text, ',') as ids, ${notifyCancelledSql(`select name from cancelled where ${hasStatus("cancelled")}`)} as notified
  from outdated`,
);

interface OrderingKeysToScan {
  readonly keys: readonly OrderingKey[];
  readonly range?: KeyRange | undefined;
}

const EMPTY_KEY_RANGE: KeyRange = { after: null, limit: 0 };

/**
 * Cancels each `cancelsRunning` job that has a job of the same name waiting behind it. Searches
 * only the given ordering keys, and skips locked rows.
 *
 * @returns The ids of all such jobs, even those that were locked or already had a cancel request.
 */
export async function cancelOutdated(
  executor: Executor,
  tables: TableNames,
  names: CancelsRunningNames,
  { keys, range: { after, limit } = EMPTY_KEY_RANGE }: OrderingKeysToScan,
): Promise<readonly number[]> {
  const query = CANCEL_OUTDATED(tables, {
    cancelling: JSON.stringify(names),
    key_queues: pgTextArray(keys.map(({ queue }) => queue)),
    keys: pgTextArray(keys.map(({ key }) => key)),
    after_queue: after?.queue ?? "",
    after_key: after?.key ?? "",
    limit,
  });
  const [row] = await executor.run(query);
  return readIntegers(row?.["ids"]);
}

const TRY_LOCK_JOB = statement(
  "try_lock_job",
  `
  select id from {jobs} as job
  where id = $id::bigint and ${FENCE} and (select id from {jobs} where id = job.id for update skip locked) is null`,
);

/**
 * Tries to lock the job's row, without waiting. Until the transaction ends, the lock blocks any
 * enqueue that would cancel this job.
 *
 * @returns False if another transaction has locked the row. True if the lock was acquired, or if
 * the attempt has lost its lease, in which case its commit fails anyway.
 */
export async function tryLockJob(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
): Promise<boolean> {
  return (await executor.run(TRY_LOCK_JOB(tables, fenceValues(attempt)))).length === 0;
}

const HAS_NEWER_JOB = statement(
  "has_newer_job",
  `${jobsToCancelSql("(select $queue::text as queue, $key::text as key)")} and head.id = $id::bigint`,
);

/** Returns a row if a job with the same name and ordering key waits behind this one. Takes no locks. */
export const newerJobQuery = (
  tables: TableNames,
  names: CancelsRunningNames,
  { id, queue, orderingKey: key }: ClaimedJob,
): Statement => HAS_NEWER_JOB(tables, { id, queue, key, cancelling: JSON.stringify(names) });

/**
 * Adds a check to the worker's query for pending work: does `cancelsRunning` still have a job to
 * cancel? If so, the worker runs the background task `taskName`. The SQL reads the
 * `ordering_key` CTE of `orderingDueFragment`.
 */
export function pendingCancelCheck(names: CancelsRunningNames, taskName: string): NextDueFragment {
  if (Object.keys(names).length === 0) return {};
  const hasWork = `exists (${jobsToCancelSql("ordering_key")} and head.cancel_requested_at is null)`;
  const values = { cancelling: JSON.stringify(names) };
  return { probe: BLOCKED_JOBS_PROBE, task: { name: taskName, hasWork }, values };
}
