/**
 * The statement that deletes finished jobs on request.
 *
 * Invariant: a key that is kept is never free in between, because one statement deletes the job and
 * records its key (ADR 0006).
 */

import { pgTextArray } from "../../db/statements/statement.js";
import { IS_STILL_OPEN_SQL } from "../../db/transactions/caller-transaction.js";
import { OVERWRITE_EXPIRED_KEY_SQL } from "../../engine/commit/commit-sql.js";
import {
  CAN_MARK_SUPERSEDED_SQL,
  LOCK_SUPERSEDED_CTES,
  MARK_SUPERSEDED_CTE,
} from "../../features/debounce/superseded-sql.js";
import { needsFollowUpSql } from "../../features/follow-ups/cancelled-sql.js";
import { CHILDREN_TO_PRUNE } from "../../features/steps/sql/children.js";
import { deletedOutcomeSql, keyOutcomeSql, tombstoneSql } from "../../row/deleted-key.js";
import { msIntervalSql } from "../../row/insert.js";
import { processedKeyMatchesSql } from "../../row/outcome-sql.js";
import {
  DISPLAY_IDEMPOTENCY_KEY_SQL,
  isFailedAndBlocksKey,
  isFailedOrCancelled,
  isUnfinished,
} from "../../row/states.js";
import { childIdsSql } from "../../row/steps.js";
import { checkJobsSql, defineJobOperation, type JobOperation } from "../change/sql.js";
import {
  belongsToTargetSql,
  LOCK_UNCHANGED_JOB_SQL,
  prepareDelete,
  requestedJobsSql,
} from "./sql.js";

/**
 * The result of `deleteJob`. Nothing is changed unless it is `deleted`.
 *
 * - `deleted`: the job, or what retention had left of it, is deleted.
 * - `unfinished`: the job is queued or running. Cancel it first.
 * - `blocks_key`: the job failed and blocks its ordering key. Skip or cancel it first.
 * - `awaited`: a parent has not stored the job's outcome. Let the parent resume, or delete it.
 * - `follow_up_pending`: no worker has enqueued the job's `whenCancelled` follow-up yet.
 * - `busy`: another transaction has locked the job's row or, if the job is debounced, that of an
 *   earlier failed or cancelled job with its key.
 * - `missing`: the job does not exist.
 */
export type DeleteResult =
  | "deleted"
  | "unfinished"
  | "blocks_key"
  | "awaited"
  | "follow_up_pending"
  | "busy"
  | "missing";

/** Why a job must be kept, or null. Pruning follows the same rules. */
const KEEP_REASON_SQL = `case
  when ${isUnfinished()} then 'unfinished'
  when ${isFailedAndBlocksKey()} then 'blocks_key'
  when ${needsFollowUpSql("candidate")} then 'follow_up_pending'
  when parent_id is not null and not (${CHILDREN_TO_PRUNE.canDelete("true")}) then 'awaited'
end`;

/** A step can wait for a job that it found by idempotency key, and that has another `parent_id`. */
const AWAITED_BY_KEY_SQL = `
  -- The array hides the number of rows, so IN hashes them even if they exceed work_mem.
  select unnest(array(select unnest(${childIdsSql("step")}) from {steps} as step
  where children is not null and ended_at is null and children -> 'keys' is not null))`;

/** Job ids can be reused, so the name and key must match too, if they are known. */
const IS_RESULT_OF_TARGET_SQL = `(target.version is null or (owned.name = target.name and ${processedKeyMatchesSql("target.key")}))`;

const KEY_NEEDS_CHANGE_SQL = `(${deletedOutcomeSql()} is null or ($free_key::boolean and coalesce(expires_at > statement_timestamp(), true)))`;

/**
 * 1. Read the jobs, and find those that must be kept.
 * 2. Lock the others. `target` also includes the ids that have no row. Mark the older debounced
 *    jobs that they supersede.
 * 3. Delete their rows, steps, output and journal entries.
 * 4. Mark their processed keys as deleted, and record the keys of failed and cancelled jobs. With
 *    `$free_key`, the keys expire instead, which needs no privilege to delete them.
 */
