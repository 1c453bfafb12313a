/**
 * Reads the finished steps of cancelled or failing jobs. Their follow-ups get these steps in their
 * payloads, so that they can undo them.
 */

import type { Executor } from "../../../db/executor.js";
import { pgIntArray, statement } from "../../../db/statements/statement.js";
import type { TableNames } from "../../../db/table-names.js";
import { withoutJit } from "../../../db/transactions/transaction-settings.js";
import { belongsToCurrentJob, childIdsSql } from "../../../row/steps.js";
import { collectChildOutcomesSql, STEP_VALUE_TEXT_SQL } from "./children.js";

/** A step of a cancelled or failed job: either a callback or a wait for child jobs. */
export interface FollowUpStep {
  readonly kind: "step" | "jobs";
  readonly name: string;
  /** True if the step succeeded, including all of its child jobs. */
  readonly isDone: boolean;
  readonly hasValue: boolean;
  /**
   * The step's value, or the outcomes of its child jobs, as JSON text. Null if absent or too large.
   */
  readonly text: string | null;
  /** The ids of the step's child jobs, unless the step is done. */
  readonly children: readonly number[] | null;
}

/**
 * A job's step values are passed to the follow-up that cleans up after it. This is the maximum
 * total size of those values, as JSON.
 */
export const MAX_STEP_VALUES_BYTES = 1_024 * 1_024;

/**
 * SQL condition: this step value fits within the job's total size limit. Values are added up from
 * smallest to largest, so the largest are dropped first.
 */
const fitsSizeLimitSql = (bytes: string): string =>
  `sum(${bytes}) over (partition by job_id order by ${bytes}, id) <= ${MAX_STEP_VALUES_BYTES}`;

/**
 * Reads the steps of the given jobs:
 *
 * 1. Read the steps. If a step was still waiting for child jobs, collect their outcomes.
 * 2. Drop the largest step values until the rest fit the size limit.
 * 3. Return everything as one JSON array.
 */
const READ_FOLLOW_UP_STEPS = statement(
  "read_follow_up_steps",
  withoutJit(
    `
  with stored as materialized (
    select own.* from unnest($ids::text::bigint[]) as job (id)
    cross join lateral (select * from {steps} where job_id = job.id and kind in ('step', 'jobs') offset 0) as own
    where ${belongsToCurrentJob("own")}
  ),
  step as materialized (
    select id, job_id, kind, name, position, children, value, not has_failed as is_done from stored where position is not null
    union all
    -- The children may have finished while their parent was still queued.
    select wait.id, job_id, kind, name, position, children, ended.value, ended.has_failed is false
    from (select * from stored where position is null and kind = 'jobs' offset 0) as wait
    left join lateral (${collectChildOutcomesSql(false)}) as ended on true
  ),
  -- Filter by stored size first, so that large values are never read.
  serialized as materialized (
    select id, job_id, case when ${fitsSizeLimitSql("pg_column_size(value)")} then ${STEP_VALUE_TEXT_SQL} end as text from step where is_done
  ),
  kept as materialized (
    select id, case when ${fitsSizeLimitSql("octet_length(text)")} then text end as text from serialized
  )
  select coalesce(json_agg(json_build_object(
    'jobId', job_id, 'kind', kind, 'name', name, 'isDone', is_done, 'text', text, 'hasValue', value is not null,
    'children', case when not is_done then ${childIdsSql("step")} end
  ) order by position, id), '[]')::text as steps
  from step left join kept using (id)`,
    "steps",
  ),
);

/** Returns the steps in completion order. */
export async function readFollowUpSteps(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<readonly (FollowUpStep & { readonly jobId: number })[]> {
  if (ids.length === 0) return [];
  const [row] = await executor.run(READ_FOLLOW_UP_STEPS(tables, { ids: pgIntArray(ids) }));
  return JSON.parse(String(row?.["steps"]));
}
