/** Reads the data that `explainJob` needs to explain why a job is running or waiting. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import {
  type LimitKeyState,
  type LimitUsage,
  type LimitUsageJson,
  MAX_COUNTED_JOBS_AHEAD,
  parseLimitUsage,
  QUEUE_USAGE_SQL,
  readLimitKeyStates,
} from "../../features/limits/state-sql.js";
import {
  IS_PAYLOAD_INVALID_SQL,
  PAYLOAD_INVALID_SINCE_SQL,
  triedWorkerCountSql,
} from "../../features/unreadable/sql.js";
import { blockingFailedJobSql, firstJobOfKeySql } from "../../row/heads.js";
import { epochMsToDate, epochMsToDateOrNull, type StoredJob } from "../../row/read.js";
import {
  displayDueAtSql,
  hasNoLease,
  hasOutcome,
  isBlocked,
  isFailedAndBlocksKey,
  isFinished,
  isReady,
  isUnfinished,
} from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import type { StoredWorker } from "../controls/sql.js";
import {
  DEADLINE_COLUMNS,
  HAS_STEPS_SQL,
  readStoredJob,
  STORED_JOB_COLUMNS,
} from "../jobs/stored-job-sql.js";
import { HEARTBEAT_SLACK_MS } from "./recent-runs-sql.js";

/** A snapshot of a job and of everything that determines whether it can run. */
export interface JobDiagnostics {
  readonly job: StoredJob;
  /** The step that threw the job's last error, if any. */
  readonly errorStep: string | null;
  /** The job's `startWithin` and `finishWithin` deadlines, if any. */
  readonly startBy: Date | null;
  readonly finishBy: Date | null;
  /** When these diagnostics were read, by the database clock. */
  readonly now: Date;
  /** When the job's queue was paused. Null if it is not paused. */
  readonly pausedAt: Date | null;
  /** The same for the job's name. */
  readonly namePausedAt: Date | null;
  /** The live workers that have a handler for the job's name. */
  readonly workers: readonly Pick<StoredWorker, "queues" | "names">[];
  /** Whether such a job has just completed, the only trace of a worker that does not register. */
  readonly hasRunLately?: boolean;
  /** The earlier job with the same ordering key that blocks this job. Null if there is none. */
  readonly head: { readonly id: number; readonly status: JobState } | null;
  /** The failed job that blocks this job's ordering key, if any. It may be this job itself. */
  readonly blockingJobId: number | null;
  /** The throttle and limits of the job's queue. Null if the job has finished. */
  readonly limit: LimitUsage | null;
  /** Those of its limit key, and its place among the key's jobs. Null also if it has no key. */
  readonly key: LimitKeyState | null;
  /** How many workers failed to parse the payload, and since when. Null if none did. */
  readonly unreadable: { readonly since: Date; readonly workers: number } | null;
  /**
   * The number of due jobs ahead of this job in its queue, up to {@link MAX_COUNTED_JOBS_AHEAD}.
   * Jobs under a per-key limit are not counted.
   */
  readonly ahead: number;
  /**
   * Whether jobs that are not counted as ahead are likely to start first: the queue has a more
   * urgent priority in use, or the job has no limit key and takes turns with those that have one.
   */
  readonly mayBeOvertaken?: boolean;
  /** Whether the job has stored steps, or was enqueued by one. */
  readonly hasSteps?: boolean;
}

const LATELY_RUN_SQL = `
        select queue, name, priority, finished_at from (
          select queue, name, priority, started_at, finished_at from {jobs}
          where ${isFinished()} and ${hasOutcome("done")} and finished_at > statement_timestamp() - interval '2 minutes'
          order by finished_at desc, id desc limit 200
        ) as latest where started_at is not null`;

/** The last runs of a worker that was killed are no sign of one that does not register. */
const UNEXPLAINED_RUNS_SQL = `
        select queue, name from lately_run where not exists (
          select from {workers} where not (${WORKER_IS_ALIVE}) and lately_run.name = any(names)
            and lately_run.finished_at < seen_at + interval '${HEARTBEAT_SLACK_MS} milliseconds'
        )`;

const MAY_BE_OVERTAKEN_SQL = `(
        (select priority from {jobs} where queue = job.queue and ${isReady()} order by priority limit 1) < job.priority
        or exists (select from lately_run where queue = job.queue and priority < job.priority)
        or (job.fair_key is null and exists (select from {limits} where queue = job.queue and max_per_key is not null))
      )`;

