/** The `doctor` check for high job failure rates. */

import { formatAction } from "../../admin/alarms/terminal-text.js";
import { statement } from "../../db/statements/statement.js";
import { OUTLINED_SQL } from "../../row/error-fingerprint.js";
import { errorGroupCtes } from "../../row/error-patterns.js";
import { hasOutcome, isFinished } from "../../row/states.js";
import type { DoctorContext, Finding } from "./finding.js";

/** A job name is reported only if at least this many of its jobs failed in the last day. */
const MIN_FAILURES_TO_REPORT = 5;

export type FailureFinding = Finding & Pick<FailureStats, "queue" | "name">;

/** Reports job names for which at least half of the recent jobs failed. */
export async function checkFailures(queue: DoctorContext): Promise<readonly FailureFinding[]> {
  const { executor, tables } = queue;
  const rows = await executor.run(
    READ_FAILURE_STATS(tables, { min_failed: MIN_FAILURES_TO_REPORT }),
  );
  return rows
    .map((row): FailureStats => JSON.parse(String(row["stats"])))
    .filter(({ failed, done }) => failed >= MIN_FAILURES_TO_REPORT && failed >= done)
    .map(toFailureFinding);
}

function toFailureFinding(stats: FailureStats): FailureFinding {
  const { queue, name, failed, done, deleted, error, occurrences } = stats;
  const options = { status: "failed", name, queue };
  const errorLabel = occurrences > 1 ? `Most common error (${occurrences} times)` : "Latest error";
  const errorDetail = error === null ? "" : ` ${errorLabel}: ${error}`;
  // Treat the failure rate as unknown if at least half of the jobs were deleted. An app that
  // deletes completed jobs immediately would otherwise seem to have only failures.
  const isShareKnown = deleted < failed + done;
  const share = isShareKnown
    ? `${failed} of the latest ${failed + done} jobs`
    : `${failed} jobs in the last day (total unknown, because done jobs are not kept)`;
  return {
    level: isShareKnown ? "warning" : "hint",
    check: "failures",
    queue,
    name,
    fact: `Failed: ${share} named "${name}" in queue "${queue}".${errorDetail}`,
    remedy: `To list the jobs: ${formatAction({ command: "jobs", options })}; after fixing the cause: ${formatAction({ command: "requeue", options })}`,
  };
}

/** Recent outcomes for one queue and job name that had failures in the last day. */
interface FailureStats {
  readonly queue: string;
  readonly name: string;
  readonly failed: number;
  /** The number of jobs that completed during the same period as the failures. */
  readonly done: number;
  /**
   * Estimated number of deleted jobs of any name, from the gaps in the ids between the first and
   * last failed job. If it is high, `done` may undercount the completed jobs.
   */
  readonly deleted: number;
  /** The latest message of the most common error. Messages that differ only in ids are grouped. */
  readonly error: string | null;
  /** The number of jobs that failed with the most common error. */
  readonly occurrences: number;
}

const MAX_SCANNED_FAILURES = 100_000;
/** Only the latest failures of each queue and job name count toward its failure rate. */
const MAX_FAILURES_PER_NAME = 100;
/** Maximum rows scanned per job name to count the completed and deleted jobs. */
const MAX_SCANNED_JOBS = 20_000;
/** Only the job names with the most failures are reported. */
const MAX_REPORTED_JOB_NAMES = 10;

const READ_FAILURE_STATS = statement(
  "read_failure_stats",
  `
  with latest as materialized (
    select *
    from (
      select queue, name, id, finished_at, last_error,
        row_number() over (partition by queue, name order by finished_at desc, id desc) as nth
      from (
        select queue, name, id, finished_at, last_error from {jobs}
        where ${isFinished()} and ${hasOutcome("failed")} and finished_at > statement_timestamp() - interval '1 day'
        order by finished_at desc, id desc limit ${MAX_SCANNED_FAILURES}
      ) as day
    ) as numbered where nth <= ${MAX_FAILURES_PER_NAME}
  ),
  ${errorGroupCtes(`select * from latest cross join lateral ${OUTLINED_SQL}`)},
  failing as materialized (
    select queue, name, min(finished_at) as since, min(id) as from_id, max(id) as to_id
    from latest group by queue, name having count(*) >= $min_failed::int
    order by count(*) desc, max(finished_at) desc limit ${MAX_REPORTED_JOB_NAMES}
  )
  select to_json(stats)::text as stats from (
    select queue, name, done.count as done,
      -- Count only failures in the period for which done jobs were counted.
      (select count(*) from latest where (latest.queue, latest.name) = (failing.queue, failing.name)
        and finished_at <= coalesce(done.until, 'infinity')) as failed,
      least(to_id - from_id + 1, ${MAX_SCANNED_JOBS}) - (
        select count(*) from (select from {jobs} where id between from_id and to_id order by id limit ${MAX_SCANNED_JOBS}) as existing
      ) as deleted,
      error.text as error, error.count as occurrences
    from failing cross join lateral (
      select count(*) filter (where (finished.queue, finished.name) = (failing.queue, failing.name)) as count,
        case when count(*) >= ${MAX_SCANNED_JOBS} then max(finished_at) end as until
      from (
        select queue, name, finished_at from {jobs}
        where ${isFinished()} and ${hasOutcome("done")} and finished_at >= failing.since
        order by finished_at, id limit ${MAX_SCANNED_JOBS}
      ) as finished
    ) as done
    cross join lateral (
      select (array_agg(last_error order by nth))[1] as text, count(*) as count
      from grouped where (grouped.queue, grouped.name) = (failing.queue, failing.name)
      group by error_hash order by count(*) desc, min(nth) limit 1
    ) as error
  ) as stats`,
);
