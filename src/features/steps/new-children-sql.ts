/**
 * The statement by which runs write a step together with the children that it waits for.
 *
 * It goes over the worker's own connection, so it takes only children without an idempotency key and without an ordering
 * key: the insert of any other job may wait for a transaction that has the same key.
 */
import type { Executor } from "../../db/executor.js";
import { type Answers, MOST_LENGTH } from "../../db/gathering.js";
import { integerList, readIntegers, statementByShape, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { WAKE_FOR_WRITTEN } from "../../enqueue/insert-many.js";
import { NEXT_JOB_ID } from "../../enqueue/insert-rows.js";
import {
  fieldsOf,
  firstDueAt,
  insertSql,
  type NewJob,
  type Shape,
  shapeOfJobs,
} from "../../row/insert.js";
import { isOpen } from "../../row/states.js";
import { childIds } from "../../row/steps.js";
import { noParent } from "../../row/true-times.js";
import { HELD, items, itemValues, progressed, readAnswers } from "./attempts-sql.js";
import type { StepWrite, WrittenStep } from "./sql.js";

/** What a child counts beside its payload, in characters. So a statement inserts at most a thousand. */
const LENGTH_OF_CHILD = MOST_LENGTH / 1_000;

/** How much room these children take in the statement. */
export const lengthOfChildren = (children: readonly NewJob[] = []): number =>
  children.reduce(
    (length, { payload, tags, context }) =>
      length + LENGTH_OF_CHILD + payload.length + (tags?.length ?? 0) + (context?.length ?? 0),
    0,
  );

/** Whether the statement takes these children. */
export const mayShareStatement = (children: readonly NewJob[]): boolean =>
  children.length > 0 &&
  lengthOfChildren(children) <= MOST_LENGTH &&
  children.every((job) => job.idempotencyKey === null && job.orderingKey === null);

/** Inserts the children of the part `new_step`. Their JSON columns come as texts. */
function insertChildren(shape: Shape): string {
  const fields = fieldsOf(shape).map(
    ({ name, type }) => `"${name}" ${type === "jsonb" ? "text" : type}`,
  );
  return insertSql(
    shape,
    {
      read: ({ name, type }) => `child."${name}"::${type}`,
      dueAt: firstDueAt('"runAt"', '"delayMs"'),
      hash: "null",
      more: { id: "ids[child.ordinality]", parent_id: "step_id" },
      from: `new_step, rows from (
        json_to_recordset(jobs) as (${fields.join(", ")}, "runAt" text, "delayMs" float8)
      ) with ordinality as child`,
    },
    "queue, name, available_at as due_at",
  );
}

const ENQUEUE_CHILDREN = statementByShape(
  (shape: Shape) => ["enqueue_children", ...shape].join("_"),
  (shape) => `
  with ${items({ name: "text", after_position: "int", jobs: "json" })}, ${HELD}, ${progressed("not is_cancelled")},
  -- A step names its children, and they name the step. So their ids are drawn first.
  drawn as materialized (
    select *, case when not is_cancelled then array(select ${NEXT_JOB_ID} from json_array_elements(jobs)) end as ids from tried
  ),
  stored as (
    insert into {steps} as step (job_id, job_created_at, kind, name, after_position, started_at, children)
    select job_id, created_at, 'jobs', name, after_position, statement_timestamp(), jsonb_build_object(
      'name', jobs -> 0 ->> 'name', 'count', cardinality(ids), 'ids', ids::text, 'range', array[ids[1], ids[cardinality(ids)]]
    )
    from drawn where ids is not null
    -- This statement has written the step before, and its answer was lost. The step keeps the children that it got then.
    on conflict (job_id, kind, name) do update set name = excluded.name
    returning id as step_id, job_id, ${childIds("step")} as stored_ids
  ),
  answered as materialized (
    select drawn.*, step_id, stored_ids
    -- A full join cannot be a nested loop, which would compare each item with each step.
    from drawn full join stored on stored.job_id = case when ids is not null then drawn.job_id end
  ),
  new_step as (select * from answered where stored_ids = ids),
  written as (${insertChildren(shape)}),
  -- Any job that names a new step already is the child of an earlier step of that id (ADR 0001).
  disowned as (
    update {jobs} set parent_id = ${noParent()} where id = any(array(
      select id from {jobs} where parent_id = any(array(select step_id from new_step)) and ${isOpen()}
      for no key update skip locked
    ))
  )
  select nth::int, answer, step_id::text as id, array_to_string(stored_ids, ',') as children, ${WAKE_FOR_WRITTEN} as told
  from answered`,
);

/**
 * Writes one step for each attempt, and inserts its `children`. It may be sent twice.
 *
 * @returns `cancelled` if somebody has asked to cancel the job, and undefined if the attempt does not hold it any more.
 * In both cases nothing was written for it.
 */
export async function enqueueChildren(
  executor: Executor,
  tables: TableNames,
  writes: readonly StepWrite[],
): Promise<Answers<WrittenStep | "cancelled" | undefined>> {
  const shape = shapeOfJobs(writes.flatMap(({ step }) => step.children ?? []));
  const values = {
    ...itemValues(writes),
    name: textList(writes.map(({ step }) => step.name)),
    after_position: integerList(writes.map(({ afterPosition }) => afterPosition ?? null)),
    jobs: textList(writes.map(({ step }) => JSON.stringify(step.children))),
    jobsTable: tables.jobs,
  };
  const rows = await executor.run(ENQUEUE_CHILDREN(tables, shape, values));
  return readAnswers(writes.length, rows, ([{ id, children }]) =>
    id === null
      ? "cancelled"
      : {
          id: Number(id),
          value: null,
          dueInMs: null,
          isCancelled: false,
          hasNews: false,
          childIds: readIntegers(children),
        },
  );
}