const JOB_DIAGNOSTICS_SQL = `
  with lately_run as materialized (${LATELY_RUN_SQL}),
  found as materialized (
    select ${STORED_JOB_COLUMNS}, error_history -> -1 ->> 'step' as "errorStep", ${DEADLINE_COLUMNS},
      date_part('epoch', statement_timestamp()) * 1000::float8 as now,
      (select date_part('epoch', paused_at) * 1000::float8 from {controls} as control where control.queue = job.queue) as "pausedAt",
      (select date_part('epoch', job_paused_at) * 1000::float8 from {controls} where paused_job = job.name limit 1) as "namePausedAt",
      (select coalesce(jsonb_agg(distinct jsonb_build_object('queues', queues, 'names', array[job.name])), '[]')
        from {workers} where ${WORKER_IS_ALIVE} and job.name = any(names)) as workers,
      ${isUnfinished("job.")} and (job.queue, job.name) in (${UNEXPLAINED_RUNS_SQL}) as "hasRunLately",
      (select json_build_object('id', head.id, 'status', head.status)
        from (${firstJobOfKeySql("job.queue", "job.ordering_key", 0, "id, status")}) as head
        where ${isBlocked("job.")}) as head,
      case when ${isFailedAndBlocksKey()} then id
        when ordering_key is not null then (${blockingFailedJobSql("job.queue", "job.ordering_key")}) end as "blockingJobId",
      ${isUnfinished()} as "isUnfinished",
      case when ${IS_PAYLOAD_INVALID_SQL} then json_build_object(
        'since', date_part('epoch', ${PAYLOAD_INVALID_SINCE_SQL}) * 1000::float8, 'workers', ${triedWorkerCountSql}
      ) end as unreadable,
      (select count(*) from (
        select from generate_series(0, job.priority) as level(priority) cross join lateral (
          -- Count earlier jobs of the same priority, and all due jobs of more urgent priorities.
          select least(statement_timestamp(), case when level.priority = job.priority then ${displayDueAtSql("job.")} end) as at,
            case when level.priority = job.priority then job.id else 9223372036854775807 end as id
        ) as bound cross join lateral (
          select from {jobs}
          where queue = job.queue and priority = level.priority and ${isReady()}
            and (available_at, id) < (bound.at, bound.id) and ${hasNoLease()} and fair_key is null
          order by available_at, id limit (select ${MAX_COUNTED_JOBS_AHEAD})
        ) as earlier limit ${MAX_COUNTED_JOBS_AHEAD}
      ) as earlier where $is_detailed::boolean and ${isUnfinished("job.")}) as ahead,
      $is_detailed::boolean and ${MAY_BE_OVERTAKEN_SQL} is true as "mayBeOvertaken",
      $is_detailed::boolean and ${HAS_STEPS_SQL} as "hasSteps", fair_key is not null and ${isUnfinished()} as "hasKey"
    from {jobs} as job where id = any($ids::text::bigint[])
  ),
  queue_usage as materialized (
    select queue, ${QUEUE_USAGE_SQL} as usage from (select distinct queue from found where "isUnfinished") as target
  )
  select to_json(row)::text as job
  from (select *, (select usage from queue_usage where queue = found.queue) as "limit" from found) as row`;

const READ_DIAGNOSTICS = statement("read_diagnostics", withoutJit(JOB_DIAGNOSTICS_SQL, "job"));

type Converted =
  | "job"
  | "startBy"
  | "finishBy"
  | "now"
  | "pausedAt"
  | "namePausedAt"
  | "limit"
  | "key"
  | "unreadable";

/** What the statement returns besides the job's columns. Times are milliseconds since 1970. */
interface DiagnosticsJson extends Omit<JobDiagnostics, Converted> {
  readonly startBy: number | string | null;
  readonly finishBy: number | string | null;
  readonly now: number;
  readonly pausedAt: number | string | null;
  readonly namePausedAt: number | string | null;
  readonly limit: LimitUsageJson | null;
  readonly hasKey: boolean;
  readonly unreadable: { readonly since: number; readonly workers: number } | null;
}

/**
 * Reads jobs and everything that determines whether they can run, in at most two statements. Takes
 * no locks.
 *
 * @param isDetailed Whether to read `hasSteps` and count the jobs `ahead`, which is too expensive
 * for a list.
 */
export async function readJobDiagnostics(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
  isDetailed: boolean,
): Promise<readonly JobDiagnostics[]> {
  const values = { ids: pgIntArray(ids), is_detailed: isDetailed };
  const rows = await executor.run(READ_DIAGNOSTICS(tables, values));
  const found = rows.map((row) => ({
    job: readStoredJob(row),
    json: JSON.parse(String(row["job"])) as DiagnosticsJson,
  }));
  const keyedIds = found.flatMap(({ job, json }) => (json.hasKey ? job.id : []));
  const keys = await readLimitKeyStates(executor, tables, keyedIds, isDetailed);
  return found.map(({ job, json }) => ({
    ...json,
    job,
    startBy: epochMsToDateOrNull(json.startBy),
    finishBy: epochMsToDateOrNull(json.finishBy),
    now: epochMsToDate(json.now),
    pausedAt: epochMsToDateOrNull(json.pausedAt),
    namePausedAt: epochMsToDateOrNull(json.namePausedAt),
    limit: json.limit && parseLimitUsage(json.limit),
    key: keys.get(job.id) ?? null,
    unreadable: json.unreadable && {
      ...json.unreadable,
      since: epochMsToDate(json.unreadable.since),
    },
  }));
}
