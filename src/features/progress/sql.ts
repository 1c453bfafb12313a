/** How the progress of a job is written and read. */
import type { Executor } from "../../db/executor.js";
import { integerList, readIntegers, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import { hasStatus, isOpen, keepsProgress, WAS_STOPPED } from "../../row/states.js";
import { childCount, openChildrenOf, openJobsOf } from "../../row/steps.js";
import type { Progress, StoredProgress } from "../../row/types.js";

/**
 * SQL for the progress of the job at hand, as jsonb. Null: nothing was reported.
 *
 * No claim and no retry clears the column, so that jobs without progress cost nothing. Instead, what
 * an earlier attempt has reported does not count once the next one has begun. A durable function goes on
 * where it was, so its progress stays until the next report.
 */
export const presentProgress = `
  case when started_at is not null and (progress -> 'run' = to_jsonb(lease_version) or ${keepsProgress()}) then progress end`;

/** Reads the stored JSON, which may have been written by hand. */
export function readProgress(json: unknown): Progress | null {
  if (typeof json !== "object" || json === null) return null;
  // A worker has noted running steps, and the handler has reported nothing.
  if ("steps" in json && !("run" in json)) return null;
  const { done, of, note } = json as Readonly<Record<string, unknown>>;
  return {
    ...(typeof done === "number" && { done }),
    ...(typeof of === "number" && { of }),
    ...(typeof note === "string" && { note }),
  };
}

/**
 * SQL for whether the job at hand may wait for children: it is open, and one of its runs has ended. The children of other
 * jobs are not counted, so a job costs no statement in its first run. `waits_for` would tell more, but a role that follows
 * progress may not read it.
 */
export const MAY_WAIT_FOR_CHILDREN = `
  case when ${hasStatus("queued")} then lease_version > 0 when ${hasStatus("running")} then lease_version > 1 else false end`;

const mayRead = (table: string, columns: readonly string[]): string =>
  columns
    .map((column) => `has_column_privilege(${table}::text, '${column}', 'select')`)
    .join(" and ");

/** A statement that names a column is refused to a role without a grant on it, and that ends the app's transaction. */
const MAY_COUNT = statement(
  "may_count_children",
  `
  select ${mayRead("$steps", ["id", "job_id", "children", "started_at", "ended_at"])}
    and ${mayRead("$jobs", ["created_at", "finished_at", "parent_id", "input_hash"])} as may_count`,
);

const countText = `
  select parent.id::text as id, counted.total::text as total, counted.open::text as open
  from unnest($ids::text::bigint[]) as parent(id)
  cross join lateral (
    select sum(${childCount("step")}) as total, sum(case
      when ended_at is not null then 0
      -- The step has inserted all its jobs, so their index has them. Otherwise some may have another parent.
      when children -> 'range' is not null then (select count(*) from (${openChildrenOf("step")}) as open)
      else (select count(*) from (${openJobsOf("step")}) as open)
    end) as open
    from {steps} as step
    where job_id = parent.id and children is not null
      -- An older step is left over from an earlier job of this id.
      and started_at >= (select created_at from {jobs} where id = parent.id limit 1)
    having bool_or(ended_at is null)
  ) as counted`;

const COUNT_CHILDREN = statement("count_children", withoutJit(countText, "id", "total", "open"));

/**
 * Counts the children of jobs that wait for some: `of` all that their steps have enqueued, `done` have ended. If each
 * child counted itself as it ends, all would wait for one row. Locks nothing.
 *
 * A handler's note is kept. A job is left out if its handler has reported numbers, and all are if this role may not count.
 *
 * @param role Remembers the grants, for a caller that always has the same role. They are read only until they suffice.
 * @returns The progress of the jobs that wait for children, by their ids.
 */
export async function countChildren(
  executor: Executor,
  tables: TableNames,
  jobs: readonly { readonly id: number; readonly progress: Progress | null }[],
  role: { mayCount: boolean } = { mayCount: false },
): Promise<ReadonlyMap<number, Progress>> {
  const silent = jobs.filter(({ progress }) => (progress?.done ?? progress?.of) === undefined);
  if (silent.length === 0) return new Map();
  role.mayCount ||=
    (await executor.run(MAY_COUNT(tables, { ...tables })))[0]?.["may_count"] === true;
  if (!role.mayCount) return new Map();
  const notes = new Map(silent.map(({ id, progress }) => [id, progress]));
  const rows = await executor.run(COUNT_CHILDREN(tables, { ids: integerList([...notes.keys()]) }));
  return new Map(
    rows.map(({ id, total, open }) => [
      Number(id),
      { done: Number(total) - Number(open), of: Number(total), ...notes.get(Number(id)) },
    ]),
  );
}

/** The steps of a run that have been at work for a while, each with how long, in milliseconds. */
export interface StepsNote {
  /** The lease version of the run. */
  readonly run: number;
  readonly named: readonly { readonly name: string; readonly forMs: number }[];
}

/** SQL for the steps that the job at hand is running or was stopped in, as JSON: each with `name` and `startedMs`. Null if none is known. */
export const RUNNING_STEPS = `
  case when (${hasStatus("running")} or ${WAS_STOPPED}) and progress #> '{steps,run}' = to_jsonb(lease_version) then (
    select json_agg(json_build_object('name', noted ->> 'name', 'startedMs', (progress ->> 'stepsAtMs')::float8 - (noted ->> 'forMs')::float8))
    from pg_catalog.jsonb_array_elements(progress #> '{steps,named}') as noted
  ) end`;

/** What a handler has reported of its job, which steps it is running, or both. */
export interface ReportedProgress extends Attempt {
  readonly progress: Partial<StoredProgress> & { readonly steps?: StepsNote | undefined };
}

/** A report replaces what was there. A note of steps alone keeps it, since an earlier run may have reported it. */
const NEW_PROGRESS = `(
  select coalesce(case when not report ? 'run' then job.progress end, '{}') || report || case
    when report ? 'steps' then jsonb_build_object('stepsAtMs', date_part('epoch', statement_timestamp()) * 1000) else '{}'
  end
  from (select (select by_id from reported) -> job.id::text as report) as own
)`;

const isReported = `id = any($report_ids::text::bigint[]) and ${isOpen()} and ${fenceOfList("report")}`;

const WRITE_PROGRESS = statement(
  "write_progress",
  `
  with reported as materialized (select $reports::text::jsonb as by_id),
  free as materialized (
    -- The worker's claims and outcomes must not wait behind a row that somebody has locked.
    select id from {jobs} where ${isReported} for no key update skip locked
  ),
  written as (
    update {jobs} as job set progress = ${NEW_PROGRESS}
    where id = any(array(select id from free))
  )
  select string_agg(id::text, ',') as busy from {jobs}
  where ${isReported} and id not in (select id from free)`,
);

/**
 * Writes the progress of jobs. The column is in no index, so these updates are HOT.
 *
 * Invariant: a late worker writes nothing, since it does not pass the fence. A job that
 * waits, for a retry or in a step, still stands at the claim of its last attempt.
 *
 * @returns The jobs whose rows were locked. They have to be written again.
 */
export async function writeProgress(
  executor: Executor,
  tables: TableNames,
  reports: readonly ReportedProgress[],
): Promise<readonly number[]> {
  // Of two attempts with one id, the later one has replaced the other.
  const latest = [...new Map(reports.map((report) => [report.id, report])).values()];
  const byId = Object.fromEntries(latest.map(({ id, progress }) => [id, progress]));
  const values = { ...listValues("report", latest), reports: JSON.stringify(byId) };
  const [row] = await executor.run(WRITE_PROGRESS(tables, values));
  return readIntegers(row?.["busy"]);
}
