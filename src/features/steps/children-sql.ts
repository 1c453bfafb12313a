import type { JobsToPrune } from "../../engine/prune/sql.js";
import { deletedJob, type ErrorChain, errorChain, wasRecordedAs } from "../../row/how-it-ended.js";
import {
  childCount,
  childEnds,
  childIdempotencyKeys,
  childIds,
  isListedChild,
} from "../../row/steps.js";

/**
 * A step that has waited for jobs keeps how they ended: an array of {@link ChildEnd}, stored as one JSON string.
 *
 * PostgreSQL only copies the string. To build 10,000 nested values took it longer than to run as many jobs.
 */

/** How a job ended that a step has waited for. */
export interface ChildEnd {
  readonly id: number;
  /** `deleted`: its row is gone, and no table knows how it ended. */
  readonly status: "done" | "failed" | "cancelled" | "deleted";
  readonly result?: unknown;
  /** Its last error in one line. */
  readonly error?: string | null;
  /** The error with which it has failed. Missing if a worker of 0.2.0 has ended the step. */
  readonly thrown?: ErrorChain;
  /** Its result is left out, since those of the step exceed {@link MAX_RESULTS_BYTES}. */
  readonly isTooLarge?: true;
  /** Only the journal knows that it was done, and that keeps no results. */
  readonly isResultGone?: true;
}

/** How large the results of one step's jobs may be in all, as JSON. One statement copies them, and has ten seconds. */
export const MAX_RESULTS_BYTES = 32 * 1_024 * 1_024;

/** The value of a step as JSON text, whatever its kind is. */
export const valueText = `case when kind = 'jobs' then value #>> '{}' else value::text end`;

/** The error of the child at hand. In a step of more than 100 jobs its messages are short, so that all fit one value. */
const thrown = errorChain(`(select case when ${childCount("wait")} > 100 then 200 else 2000 end)`);

/** One {@link ChildEnd} as JSON text. */
const childEnd = `
  case
    when status <> 'done' then concat('{"id":', id, ',"status":"', status, '","error":', coalesce(to_json(error), 'null'),
      ',"thrown":' || thrown::text, '}')
    when is_result_gone then concat('{"id":', id, ',"status":"done","isResultGone":true}')
    when is_too_large then concat('{"id":', id, ',"status":"done","isTooLarge":true}')
    else concat('{"id":', id, ',"status":"done","result":', coalesce(result, 'null'), '}')
  end`;

/** Joins the ends of these children. Gives no row if one of them is missing or has not ended. */
const gathered = (children: string): string => `
  select to_jsonb(concat('[', string_agg(${childEnd}, ',' order by place), ']')) as value,
    bool_or(status <> 'done') is true as has_failed, max(at) as at
  from (${children}) as child
  having count(status) = ${childCount("wait")}`;

/**
 * The children in one pass over their range of ids, which takes a sixth of the time of a lookup for each. Only those
 * with small results, whose size needs no check.
 */
const inRange = `
  select id as place, id, finished_at as at, last_error as error, outcome as status, result, false as is_result_gone,
    false as is_too_large, ${thrown} as thrown
  from {jobs}
  where id between (select (wait.children #>> '{range,0}')::bigint) and (select (wait.children #>> '{range,1}')::bigint)
    and parent_id = wait.id and coalesce(pg_column_size(result), 0) <= 512 and pg_column_compression(result) is null`;

/** A child whose row is gone. The subquery runs once: without it, the whole list would be read again for each child. */
const GONE = {
  id: "case when job.id is null then listed.id end",
  isItsProcessedKey: `name = (select wait.children ->> 'name') and ${wasRecordedAs("listed.key")}`,
  isItsEntry:
    "name = (select wait.children ->> 'name') and idempotency_key is not distinct from listed.key",
};

/** The children one by one. After a requeue, the step's earlier value also knows those that were done. */
const oneByOne = (readsJournal: boolean): string => `
  select listed.place, listed.id, job.finished_at as at, job.last_error as error, job.thrown,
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
    unnest(${childIds("wait")}), ${childIdempotencyKeys("wait")}, jsonb_array_elements(${childEnds("wait.value")})
  ) with ordinality as listed(id, key, earlier, place)
  left join lateral (
    select id, finished_at, outcome, result, last_error, ${thrown} as thrown from {jobs} where ${isListedChild("wait")} limit 1
  ) as job on true
  left join lateral (${deletedJob(GONE, readsJournal)}) as deleted on true`;

/** The same with their size checked. The running sum stops at the limit, so the results beyond it are never read. */
const checked = (readsJournal: boolean): string => `
  with found as materialized (${oneByOne(readsJournal)})
  select *, was_too_large or exists (
    select from (select sum(octet_length(result::text)) over (rows unbounded preceding) as bytes from found) as so_far
    where bytes > ${MAX_RESULTS_BYTES}
  ) as is_too_large from found`;

/**
 * How the children of the step `wait` have ended: `value`, `has_failed` and `at`. No row while one of them is open.
 *
 * Both parts give the same answer, and the second runs only if the first gives none.
 */
export const gatherChildEnds = (readsJournal: boolean): string =>
  `${gathered(inRange)} union all ${gathered(checked(readsJournal))} limit 1`;

/**
 * The jobs that a step has enqueued are pruned once the step has stored how they ended.
 *
 * A job that was requeued after its step had failed stays as long as the step. Otherwise a requeue of the parent would
 * find nothing of it, and enqueue it again.
 */
export const CHILDREN_TO_PRUNE: JobsToPrune = {
  name: "children",
  mayGo: (isNotNeeded) => `parent_id is not null and ${isNotNeeded}
    and (
      select id from {steps} as step
      where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at)) limit 1
    ) is null`,
};
