/** Selects and parses job rows for the admin API, including progress and child job counts. */
import { stringifyAnyDepth } from "../../base/stringify-any-depth.js";
import type { Executor, Row } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import {
  CURRENT_PROGRESS_SQL,
  countChildren,
  MAY_WAIT_FOR_CHILDREN,
  RUNNING_STEPS_SQL,
  readProgress,
} from "../../features/progress/sql.js";
import {
  epochMsToDate,
  epochMsToDateOrNull,
  readStoredError,
  type StoredJob,
  type StoredJobDetails,
} from "../../row/read.js";
import {
  DISPLAY_IDEMPOTENCY_KEY_SQL,
  displayDueAtSql,
  displayLimitKeySql,
  displayWaitsForSql,
  isBlocked,
  validDeadlineSql,
} from "../../row/states.js";
import { belongsToCurrentJob } from "../../row/steps.js";
import type { WaitsFor } from "../../row/types.js";

const TIMESTAMP_COLUMNS = [
  "created_at",
  "started_at",
  "finished_at",
  "lease_until",
  "cancel_requested_at",
];

/** The columns of a {@link StoredJob}, for a select list. */
export const STORED_JOB_COLUMNS = `
  ${CURRENT_PROGRESS_SQL} as progress, ${MAY_WAIT_FOR_CHILDREN} as may_wait_for_children, id, name, queue, status, priority, attempts, max_attempts, expired_leases, ${DISPLAY_IDEMPOTENCY_KEY_SQL} as idempotency_key, ordering_key, tags, ${isBlocked()} as is_blocked, locked_by, last_error,
  date_part('epoch', ${displayDueAtSql()}) * 1000::float8 as available_at, ${displayWaitsForSql()} as waits_for,
  ${TIMESTAMP_COLUMNS.map((column) => `date_part('epoch', ${column}) * 1000::float8 as ${column}`).join(", ")}`;

/** SQL that tests whether the row aliased `job` has stored steps or was enqueued by a step. */
export const HAS_STEPS_SQL = `(parent_id is not null
  or (select id from {steps} as step where job_id = job.id and ${belongsToCurrentJob("step")} limit 1) is not null)`;

/** The times by which a job must start and finish, in milliseconds since 1970. */
export const DEADLINE_COLUMNS = `date_part('epoch', ${validDeadlineSql("start_by")}) * 1000::float8 as "startBy",
  date_part('epoch', ${validDeadlineSql("finish_by")}) * 1000::float8 as "finishBy"`;

/** The additional columns of {@link StoredJobDetails}. Expects the table alias `job`. */
const JOB_DETAIL_COLUMNS = `
  ${displayLimitKeySql()} as limit_key, sequence_number, payload, result, ${HAS_STEPS_SQL} as has_steps,
  ${DEADLINE_COLUMNS}, context, ${RUNNING_STEPS_SQL} as running_steps,
  date_part('epoch', payload_edited_at) * 1000::float8 as payload_edited_at,
  case when jsonb_typeof(error_history) = 'array' then error_history end as errors`;

/**
 * A job row, transferred as one JSON string. With separate columns, the app's driver might apply
 * custom type parsers or rename snake_case columns.
 */
interface JobJson
  extends Pick<StoredJob, "id" | "name" | "queue" | "status" | "priority" | "attempts"> {
  readonly max_attempts: number;
  readonly expired_leases: number;
  readonly idempotency_key: string | null;
  readonly ordering_key: string | null;
  readonly tags: StoredJob["tags"] | null;
  readonly is_blocked: boolean;
  readonly waits_for: WaitsFor | null;
  readonly locked_by: string | null;
  readonly last_error: string | null;
  /**
   * Times are milliseconds since 1970. An infinite time is a string, since JSON has no number for
   * it.
   */
  readonly created_at: number | string;
  readonly available_at: number | string;
  readonly started_at: number | string | null;
  readonly finished_at: number | string | null;
  readonly lease_until: number | string | null;
  readonly cancel_requested_at: number | string | null;
  readonly progress: unknown;
  readonly may_wait_for_children: boolean;
}

