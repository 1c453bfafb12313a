/** Reads the data that `explainJob` needs to explain why a job is running or waiting. */
import type { Executor, Row } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { PAUSED_QUEUES_SQL, THROTTLED_QUEUES_SQL } from "../../engine/claim/request.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import {
  LIMIT_STATE_SQL,
  type LimitKeyState,
  type LimitState,
  MAX_COUNTED_JOBS_AHEAD,
  readLimitKeyStates,
} from "../../features/limits/state-sql.js";
import {
  type ListStepsOptions,
  listSteps,
  NO_STEPS,
  type StoredSteps,
} from "../../features/steps/admin.js";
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
import { isOutdatedJob } from "./outdated-job.js";
import {
  HAS_STEPS_SQL,
  readStoredJob,
  START_DEADLINE_SQL,
  STORED_JOB_COLUMNS,
} from "./stored-job.js";

/** A snapshot of a job and of everything that determines whether it can run. */
export interface JobDiagnostics {
  readonly job: StoredJob;
  /** The step that threw the job's last error, if any. */
  readonly errorStep: string | null;
  /** The job's `startWithin` deadline, if any. */
  readonly startBy: Date | null;
  /** When these diagnostics were read, by the database clock. */
  readonly now: Date;
  /** When the job's queue was paused. Null if it is not paused. */
  readonly pausedAt: Date | null;
  /** When the throttle on the job's queue ends. Null if the queue is not throttled. */
  readonly throttledUntil: Date | null;
  /**
   * Whether a live worker handles this job's name and queue. If the queue is paused, only the name
   * is compared, because workers remove paused queues from their registration.
   */
  readonly hasLiveWorker: boolean;
  /** Whether such a job has just completed, the only trace of a worker that does not register. */
  readonly hasRunLately?: boolean;
  /** The earlier job with the same ordering key that blocks this job. Null if there is none. */
  readonly head: { readonly id: number; readonly status: JobState } | null;
  /** The failed job that blocks this job's ordering key, if any. It may be this job itself. */
  readonly blockingJobId: number | null;
  /** Usage of the queue's concurrency or rate limit at the last claim. Null if it has no limit. */
  readonly limit: LimitState | null;
  /**
   * How much of the per-key concurrency or rate limit is in use for the job's limit key, and how
   * many jobs with that key are ahead of it. Null if the job has no limit key.
   */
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
  /** The job's pending steps, and its parent job. */
  readonly waits: StoredSteps;
  /** Whether the job is debounced and has ended, and a later job has newer data. */
  readonly isOutdated?: boolean;
}

const LATELY_RUN_SQL = `
        select queue, name, priority from (
          select queue, name, priority, started_at from {jobs}
          where ${isFinished()} and ${hasOutcome("done")} and finished_at > statement_timestamp() - interval '2 minutes'
          order by finished_at desc, id desc limit 200
        ) as latest where started_at is not null`;

const MAY_BE_OVERTAKEN_SQL = `(
        (select priority from {jobs} where queue = job.queue and ${isReady()} order by priority limit 1) < job.priority
        or exists (select from lately_run where queue = job.queue and priority < job.priority)
        or (job.fair_key is null and exists (select from {limits} where queue = job.queue and max_per_key is not null))
      )`;

const JOB_DIAGNOSTICS_SQL = `
  with lately_run as materialized (${LATELY_RUN_SQL})
  select to_json(found)::text as job from (
    select ${STORED_JOB_COLUMNS}, error_history -> -1 ->> 'step' as error_step, ${START_DEADLINE_SQL} as start_by,
      date_part('epoch', statement_timestamp()) * 1000::float8 as now,
      (select date_part('epoch', paused_at) * 1000::float8 from {controls} as control where control.queue = job.queue) as paused_at,
      (select date_part('epoch', max(held_until)) * 1000::float8 from (${THROTTLED_QUEUES_SQL}) as throttle where throttle.queue = job.queue) as throttled_until,
      exists (
        select from {workers} where ${WORKER_IS_ALIVE} and job.name = any(names)
          -- A worker removes paused queues from its row.
          and (job.queue = any(queues) or job.queue in (${PAUSED_QUEUES_SQL}))
      ) as is_served,
      ${isUnfinished("job.")} and (job.queue, job.name) in (select queue, name from lately_run) as has_run_lately,
      (select json_build_object('id', head.id, 'status', head.status)
        from (${firstJobOfKeySql("job.queue", "job.ordering_key", 0, "id, status")}) as head
        where ${isBlocked("job.")}) as head,
      case when ${isFailedAndBlocksKey()} then id
        when ordering_key is not null then (${blockingFailedJobSql("job.queue", "job.ordering_key")}) end as blocking_job_id,
      ${LIMIT_STATE_SQL} as queue_limit,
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
      ) as earlier where $is_detailed::boolean) as ahead,
      $is_detailed::boolean and ${MAY_BE_OVERTAKEN_SQL} as may_be_overtaken,
      $is_detailed::boolean and ${HAS_STEPS_SQL} as has_steps, fair_key is not null as has_fair_key
    from {jobs} as job where id = any($ids::text::bigint[])
  ) as found`;