const deleteJobsSql = (hasOutput: boolean, isAsSeen: string): string => `
  with item as materialized (
    select id, version, name, key, coalesce(
      keep_reason, case when (key is not null or version is null) and id in (${AWAITED_BY_KEY_SQL}) then 'awaited' end
    ) as keep_reason
    from (${requestedJobsSql(`coalesce(${KEEP_REASON_SQL}, case when not ${isAsSeen} then 'busy' end) as keep_reason`)}) as job where ${IS_STILL_OPEN_SQL}
  ),
  ${LOCK_SUPERSEDED_CTES},
  target as materialized (
    select * from item where case when keep_reason is null and ${CAN_MARK_SUPERSEDED_SQL} then version is null or ${LOCK_UNCHANGED_JOB_SQL} end
  ),
  ${MARK_SUPERSEDED_CTE},
  deleted_jobs as (
    delete from {jobs} where id = any(array(select id from target))
    returning id, name, idempotency_key, input_hash, outcome, finished_at, finished_at + ${msIntervalSql("keep_key_ms::float8")} as expires_at
  ),
  deleted_steps as (delete from {steps} where ${belongsToTargetSql("steps")} returning job_id),
  ${hasOutput ? `deleted_output as (delete from {output} where ${belongsToTargetSql("output")} returning job_id),` : ""}
  deleted_entries as (
    delete from {journal} where id = any(array(select id from target where version is null)) returning id
  ),
  deleted_results as (
    update {processedKeys}
    set deleted_outcome = ${keyOutcomeSql()}, deleted_job_id = job_id, result = ${tombstoneSql(keyOutcomeSql())},
      expires_at = least(expires_at, case when $free_key::boolean then statement_timestamp() end)
    where ${belongsToTargetSql("processedKeys", IS_RESULT_OF_TARGET_SQL)}
      and ${KEY_NEEDS_CHANGE_SQL}
    returning job_id
  ),
  kept_keys as (
    insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, deleted_outcome, deleted_job_id, result, processed_at, expires_at)
    select name, idempotency_key, id, input_hash, outcome, id, ${tombstoneSql("outcome")}, finished_at, expires_at from deleted_jobs
    where not $free_key::boolean and idempotency_key is not null and ${isFailedOrCancelled()} and coalesce(expires_at > statement_timestamp(), true)
    ${OVERWRITE_EXPIRED_KEY_SQL}
  )
  select id::text as id, coalesce(keep_reason, case
    when id in (
      table deleted_entries union table deleted_results union table deleted_steps ${hasOutput ? "union table deleted_output" : ""}
      union select id from deleted_jobs
    ) then 'deleted'
    when version is null then 'missing' else 'busy'
  end) as verdict
  from item`;

const CHECK_DELETE_SQL = checkJobsSql(
  `coalesce(${KEEP_REASON_SQL}, case when ${DISPLAY_IDEMPOTENCY_KEY_SQL} is not null and id in (${AWAITED_BY_KEY_SQL}) then 'awaited' else 'deleted' end)`,
  `case when id in (${AWAITED_BY_KEY_SQL}) then 'awaited' when exists (
    select from {journal} where id = requested.id union all select from {steps} where job_id = requested.id
    union all select from {processedKeys} where job_id = requested.id and ${KEY_NEEDS_CHANGE_SQL}
  ) then 'deleted' else 'missing' end`,
);

const defineDelete = (name: string, hasOutput: boolean): JobOperation<DeleteResult> =>
  defineJobOperation(name, (isAsSeen) => deleteJobsSql(hasOutput, isAsSeen), CHECK_DELETE_SQL);

const WITH_OUTPUT = defineDelete("delete_jobs_and_output", true);
const WITHOUT_OUTPUT = defineDelete("delete_jobs", false);

/** @param hasOutput Whether the optional output table exists. If undefined, it is looked up once. */
export function deleteOperation(
  hasOutput: boolean | undefined,
  freeKey: boolean,
  debounced: readonly string[],
): JobOperation<DeleteResult> {
  const values = { free_key: freeKey, debounced: pgTextArray(debounced) };
  let isInstalled = hasOutput;
  const operation: JobOperation<DeleteResult> = async (executor, tables, request) => {
    if (!request.isDryRun)
      isInstalled ??= (await prepareDelete(executor, tables, request.isInTransaction)).hasOutput;
    return (isInstalled ? WITH_OUTPUT : WITHOUT_OUTPUT)(executor, tables, { ...request, values });
  };
  const details = { action: "delete", ...(freeKey && { freeKey }) } as const;
  return Object.assign(operation, { details });
}
