/**
 * A batched statement that writes steps together with their child jobs.
 *
 * It runs on the worker's own connection, which must not block. It therefore accepts no children
 * with an idempotency key or ordering key, whose insert could wait for another transaction with the
 * same key.
 */

import { MAX_BATCH_CHARS } from "../../../db/statements/batcher.js";
import {
  pgIntArray,
  pgTextArray,
  readIntegers,
  statementByShape,
} from "../../../db/statements/statement.js";
import { NOTIFY_WRITTEN_JOBS_SQL } from "../../../enqueue/insert-many.js";
import { NEXT_JOB_ID } from "../../../enqueue/insert-rows.js";
import {
  fieldsToInsert,
  getUsedOptions,
  initialDueAtSql,
  insertSql,
  type NewJob,
  type UsedOptions,
} from "../../../row/insert.js";
import { detachedParentIdSql } from "../../../row/legacy-due-times.js";
import { isUnfinished } from "../../../row/states.js";
import { childIdsSql } from "../../../row/steps.js";
import {
  attemptParams,
  type BatchQuery,
  batchItemCte,
  LOCK_JOBS_CTES,
  readBatchResults,
  resetAttemptsCte,
} from "./batch.js";
import type { StepWrite, WriteResult } from "./write.js";

/**
 * A batch is limited by its size in characters. Each child job counts as this many characters plus
 * its data, so that a batch has at most 1,000 children.
 */
const OVERHEAD_CHARS_PER_CHILD = MAX_BATCH_CHARS / 1_000;

const childJobChars = ({ payload, tags, context }: NewJob): number =>
  OVERHEAD_CHARS_PER_CHILD + payload.length + (tags?.length ?? 0) + (context?.length ?? 0);

/** How many characters these children count toward the batch size limit. */
export const totalChildChars = (children: readonly NewJob[] = []): number =>
  children.reduce((length, child) => length + childJobChars(child), 0);

export const canBatchChildren = (children: readonly NewJob[]): boolean =>
  children.length > 0 &&
  totalChildChars(children) <= MAX_BATCH_CHARS &&
  children.every((job) => job.idempotencyKey === null && job.orderingKey === null);

/** Inserts the children of each row of the `new_step` CTE. Their jsonb fields arrive as strings. */
function insertChildrenSql(shape: UsedOptions): string {
  const fields = fieldsToInsert(shape).map(
    ({ name, type }) => `"${name}" ${type === "jsonb" ? "text" : type}`,
  );
  return insertSql(
    shape,
    {
      fieldSql: ({ name, type }) => `child."${name}"::${type}`,
      dueAt: initialDueAtSql('"runAt"', '"delayMs"'),
      hash: "null",
      extraColumns: { id: "ids[child.ordinality]", parent_id: "step_id" },
      from: `new_step, rows from (
        json_to_recordset(jobs) as (${fields.join(", ")}, "runAt" text, "delayMs" float8)
      ) with ordinality as child`,
    },
    "queue, name, available_at as due_at",
  );
}

/**
 * Inserts steps together with their child jobs:
 *
 * 1. Lock the parent jobs and reset their attempt counters.
 * 2. Allocate the child ids, and insert the steps.
 * 3. Insert the children, unless the step already existed.
 * 4. If a step's id was used before, unlink the jobs that still have it as their `parent_id`.
 * 5. Notify idle workers.
 */
const ENQUEUE_CHILDREN = statementByShape(
  (shape: UsedOptions) => ["enqueue_children", ...shape].join("_"),
  (shape) => `
  with ${batchItemCte({ name: "text", after_position: "int", jobs: "json" })}, ${LOCK_JOBS_CTES}, ${resetAttemptsCte("not is_cancelled")},
  -- The step and its children reference each other, so allocate the child ids first.
  allocated as materialized (
    select *, case when not is_cancelled then array(select ${NEXT_JOB_ID} from json_array_elements(jobs)) end as ids from lock_result
  ),
  stored as (
    insert into {steps} as step (job_id, job_created_at, kind, name, after_position, started_at, children)
    select job_id, created_at, 'jobs', name, after_position, statement_timestamp(), jsonb_build_object(
      'name', jobs -> 0 ->> 'name', 'count', cardinality(ids), 'ids', ids::text, 'range', array[ids[1], ids[cardinality(ids)]]
    )
    from allocated where ids is not null
    -- A conflict means a resend after a lost response. The step keeps its original children.
    on conflict (job_id, kind, name) do update set name = excluded.name
    returning id as step_id, job_id, ${childIdsSql("step")} as stored_ids
  ),
  item_step as materialized (
    select allocated.*, step_id, stored_ids
    -- A full join cannot be a nested loop, which would compare each item with each step.
    from allocated full join stored on stored.job_id = case when ids is not null then allocated.job_id end
  ),
  new_step as (select * from item_step where stored_ids operator(pg_catalog.=) ids),
  written as (${insertChildrenSql(shape)}),
  -- Jobs that already reference a new step belong to an earlier step with that id (ADR 0001).
  detached as (
    update {jobs} set parent_id = ${detachedParentIdSql()} where id = any(array(
      select id from {jobs} where parent_id = any(array(select step_id from new_step)) and ${isUnfinished()}
      for no key update skip locked
    ))
  )
  select nth::int, rejection, step_id::text as id, array_to_string(stored_ids, ',') as children, ${NOTIFY_WRITTEN_JOBS_SQL} as notified
  from item_step`,
  "enqueue_children",
);

/**
 * Writes one step per attempt and inserts its `children`. Idempotent.
 *
 * @returns `cancelled` if the job has a cancel request, or undefined if the attempt has lost its
 * lease. In both cases, nothing was written for that attempt.
 */
export const enqueueChildren: BatchQuery<StepWrite, WriteResult> = async (
  executor,
  tables,
  writes,
) => {
  const shape = getUsedOptions(writes.flatMap(({ step }) => step.children ?? []));
  const values = {
    ...attemptParams(writes),
    name: pgTextArray(writes.map(({ step }) => step.name)),
    after_position: pgIntArray(writes.map(({ afterPosition }) => afterPosition ?? null)),
    jobs: pgTextArray(writes.map(({ step }) => JSON.stringify(step.children))),
    jobsTable: tables.jobs,
  };
  const rows = await executor.run(ENQUEUE_CHILDREN(tables, shape, values));
  const defaults = { value: null, dueInMs: null, isCancelled: false, hasReadyWaits: false };
  return readBatchResults(writes.length, rows, ([{ id, children }]) =>
    id === null ? "cancelled" : { id: Number(id), ...defaults, childIds: readIntegers(children) },
  );
};
