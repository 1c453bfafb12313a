/** SQL that reads and writes job progress. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { type Attempt, batchFenceSql, batchFenceValues } from "../../row/fence.js";
import { type ProgressUpdate, updatedProgressSql } from "../../row/progress.js";
import {
  hasStatus,
  isUnfinished,
  keepsProgressAcrossRuns,
  WAS_CANCELLED_WHILE_RUNNING,
} from "../../row/states.js";
import { childCountSql, unfinishedAwaitedJobsSql, unfinishedChildrenSql } from "../../row/steps.js";
import type { Progress } from "../../row/types.js";

/**
 * SQL for a job's current progress as jsonb, or null if none was reported.
 *
 * Claims and retries never clear the column, so jobs without progress pay nothing for it. Instead,
 * this expression ignores an earlier attempt's progress once the next attempt has started. A
 * durable function resumes where it stopped, so its progress stays valid until the next report.
 */
export const CURRENT_PROGRESS_SQL = `
  case when started_at is not null and (progress -> 'run' = to_jsonb(lease_version) or ${keepsProgressAcrossRuns()}) then progress end`;

/** Parses stored progress defensively, since the column may have been edited by hand. */
export function readProgress(json: unknown): Progress | null {
  if (typeof json !== "object" || json === null) return null;
  // The column only lists running steps; the handler has reported no progress.
  if ("steps" in json && !("run" in json)) return null;
  const { done, of, note } = json as Readonly<Record<string, unknown>>;
  return {
    ...(typeof done === "number" && { done }),
    ...(typeof of === "number" && { of }),
    ...(typeof note === "string" && { note }),
  };
}

/**
 * SQL condition: the job may be waiting for child jobs. That is possible once its handler has run
 * and stopped at least once. Callers skip the query that counts children if this is false.
 *
 * The `waits_for` column would be more precise, but the database role may not be allowed to read
 * it.
 */
export const MAY_WAIT_FOR_CHILDREN = `
  case when ${hasStatus("queued")} then lease_version > 0 when ${hasStatus("running")} then lease_version > 1 else false end`;

const canSelectSql = (table: string, columns: readonly string[]): string =>
  columns.map((name) => `has_column_privilege(${table}::text, '${name}', 'select')`).join(" and ");

/**
 * Checks the column grants before counting children, because a permission error would abort the
 * app's transaction.
 */
const MAY_COUNT_CHILDREN = statement(
  "may_count_children",
  `
  select ${canSelectSql("$steps", ["id", "job_id", "children", "started_at", "ended_at"])}
    and ${canSelectSql("$jobs", ["created_at", "finished_at", "parent_id", "input_hash"])} as may_count`,
);

const COUNT_CHILDREN_SQL = `
  select parent.id::text as id, counted.total::text as total, counted.open::text as open
  from unnest($ids::text::bigint[]) as parent(id)
  cross join lateral (
    select sum(${childCountSql("step")}) as total, sum(case
      when ended_at is not null then 0
      -- If the step inserted all of its children, the parent index finds them. Otherwise some may have another parent.
      when children -> 'range' is not null then (select count(*) from (${unfinishedChildrenSql("step")}) as open)
      else (select count(*) from (${unfinishedAwaitedJobsSql("step")}) as open)
    end) as open
    from {steps} as step
    where job_id = parent.id and children is not null
      -- Ignore stale steps of an earlier job with the same id.
      and started_at >= (select created_at from {jobs} where id = parent.id limit 1)
    having bool_or(ended_at is null)
  ) as counted`;

const COUNT_CHILDREN = statement(
  "count_children",
  withoutJit(COUNT_CHILDREN_SQL, "id", "total", "open"),
);

/**
 * Derives the progress of jobs that wait for children: `of` is the number of children enqueued, and
 * `done` the number finished. They are counted on read, because a counter on the parent would make
 * all children contend for one row lock. Takes no locks.
 *
 * Keeps the handler's `note`. Skips jobs whose handler has reported its own numbers, and returns
 * nothing if the role lacks the grants.
 *
 * @param role Caches a successful grant check, for callers that always use the same role.
 * @returns The progress of each job that waits for children, by job id.
 */
export async function countChildren(
  executor: Executor,
  tables: TableNames,
  jobs: readonly { readonly id: number; readonly progress: Progress | null }[],
  role: { mayCount: boolean } = { mayCount: false },
): Promise<ReadonlyMap<number, Progress>> {
  const uncounted = jobs.filter(({ progress }) => (progress?.done ?? progress?.of) === undefined);
  if (uncounted.length === 0) return new Map();
  role.mayCount ||=
    (await executor.run(MAY_COUNT_CHILDREN(tables, { ...tables })))[0]?.["may_count"] === true;
  if (!role.mayCount) return new Map();
  const notes = new Map(uncounted.map(({ id, progress }) => [id, progress]));
  const rows = await executor.run(COUNT_CHILDREN(tables, { ids: pgIntArray([...notes.keys()]) }));
  return new Map(
    rows.map(({ id, total, open }) => [
      Number(id),
      { done: Number(total) - Number(open), of: Number(total), ...notes.get(Number(id)) },
    ]),
  );
}

/**
 * SQL for the steps that a job is running, or was running when it was stopped, as a JSON array of
 * `{ name, startedMs }`. Null if none were recorded.
 */
export const RUNNING_STEPS_SQL = `
  case when (${hasStatus("running")} or ${WAS_CANCELLED_WHILE_RUNNING}) and progress #> '{steps,run}' = to_jsonb(lease_version) then (
    select json_agg(json_build_object('name', running_step ->> 'name', 'startedMs', (progress ->> 'stepsAtMs')::float8 - (running_step ->> 'forMs')::float8))
    from pg_catalog.jsonb_array_elements(progress #> '{steps,named}') as running_step
  ) end`;

export interface ReportedProgress extends Attempt {
  readonly progress: ProgressUpdate;
}

const IS_REPORTING_JOB = `id = any($report_ids::text::bigint[]) and ${isUnfinished()} and ${batchFenceSql("report")}`;

const WRITE_PROGRESS = statement(
  "write_progress",
  `
  with reported as materialized (select $reports::text::jsonb as by_id),
  locked as materialized (
    -- Skip locked rows, so that the claims and outcomes on this connection are not blocked.
    select id from {jobs} where ${IS_REPORTING_JOB} for no key update skip locked
  ),
  written as (
    update {jobs} as job set progress = ${updatedProgressSql("(select by_id from reported) -> job.id::text")}
    where id = any(array(select id from locked))
  )
  select string_agg(id::text, ',') as skipped from {jobs}
  where ${IS_REPORTING_JOB} and id not in (select id from locked)`,
);

/**
 * Writes the progress of several jobs. The column is not indexed, so the updates are HOT.
 *
 * Invariant: a worker cannot write once the job has been claimed again. Until then it can, even if
 * its attempt has ended and the job is back in the queue.
 *
 * @returns The ids of jobs skipped because their rows were locked. The caller must retry them.
 */
export async function writeProgress(
  executor: Executor,
  tables: TableNames,
  reports: readonly ReportedProgress[],
): Promise<readonly number[]> {
  // If two attempts report for the same job id, only the later one is current.
  const latest = [...new Map(reports.map((report) => [report.id, report])).values()];
  const byId = Object.fromEntries(latest.map(({ id, progress }) => [id, progress]));
  const values = { ...batchFenceValues("report", latest), reports: JSON.stringify(byId) };
  const [row] = await executor.run(WRITE_PROGRESS(tables, values));
  return readIntegers(row?.["skipped"]);
}
