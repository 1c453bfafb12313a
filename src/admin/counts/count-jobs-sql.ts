/** Counts jobs by queue, name and state. */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { PAUSED_NAMES_SQL, PAUSED_QUEUES_SQL } from "../../engine/claim/request.js";
import { IS_PAYLOAD_INVALID_SQL } from "../../features/unreadable/sql.js";
import { epochMsToDateOrNull } from "../../row/read.js";
import {
  displayDueAtSql,
  displayLimitKeySql,
  displayStateSql,
  isBlocked,
  isFinished,
  isReady,
  READY_PAIRS_CTE,
} from "../../row/states.js";

/** Job counts by state for one queue and job name. */
export interface JobCounts {
  readonly queue: string;
  readonly name: string;
  /** The number of queued jobs that are ready to run. */
  readonly due: number;
  /** When the oldest due job became due, or last started if it was interrupted. Null if none is due. */
  readonly oldestDueAt: Date | null;
  /**
   * The number of queued jobs that are not due yet because of `runAt`, `delay` or a retry backoff,
   * or because a step is sleeping or waiting for a message or child jobs.
   */
  readonly scheduled: number;
  /** How many queued jobs, due or not, wait for an earlier job with the same ordering key. */
  readonly blocked: number;
  /** The number of jobs that a worker has leased. */
  readonly running: number;
  /**
   * The number of jobs whose lease has expired and that no other worker has recovered yet. Their
   * status is still `running`.
   */
  readonly lost: number;
  /** When the oldest expired lease ran out. Null if no job has an expired lease. */
  readonly oldestLostAt: Date | null;
  /**
   * The number of failed jobs. At most `failedLimit` are counted across all queues, newest first.
   */
  readonly failed: number;
  /**
   * The number of due jobs whose payload no worker has been able to parse. They are waiting for a
   * worker that runs a different version of the app.
   */
  readonly unreadable: number;
  /** The number of due jobs that are subject to a per-key concurrency or rate limit. */
  readonly limited: number;
  /**
   * True if counting stopped at the `limit` or `failedLimit` of `countJobs`, so the real numbers
   * may be higher. A job name whose only jobs are old failures may then be missing from the result.
   */
  readonly isAtLeast: boolean;
  /** Whether the queue or the job name is paused. */
  readonly isPaused: boolean;
}

/**
 * Counts the first `$limit` jobs of one queue and priority, by name and state. With a constant
 * limit, a planner that expects few rows may read and sort all of them.
 */
const COUNT_PER_PRIORITY_SQL = `
      select name, state, count(*) as jobs, sum(count(*)) over ()::bigint >= $limit::int as is_capped, min(since) as oldest_at,
        count(*) filter (where is_unreadable) as unreadable, count(*) filter (where is_limited) as limited, bool_or(has_run) as has_run
      from (
        select name, ${displayStateSql()} as state, coalesce(lease_until, greatest(${displayDueAtSql()}, started_at)) as since,
          ${displayLimitKeySql()} is not null as is_limited, lease_version > 0 or last_error is not null as has_run,
          -- AND does not short-circuit on null, so test explicitly to skip jobs without an error.
          last_error is not null and ${IS_PAYLOAD_INVALID_SQL} as is_unreadable
        from {jobs}
        where queue = pair.queue and priority = pair.priority and ${isReady()}
        order by available_at, id limit (select $limit::int)
      ) as first
      group by name, state`;

const isWantedSql = (source: string): string =>
  `$queues::text is null or ${source}.queue = any((select $queues::text::text[])::text[])`;

/** Sums a column of the partial counts for one job state. */
const sumByStateSql = (state: string, column = "jobs"): string =>
  `coalesce(sum(${column}) filter (where state = '${state}'), 0)`;

/**
 * Counts jobs using bounded index scans. A plain GROUP BY would read the whole table.
 *
 * 1. Enumerate the (queue, priority) pairs, and the queues with blocked jobs, by loose index scans.
 * 2. Count each pair, each queue's blocked jobs, and the latest failed jobs. Aggregating them
 *    separately avoids sorting all rows.
 * 3. Sum the partial counts by queue and job name.
 */
