/** Reads when jobs last ran. This is the only trace of drains and of workers behind a pooler. */
import type { Executor } from "../../db/executor.js";
import { statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { canReadTable } from "../../row/installed.js";
import { isFinished } from "../../row/states.js";

/** The recent runs of one queue and job name. Times are in epoch milliseconds. */
export interface RecentRuns {
  readonly queue: string;
  readonly name: string;
  readonly lastRunMs: number;
  /** The latest due time among the jobs that ran. Null if only their statistics remain. */
  readonly reachedMs: number | null;
  /** How long due jobs repeatedly wait while this queue is idle, as they do between two drains. */
  readonly usualGapMs: number;
}

/** How long after its last heartbeat a dead worker's jobs may still appear to have run. */
export const HEARTBEAT_SLACK_MS = 75_000;

const MAX_ROWS_READ = 1_000;

/** Statistics also cover attempts that were retried, and jobs that were deleted when done. */
const FROM_ACTIVITY_SQL = `
    union all (
      select queue, name, least(begins_at + interval '1 minute', statement_timestamp()), null, null
      from {activity} where minutes = 1 and begins_at > statement_timestamp() - interval '1 day'
      order by begins_at desc limit ${MAX_ROWS_READ}
    )`;

const recentRunsSql = (hasActivity: boolean): string => `
  with finished as (
    select job.*, max(finished_at) over (
      partition by queue order by started_at rows between unbounded preceding and 1 preceding
    ) as idle_since
    from unnest('{done, failed}'::text[]) as wanted(outcome) cross join lateral (
      select queue, name, greatest(available_at, created_at) as due_at, available_at, started_at, finished_at from {jobs}
      where ${isFinished()} and outcome = wanted.outcome and finished_at > statement_timestamp() - interval '1 day'
      order by finished_at desc, id desc limit ${MAX_ROWS_READ}
    ) as job
    where started_at is not null and isfinite(due_at) and isfinite(available_at)
  ),
  run as (
    select queue, name, finished_at as ran_at, available_at,
      -- Nothing is known of the time before the first job, which may have waited in a backlog.
      started_at - greatest(due_at, coalesce(idle_since, started_at - interval '5 minutes')) as gap
    from finished ${hasActivity ? FROM_ACTIVITY_SQL : ""}
  ),
  usual as (
    -- One gap may be an outage, so the second longest counts. A recent gap has had no time to
    -- repeat: it counts up to five minutes, or in full if the row limit may hide the one before.
    select queue, greatest(
      (array_agg(gap order by gap desc))[2],
      max(least(gap, case when (select count(*) from finished) < ${MAX_ROWS_READ} then interval '5 minutes' end))
        filter (where ran_at + 2::float8 * gap > statement_timestamp())
    ) as gap
    from run where gap is not null group by queue
  )
  select to_json(runs)::text as runs from (
    select queue, name,
      -- A job's own time is exact, so a statistic counts only if it is of a later minute.
      date_part('epoch', case when max(ran_at) filter (where gap is not null) >= max(ran_at) - interval '1 minute'
        then max(ran_at) filter (where gap is not null) else max(ran_at) end) * 1000::float8 as "lastRunMs",
      date_part('epoch', max(available_at)) * 1000::float8 as "reachedMs",
      greatest(0, date_part('epoch', (select gap from usual where usual.queue = run.queue)) * 1000::float8) as "usualGapMs"
    from run group by queue, name
  ) as runs`;

const READ_RECENT_RUNS = statementByShape<boolean>(
  (hasActivity) => (hasActivity ? "read_recent_runs" : "read_recent_runs_of_jobs"),
  (hasActivity) => withoutJit(recentRunsSql(hasActivity), "runs"),
  "read_recent_runs",
);

/** Summarizes the latest runs of the last day, from a bounded number of rows. Takes no locks. */
export async function readRecentRuns(
  executor: Executor,
  tables: TableNames,
): Promise<readonly RecentRuns[]> {
  // The grants that `doctor` requires do not include the statistics.
  const hasActivity = await canReadTable(executor, tables, "activity");
  const rows = await executor.run(READ_RECENT_RUNS(tables, hasActivity, {}));
  return rows.map((row): RecentRuns => JSON.parse(String(row["runs"])));
}
