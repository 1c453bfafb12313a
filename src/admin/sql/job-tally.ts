/** Counts some jobs by name and by tenant, and those that have a `whenCancelled` follow-up. */
import { isPermissionDenied } from "../../db/errors/sql-errors.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { OWNER_FIELDS_SQL, type OwnerConfig, resolveJobOwner } from "../../define/job-owner.js";
import { findNamesWithCancelHook } from "../../features/follow-ups/cancelled-sql.js";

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