const COUNT_JOBS_SQL = `
  with recursive ${READY_PAIRS_CTE},
  blocked_queue as (
    (select queue from {jobs} where ${isBlocked()} order by queue, ordering_key, id limit 1)
    union all
    select next.queue
    from blocked_queue cross join lateral (
      select queue from {jobs}
      where ${isBlocked()} and queue > blocked_queue.queue
      order by queue, ordering_key, id limit 1
    ) as next
  ),
  counted as (
    select pair.queue, job.*
    from pair cross join lateral (${COUNT_PER_PRIORITY_SQL}) as job
    where ${isWantedSql("pair")}
    union all
    select blocked_queue.queue, job.name, 'blocked', job.jobs, job.is_capped, null, 0, 0, false
    from blocked_queue cross join lateral (
      select name, count(*) as jobs, sum(count(*)) over ()::bigint >= $blocked_limit::int as is_capped
      from (
        select name from {jobs}
        where queue = blocked_queue.queue and ${isBlocked()}
        order by ordering_key, id limit (select $blocked_limit::int)
      ) as first group by name
    ) as job where ${isWantedSql("blocked_queue")}
    union all
    select queue, name, 'failed', count(*), false, null, 0, 0, false from (
      select queue, name from {jobs}
      -- With constants instead of the two subqueries, the planner may read and sort the whole table.
      where ${isFinished()} and outcome = (select 'failed'::text) order by finished_at desc, id desc limit (select $failed_limit::int)
    ) as latest group by queue, name
  )
  select to_json(counts)::text as counts
  from (
    select queue, name,
      ${sumByStateSql("due")} as due,
      date_part('epoch', min(oldest_at) filter (where state = 'due')) * 1000::float8 as "oldestDueAt",
      ${sumByStateSql("scheduled")} as scheduled,
      ${sumByStateSql("blocked")} as blocked,
      ${sumByStateSql("running")} as running,
      ${sumByStateSql("lost")} as lost,
      date_part('epoch', min(oldest_at) filter (where state = 'lost')) * 1000::float8 as "oldestLostAt",
      ${sumByStateSql("failed")} as failed,
      ${sumByStateSql("due", "unreadable")} as unreadable,
      ${sumByStateSql("due", "limited")} as limited,
      bool_or(has_run and state in ('due', 'scheduled')) as "mayRetry",
      bool_or(bool_or(is_capped)) over (partition by queue)
        or sum(${sumByStateSql("failed")}) over () >= $failed_limit::int::numeric as "isAtLeast",
      queue in (${PAUSED_QUEUES_SQL}) or name in (${PAUSED_NAMES_SQL}) as "isPaused"
    from counted group by queue, name
    order by queue, name
  ) as counts`;

const COUNT_JOBS = statement("count_jobs", withoutJit(COUNT_JOBS_SQL, "counts"));

interface CountLimits {
  /** Maximum unfinished jobs counted per queue and priority. */
  readonly limit: number;
  /** Maximum failed jobs counted across all queues, latest first. */
  readonly failedLimit: number;
  /** Maximum jobs counted per queue among those that an ordering key blocks. @default limit */
  readonly blockedLimit?: number;
  /** The queues whose unfinished jobs are counted. @default all */
  readonly queues?: readonly string[] | undefined;
}

interface CountedJobs {
  readonly counts: readonly JobCounts[];
  /** The queues in which a waiting job has run before, so that it may be retrying. */
  readonly retryQueues: ReadonlySet<string>;
}

/** Counts jobs up to the given row limits. Takes no locks. */
export async function countJobs(
  executor: Executor,
  tables: TableNames,
  { limit, failedLimit, blockedLimit = limit, queues }: CountLimits,
): Promise<CountedJobs> {
  const limits = { limit, failed_limit: failedLimit, blocked_limit: blockedLimit };
  const values = { ...limits, queues: queues === undefined ? null : pgTextArray(queues) };
  const rows = await executor.run(COUNT_JOBS(tables, values));
  const retryQueues = new Set<string>();
  const counts = rows.map((row): JobCounts => {
    const { mayRetry, ...count } = JSON.parse(String(row["counts"]));
    if (mayRetry) retryQueues.add(count.queue);
    const oldestDueAt = epochMsToDateOrNull(count.oldestDueAt);
    return { ...count, oldestDueAt, oldestLostAt: epochMsToDateOrNull(count.oldestLostAt) };
  });
  return { counts, retryQueues };
}
