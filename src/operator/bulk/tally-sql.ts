/** Counts some jobs by name, tenant and error, and those that have a `whenCancelled` follow-up. */

import { LATEST_OUTLINES_SQL } from "../../admin/counts/failures-sql.js";
import { retryErrorSql } from "../../admin/jobs/retry-error-sql.js";
import { isPermissionDenied } from "../../db/errors/sql-errors.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readJson, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { OWNER_FIELDS_SQL, type OwnerConfig, resolveJobOwner } from "../../define/job-owner.js";
import { findNamesWithCancelHook } from "../../features/follow-ups/cancelled-sql.js";
import { OUTLINED_SQL } from "../../row/error-fingerprint.js";
import { errorGroupCtes } from "../../row/error-patterns.js";
import { hasStatus, isRetrying } from "../../row/states.js";

export interface PreviewCall {
  readonly executor: Executor;
  readonly tables: TableNames;
  /** The CLI has no definitions, and relies on what workers have stored. */
  readonly app: OwnerConfig & { readonly jobs: JobMap };
}

/** The largest count comes first. */
type Counts = readonly (readonly [value: string, jobs: number])[];

export interface JobTally {
  readonly names: Counts;
  readonly tenants: Counts;
  /** Null if the jobs are not to be cancelled. */
  readonly followUps: number | "unknown" | null;
}

const JOBS_PER_READ = 10_000;

/** Lateral: with `= any(…)`, a table scan or a lossy bitmap parses all the ids for each row. */
const readJobsSql = (evidence: string): string => `
  select job.* from unnest((select $ids::text::bigint[])) as requested(id)
  cross join lateral (select name, ${evidence}::text as evidence from {jobs} where id = requested.id limit 1) as job`;

const READ_NAMES_AND_OWNERS = statement(
  "read_names_and_owners",
  readJobsSql(`json_build_object(${OWNER_FIELDS_SQL.jobs})`),
);

/** For a role that may change jobs, but not read their tags or contexts. */
const READ_NAMES = statement("read_names", readJobsSql("'{}'"));

export async function tallyJobs(
  call: PreviewCall,
  ids: readonly number[],
  countsFollowUps: boolean,
): Promise<JobTally> {
  const [names, tenants] = [new Map<string, number>(), new Map<string, number>()];
  for (let start = 0; start < ids.length; start += JOBS_PER_READ) {
    const values = { ids: pgIntArray(ids.slice(start, start + JOBS_PER_READ)) };
    const rows = await call.executor
      .run(READ_NAMES_AND_OWNERS(call.tables, values))
      .catch((error: unknown) => {
        if (!isPermissionDenied(error)) throw error;
        return call.executor.run(READ_NAMES(call.tables, values));
      });
    for (const row of rows) {
      const name = String(row["name"]);
      const tenant = resolveJobOwner(call.app, JSON.parse(String(row["evidence"])));
      names.set(name, (names.get(name) ?? 0) + 1);
      if (tenant != null) tenants.set(tenant, (tenants.get(tenant) ?? 0) + 1);
    }
  }
  const followUps = countsFollowUps ? await countFollowUps(call, names) : null;
  return { names: sortCounts(names), tenants: sortCounts(tenants), followUps };
}

const sortCounts = (counts: ReadonlyMap<string, number>): Counts =>
  [...counts].sort((a, b) => b[1] - a[1] || (a[0] < b[0] ? -1 : 1));

async function countFollowUps(
  { executor, tables, app: { jobs } }: PreviewCall,
  names: ReadonlyMap<string, number>,
): Promise<number | "unknown"> {
  const foreign = [...names.keys()].filter((name) => !jobs[currentJobName(jobs, name)]);
  const registered = await findNamesWithCancelHook(executor, tables, foreign);
  if (registered === undefined) return "unknown";
  return [...names]
    .filter(
      ([name]) => jobs[currentJobName(jobs, name)]?.whenCancelled ?? registered.includes(name),
    )
    .reduce((sum, [, count]) => sum + count, 0);
}

/** Grouping costs up to 13 µs a job, and a few examples are enough to recognize a selection. */
const MAX_GROUPED_JOBS = 1_000;

const isPausingSql = (marker: string, target: string, column: string): string => `
  ${marker} is not null and (${target} in (
    select (select ${column} from {jobs} where id = requested.id limit 1) from unnest((select $ids::text::bigint[])) as requested(id)
  )) is true`;

const READ_CIRCUMSTANCES = statement(
  "read_circumstances",
  withoutJit(
    `
    with examined as materialized (
      select job.* from unnest(($ids::text::bigint[])[1:${MAX_GROUPED_JOBS}]) as requested(id) cross join lateral (
        select queue, name, case when ${hasStatus("failed")} then last_error when ${isRetrying()} then ${retryErrorSql("job")} end as last_error
        from {jobs} as job where id = requested.id limit 1
      ) as job where last_error <> ''
    ),
    ${errorGroupCtes(`select * from examined cross join lateral ${OUTLINED_SQL}`, "(case when $is_one_group::boolean then 0::bigint end)", LATEST_OUTLINES_SQL)},
    error as (select min(left(last_error, 300)) as text, count(*) as jobs from grouped group by error_hash)
    select json_build_object(
      'errors', (select coalesce(json_agg(error order by jobs desc, text), '[]') from error),
      -- The subqueries run only if something is paused. IS TRUE keeps IN a hash lookup.
      'paused', array(
        select json_build_object('kind', case when paused_job is null then 'queue' else 'job name' end, 'name', coalesce(paused_job, queue))
        from {controls} where $finds_pauses::boolean and (${isPausingSql("paused_at", "queue", "queue")} or ${isPausingSql("paused_job", "paused_job", "name")})
        order by paused_job, queue
      )
    )::text as found`,
    "found",
  ),
);

interface Circumstances {
  /** An example of each group of the failed and retrying jobs' errors, largest group first. */
  readonly errors: readonly { readonly text: string; readonly jobs: number }[];
  /** Whether only some of the jobs were grouped. */
  readonly isSample: boolean;
  /** The paused queues and job names that have one of the jobs. */
  readonly paused: readonly { readonly kind: "queue" | "job name"; readonly name: string }[];
}

/** Finds nothing for a role that may change jobs, but not read their errors or the pauses. */
export async function readCircumstances(
  { executor, tables }: Omit<PreviewCall, "app">,
  ids: readonly number[],
  options: Readonly<Record<"finds_pauses" | "is_one_group", boolean>>,
): Promise<Circumstances> {
  const [row] = await executor
    .run(READ_CIRCUMSTANCES(tables, { ids: pgIntArray(ids), ...options }))
    .catch((error: unknown) => {
      if (!isPermissionDenied(error)) throw error;
      return [];
    });
  const found = readJson<Circumstances>(row?.["found"]) ?? { errors: [], paused: [] };
  return { ...found, isSample: ids.length > MAX_GROUPED_JOBS };
}
