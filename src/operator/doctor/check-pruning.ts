/** The `doctor` check for jobs that should have been pruned long ago. */

import { statement } from "../../db/statements/statement.js";
import { OLDEST_JOBS_CTE } from "../../engine/prune/jobs-pass.js";
import { jobKindSql, RETENTION_ROW } from "../../engine/prune/stored-retention.js";
import { formatList } from "../../feature-admin/format.js";
import { isFailedAndBlocksKey, isFinished, needsWhenCancelledJob } from "../../row/states.js";
import { type DoctorContext, type Finding } from "./finding.js";

const MAX_SAMPLED_KINDS = 300;
const MAX_SAMPLED_JOBS_PER_KIND = 200;
const MIN_JOBS_TO_REPORT = 100;
/** Workers that delete jobs on completion keep other done jobs for a week. */
const LEFTOVER_PERIOD_MS = 7 * 86_400_000;

const FIND_UNPRUNED_JOBS = statement(
  "find_unpruned_jobs",
  `
  with recursive ${OLDEST_JOBS_CTE},
  period as materialized (
    select kind, retention -> 'jobs' -> kind as own,
      (retention -> 'defaults' -> outcome ->> 'ms')::float8 as default_ms,
      -- Counts from when a worker last ran, since nothing is pruned between two drains.
      (select max((value ->> 'seenAtMs')::float8) from jsonb_each(retention -> 'defaults')) as seen_ms
    from (select kind, split_part(kind, ' ', 1) as outcome from oldest limit ${MAX_SAMPLED_KINDS}) as kinds, ${RETENTION_ROW}
  )
  select name, count(*)::int as count from period cross join lateral (
    select name, finished_at, ${jobKindSql()} as job_kind,
      -- A child's parent may have ended only a moment ago.
      parent_id is not null or (${isFailedAndBlocksKey()}) or (${needsWhenCancelledJob()}) as may_be_needed
    -- With a narrower condition, the planner expects few rows and sorts all jobs of the kind.
    from {jobs} where ${jobKindSql()} >= kind and ${isFinished()}
    order by ${jobKindSql()}, finished_at limit ${MAX_SAMPLED_JOBS_PER_KIND}
  ) as sampled
  where job_kind = kind and may_be_needed is not true
    and finished_at < 'epoch'::timestamptz - interval '1 day' + (seen_ms - greatest(
      (own ->> 'ms')::float8,
      case when own is null or own -> 'isMinimum' is not null then coalesce(nullif(default_ms, 0::float8), ${LEFTOVER_PERIOD_MS}::float8) end
    )) * interval '1 millisecond'
  group by name order by count(*) desc, name`,
);

export async function checkPruning(queue: DoctorContext): Promise<readonly Finding[]> {
  const rows = await queue.executor.run(FIND_UNPRUNED_JOBS(queue.tables));
  const count = rows.reduce((sum, row) => sum + Number(row["count"]), 0);
  if (count < MIN_JOBS_TO_REPORT) return [];
  const names = formatList(rows.map(({ name }) => `"${String(name)}"`));
  const fact = `At least ${count} finished jobs are more than a day past their retention: ${names}.`;
  const remedy =
    'Workers may still be catching up. If this persists, look for errors of "prune" in their logs, and for a foreign key or trigger that blocks or slows deleting jobs. If you only run drains, give them more time.';
  return [{ level: "hint", check: "pruning", fact, remedy }];
}