interface JobDetailsJson extends JobJson {
  readonly payload: unknown;
  readonly context: unknown;
  readonly result: unknown;
  readonly errors: readonly unknown[] | null;
  readonly has_steps: boolean;
  readonly running_steps: readonly { readonly name: string; readonly startedMs: number }[] | null;
  readonly limit_key: string | null;
  readonly sequence_number: number | null;
  readonly payload_edited_at: number | string | null;
  readonly startBy: number | string | null;
  readonly finishBy: number | string | null;
}

/** Parses a row whose `job` column contains {@link STORED_JOB_COLUMNS} as JSON. */
export const readStoredJob = (row: Row): StoredJob => toStoredJob(JSON.parse(String(row["job"])));

/** Parses a row whose `job` column also contains {@link JOB_DETAIL_COLUMNS}. */
function readStoredJobDetails(row: Row): StoredJobDetails {
  const json: JobDetailsJson = JSON.parse(String(row["job"]));
  const { payload, result, errors, has_steps: hasSteps, limit_key: limitKey } = json;
  const details = {
    payload,
    context: json.context,
    result,
    limitKey,
    errors: (errors ?? []).map(readStoredError),
    hasSteps,
    startBy: epochMsToDateOrNull(json.startBy),
    ...(json.finishBy !== null && { finishBy: epochMsToDate(json.finishBy) }),
    ...(json.payload_edited_at !== null && {
      payloadEditedAt: epochMsToDate(json.payload_edited_at),
    }),
    ...(json.running_steps && {
      runningSteps: json.running_steps.map(({ name, startedMs }) => ({
        name,
        startedAt: epochMsToDate(startedMs),
      })),
    }),
  };
  return { ...toStoredJob(json), ...details, sequenceNumber: json.sequence_number };
}

function toStoredJob(json: JobJson): StoredJob {
  return {
    id: json.id,
    name: json.name,
    queue: json.queue,
    status: json.status,
    priority: json.priority,
    attempts: json.attempts,
    maxAttempts: json.max_attempts,
    expiredLeases: json.expired_leases,
    idempotencyKey: json.idempotency_key,
    orderingKey: json.ordering_key,
    tags: json.tags ?? {},
    isBlocked: json.is_blocked,
    createdAt: epochMsToDate(json.created_at),
    availableAt: epochMsToDate(json.available_at),
    waitsFor: json.waits_for,
    startedAt: epochMsToDateOrNull(json.started_at),
    finishedAt: epochMsToDateOrNull(json.finished_at),
    lockedBy: json.locked_by,
    leaseUntil: epochMsToDateOrNull(json.lease_until),
    cancelRequestedAt: epochMsToDateOrNull(json.cancel_requested_at),
    lastError: json.last_error,
    progress: readProgress(json.progress),
  };
}

/**
 * For each job that is waiting for child jobs, sets `progress` from the number of finished
 * children. Takes and returns the raw rows that {@link readStoredJob} parses.
 */
export async function addChildProgress(
  executor: Executor,
  tables: TableNames,
  rows: readonly Row[],
): Promise<readonly Row[]> {
  const jobs = rows.map(({ job }): JobJson | null => JSON.parse(String(job)));
  const parents = jobs.flatMap((job) => (job?.may_wait_for_children ? [toStoredJob(job)] : []));
  const progressByJobId = await countChildren(executor, tables, parents);
  return rows.map((row, index) => {
    const job = jobs[index];
    const progress = job && progressByJobId.get(job.id);
    return progress ? { ...row, job: stringifyAnyDepth({ ...job, progress }) } : row;
  });
}

const GET_JOB = statement(
  "get_job",
  `
  select to_json(row)::text as job
  from (select ${STORED_JOB_COLUMNS}, ${JOB_DETAIL_COLUMNS} from {jobs} as job where id = $id::bigint) as row`,
);

/** Reads a job with all its stored details. Takes no locks. */
export async function getJob(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<StoredJobDetails | undefined> {
  const rows = await executor.run(GET_JOB(tables, { id }));
  const [row] = await addChildProgress(executor, tables, rows);
  return row === undefined ? undefined : readStoredJobDetails(row);
}