const READ_DIAGNOSTICS = statement("read_diagnostics", withoutJit(JOB_DIAGNOSTICS_SQL, "job"));

/** The fields that the diagnostics query returns in addition to the job's columns. */
interface JobDiagnosticsRow extends Pick<JobDiagnostics, "head" | "ahead"> {
  readonly id: number;
  readonly error_step: string | null;
  readonly start_by: number | string | null;
  readonly now: number;
  readonly paused_at: number | string | null;
  readonly throttled_until: number | string | null;
  readonly is_served: boolean;
  readonly has_run_lately: boolean;
  readonly blocking_job_id: number | null;
  readonly queue_limit:
    | (Omit<LimitState, "nextStartAt"> & { readonly nextStartAt: number | null })
    | null;
  readonly unreadable: { readonly since: number; readonly workers: number } | null;
  readonly may_be_overtaken: boolean | null;
  readonly has_steps: boolean;
  readonly has_fair_key: boolean;
}

const ONLY_PENDING_STEPS: ListStepsOptions = { onlyOpen: true, maxValueBytes: 0 };

/**
 * Reads jobs and everything that determines whether they can run. Takes no locks.
 *
 * @param isDetailed Whether to read `waits` and `isOutdated`, and count the jobs `ahead`, which is too expensive for
 * a list. Without it, any number of jobs takes at most two statements.
 */
export async function readJobDiagnostics(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
  isDetailed: boolean,
): Promise<readonly JobDiagnostics[]> {
  const values = { ids: pgIntArray(ids), is_detailed: isDetailed };
  const rows = await executor.run(READ_DIAGNOSTICS(tables, values));
  const parsed = rows.map((row): [Row, JobDiagnosticsRow] => [row, JSON.parse(String(row["job"]))]);
  const keyedIds = parsed.flatMap(([, json]) => (json.has_fair_key ? json.id : []));
  const keys = await readLimitKeyStates(executor, tables, keyedIds, isDetailed);
  const found: JobDiagnostics[] = [];
  for (const [row, json] of parsed) {
    const diagnostics = parseDiagnostics(row, json);
    found.push({
      ...diagnostics,
      isOutdated: isDetailed && (await isOutdatedJob(executor, tables, diagnostics.job)),
      key: keys.find(({ id }) => id === json.id) ?? null,
      waits: json.has_steps
        ? await listSteps(executor, tables, json.id, ONLY_PENDING_STEPS)
        : NO_STEPS,
    });
  }
  return found;
}

function parseDiagnostics(
  row: Row,
  json: JobDiagnosticsRow,
): Omit<JobDiagnostics, "key" | "waits"> {
  const { queue_limit: limit, unreadable } = json;
  return {
    job: readStoredJob(row),
    errorStep: json.error_step,
    startBy: epochMsToDateOrNull(json.start_by),
    now: epochMsToDate(json.now),
    pausedAt: epochMsToDateOrNull(json.paused_at),
    throttledUntil: epochMsToDateOrNull(json.throttled_until),
    hasLiveWorker: json.is_served,
    hasRunLately: json.has_run_lately,
    head: json.head,
    blockingJobId: json.blocking_job_id,
    limit: limit && { ...limit, nextStartAt: epochMsToDateOrNull(limit.nextStartAt) },
    unreadable: unreadable && { ...unreadable, since: epochMsToDate(unreadable.since) },
    ahead: json.ahead,
    mayBeOvertaken: json.may_be_overtaken === true,
  };
}
