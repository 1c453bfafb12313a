import type { JobsToPrune } from "../../../engine/prune/sql.js";
import { deletedOutcomeSql } from "../../../row/deleted-key.js";
import {
  deletedJobOutcomeSql,
  type ErrorChain,
  errorChainSql,
  processedKeyMatchesSql,
} from "../../../row/outcome-sql.js";
import {
  childCountSql,
  childIdempotencyKeysSql,
  childIdsSql,
  childOutcomesSql,
  matchesChildSql,
} from "../../../row/steps.js";

/**
 * SQL that collects the outcomes of a step's child jobs. The step stores them as an array of
 * {@link ChildOutcome}, encoded in a single JSON string.
 *
 * A string only has to be copied. Building 10,000 nested jsonb values took PostgreSQL longer than
 * running that many jobs.
 */

export interface ChildOutcome {
  readonly id: number;
  /** `deleted`: the child's row is gone, and no other table records its outcome. */
  readonly status: "done" | "failed" | "cancelled" | "deleted";
  readonly result?: unknown;
  /** The child's last error, on one line. */
  readonly error?: string | null;
  /** The error that failed the child. Missing if a 0.2.0 worker finished the step. */
  readonly thrown?: ErrorChain;
  /** The result is omitted because the step's results together exceed {@link MAX_RESULTS_BYTES}. */
  readonly isTooLarge?: true;
  /**
   * True if the child succeeded, but its result is lost because its row was deleted. The success is
   * known from the journal, the table that logs finished jobs.
   */
  readonly isResultGone?: true;
}

/**
 * Maximum total JSON size of one step's child results. A single statement must copy them within ten
 * seconds.
 */
export const MAX_RESULTS_BYTES = 32 * 1_024 * 1_024;

/** SQL for the value of any kind of step, as JSON text. */
export const STEP_VALUE_TEXT_SQL = `case when kind = 'jobs' then value #>> '{}' else value::text end`;

/**
 * SQL for a child job's error and its causes. If the step has more than 100 children, each message
 * is cut to 200 characters instead of 2,000, to limit the size of the step's value.
 */
const ERROR_CHAIN_SQL = errorChainSql(
  `(select case when ${childCountSql("wait")} > 100 then 200 else 2000 end)`,
);

/** SQL for one {@link ChildOutcome} as JSON text. */
const CHILD_OUTCOME_SQL = `
  case
    when status <> 'done' then concat('{"id":', id, ',"status":"', status, '","error":', coalesce(to_json(error), 'null'),
      ',"thrown":' || thrown::text, '}')
    when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
    when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
    else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}')
  end`;

/**
 * Aggregates the children's outcomes into one row. Returns no row if a child is missing or
 * unfinished.
 */
const aggregateOutcomesSql = (children: string): string => `
  select to_jsonb(concat('[', string_agg(${CHILD_OUTCOME_SQL}, ',' order by ordinal), ']')) as value,
    bool_or(status <> 'done') is true as has_failed, max(at) as at
  from (${children}) as child
  having count(status) = ${childCountSql("wait")}`;

/**
 * Fast path: reads the children with one range scan over their ids, six times faster than a lookup
 * per child. Matches only children whose results are small enough to need no size check.
 */
const CHILDREN_BY_ID_RANGE_SQL = `
  select id as ordinal, id, finished_at as at, last_error as error, outcome as status, result, false as is_result_gone,
    false as is_too_large, ${ERROR_CHAIN_SQL} as thrown
  from {jobs}
  where id between (select (wait.children #>> '{range,0}')::bigint) and (select (wait.children #>> '{range,1}')::bigint)
    and parent_id = wait.id and coalesce(pg_column_size(result), 0) <= 512 and pg_column_compression(result) is null`;

/**
 * SQL fragments that find the outcome of a deleted child job in the tables that record finished
 * jobs. The job name is read in a subquery, so that PostgreSQL reads the large `children` value
 * only once.
 */
const DELETED_CHILD_LOOKUP = {
  id: "case when job.id is null then listed.id end",
  processedKeyCondition: `name = (select wait.children ->> 'name') and ${processedKeyMatchesSql("listed.key")}`,
  journalCondition:
    "name = (select wait.children ->> 'name') and idempotency_key is not distinct from listed.key",
  deletedOutcome: deletedOutcomeSql(),
};

/**
 * Slow path: looks up each child job by id. If the parent was requeued, children that had succeeded
 * may have been pruned since. Their outcomes are taken from the step's stored value.
 */
const childrenByIdSql = (readsJournal: boolean): string => `
  select listed.ordinal, listed.id, job.finished_at as at, job.last_error as error, job.thrown,
    case
      when job.id is not null then job.outcome
      when listed.earlier ->> 'status' = 'done' then 'done'
      else coalesce(deleted.status, 'deleted')
    end as status,
    case when job.id is not null then job.result else coalesce(deleted.result, listed.earlier -> 'result') end as result,
    job.id is null and deleted.has_result is not true
      and coalesce(listed.earlier -> 'result', listed.earlier -> 'isTooLarge') is null as is_result_gone,
    job.id is null and listed.earlier -> 'isTooLarge' is not null as was_too_large
  from rows from (
    unnest(${childIdsSql("wait")}), ${childIdempotencyKeysSql("wait")}, jsonb_array_elements(${childOutcomesSql("wait.value")})
  ) with ordinality as listed(id, key, earlier, ordinal)
  left join lateral (
    select id, finished_at, outcome, result, last_error, ${ERROR_CHAIN_SQL} as thrown from {jobs} where ${matchesChildSql("wait")} limit 1
  ) as job on true
  left join lateral (${deletedJobOutcomeSql(DELETED_CHILD_LOOKUP, readsJournal)}) as deleted on true`;

/**
 * SQL for a step's child jobs, with `is_too_large` set if their results together exceed the size
 * limit. It stops reading results once the limit is reached.
 */
const sizeCheckedChildrenSql = (readsJournal: boolean): string => `
  with found as materialized (${childrenByIdSql(readsJournal)})
  select *, was_too_large or exists (
    select from (select sum(octet_length(result::text)) over (rows unbounded preceding) as bytes from found) as running_total
    where bytes > ${MAX_RESULTS_BYTES}
  ) as is_too_large from found`;

/**
 * SQL for the child outcomes of the step aliased `wait`, as `value`, `has_failed` and `at`. Returns
 * no row while any child is unfinished.
 *
 * The union's first branch is a fast path that reads the children by id range. The second, slower
 * branch runs only if the first returns nothing.
 */
export const collectChildOutcomesSql = (readsJournal: boolean): string =>
  `${aggregateOutcomesSql(CHILDREN_BY_ID_RANGE_SQL)} union all ${aggregateOutcomesSql(sizeCheckedChildrenSql(readsJournal))} limit 1`;

/**
 * Selects the child jobs that may be deleted, because their parent's step has stored their outcome.
 *
 * A child that was requeued after that step failed is kept. If the parent is requeued too, it must
 * find the child, or it would enqueue a duplicate.
 */
export const CHILDREN_TO_PRUNE: JobsToPrune = {
  name: "children",
  canDelete: (isNotNeeded) => `parent_id is not null and ${isNotNeeded}
    and (
      select id from {steps} as step
      where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at)) limit 1
    ) is null`,
};
