import type { Executor, Row } from "../db/executor.js";
import { template } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";
import {
  countChildren,
  MAY_WAIT_FOR_CHILDREN,
  presentProgress,
  readProgress,
} from "../features/progress/sql.js";
import { isBlocked, MAX_DATE_MS, shownDueAt, shownLimitKey, shownWaitsFor } from "./states.js";
import { isOwnStep } from "./steps.js";
import type { JobState, Progress, StoredCause, StoredError, WaitsFor } from "./types.js";

/** A job as it is stored, without its payload, result and errors, which may be large. */
export interface StoredJob {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly status: JobState;
  /** 0 (first) to 9 (last). */
  readonly priority: number;
  /** How many attempts have begun since the job was enqueued or requeued. */
  readonly attempts: number;
  readonly maxAttempts: number;
  /** How often its lease has run out since then. A job that kills its workers shows here. */
  readonly expiredLeases: number;
  readonly idempotencyKey: string | null;
  readonly orderingKey: string | null;
  /** Whether it waits for an earlier job of its ordering key. */
  readonly isBlocked: boolean;
  readonly createdAt: Date;
  /** When it is or was due. If it waits without a time-out, this is the latest time that a `Date` can hold. */
  readonly availableAt: Date;
  /** Why it is queued and not due. Null if it is due, is not queued, or waits for its own `runAt`. */
  readonly waitsFor: WaitsFor | null;
  /** When its latest attempt began. */
  readonly startedAt: Date | null;
  /** When it became done, failed or cancelled. */
  readonly finishedAt: Date | null;
  /**
   * The worker that runs it, as `host:pid:random`. Null unless the job is running. If its worker
   * was lost and the job then ended, the lost worker stays named. So does one that keeps a journal.
   */
  readonly lockedBy: string | null;
  /**
   * Until when that worker may run it without renewing the lease. Null unless the job is running.
   */
  readonly leaseUntil: Date | null;
  /** When an operator asked for its end. */
  readonly cancelRequestedAt: Date | null;
  /** The latest error in one line. */
  readonly lastError: string | null;
  /**
   * What its handler has reported of its latest attempt. While the job waits for children and has reported no numbers,
   * `done` and `of` count these. Null if there is neither.
   */
  readonly progress: Progress | null;
}

/** A job with everything that is stored about it. */
export interface StoredJobDetails extends StoredJob {
  /** The payload as it is stored, not parsed by its schema. */
  readonly payload: unknown;
  /** The result as it is stored. Null unless the job is done and its definition has a result. */
  readonly result: unknown;
  /** Only so many jobs of its queue and limit key run at once. Null if it has none. */
  readonly limitKey: string | null;
  /** The producer's number, by which it runs among the jobs of its ordering key. Null if it has none. */
  readonly sequenceNumber: number | null;
  /** The latest ten errors, the oldest first. Errors from before a requeue are among them. */
  readonly errors: readonly StoredError[];
  /** Whether it has taken steps, or a step of another job has enqueued it. `listSteps` tells more. */
  readonly hasSteps: boolean;
}

const TIMES = ["created_at", "started_at", "finished_at", "lease_until", "cancel_requested_at"];

/** The columns of a {@link StoredJob}, for a select list. */
export const storedJobColumns = `
  ${presentProgress} as progress, ${MAY_WAIT_FOR_CHILDREN} as may_wait_for_children, id, name, queue, status, priority, attempts, max_attempts, expired_leases, idempotency_key, ordering_key, ${isBlocked()} as is_blocked, locked_by, last_error,
  date_part('epoch', ${shownDueAt()}) * 1000 as available_at, ${shownWaitsFor()} as waits_for,
  ${TIMES.map((column) => `date_part('epoch', ${column}) * 1000 as ${column}`).join(", ")}`;

/** SQL for {@link StoredJobDetails.hasSteps} of the table `job`. */
export const HAS_STEPS = `(parent_id is not null
  or (select id from {steps} as step where job_id = job.id and ${isOwnStep("step")} limit 1) is not null)`;

/** The further columns of {@link StoredJobDetails}, of the table `job`. */
const storedJobDetails = `
  ${shownLimitKey()} as limit_key, sequence_number, payload, result, ${HAS_STEPS} as has_steps,
  case when jsonb_typeof(error_history) = 'array' then error_history end as errors`;

/**
 * The row as JSON text. With separate columns, the app's driver might parse values in its own way,
 * and rename columns that have an underscore.
 */
interface JobJson {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly status: JobState;
  readonly priority: number;
  readonly attempts: number;
  readonly max_attempts: number;
  readonly expired_leases: number;
  readonly idempotency_key: string | null;
  readonly ordering_key: string | null;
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

interface DetailsJson extends JobJson {
  readonly payload: unknown;
  readonly result: unknown;
  readonly errors: readonly unknown[] | null;
  readonly has_steps: boolean;
  readonly limit_key: string | null;
  readonly sequence_number: number | null;
}

/** Reads a row whose column `job` is the JSON text of {@link storedJobColumns}. */
export const readStoredJob = (row: Row): StoredJob => jobOf(JSON.parse(String(row["job"])));

/** The same with {@link storedJobDetails}. */
function readStoredJobDetails(row: Row): StoredJobDetails {
  const json: DetailsJson = JSON.parse(String(row["job"]));
  const { payload, result, errors, has_steps: hasSteps, limit_key: limitKey } = json;
  const details = { payload, result, limitKey, errors: (errors ?? []).map(errorOf), hasSteps };
  return { ...jobOf(json), ...details, sequenceNumber: json.sequence_number };
}

/** Puts the count of their children into the progress of jobs. Takes and gives rows for {@link readStoredJob}. */
export function withChildrenCounted(
  tables: TableNames,
): (executor: Executor, rows: readonly Row[]) => Promise<readonly Row[]> {
  return async (executor, rows) => {
    const jobs = rows.map(({ job }): JobJson | null => JSON.parse(String(job)));
    const parents = jobs.flatMap((job) => (job?.may_wait_for_children ? [jobOf(job)] : []));
    const counted = await countChildren(executor, tables, parents);
    return rows.map((row, nth) => {
      const job = jobs[nth];
      const progress = job && counted.get(job.id);
      return progress ? { ...row, job: JSON.stringify({ ...job, progress }) } : row;
    });
  };
}

/** Reads a stored error. It may have been written by hand, in any form. */
function errorOf(json: unknown): StoredError {
  const { attempt, at, startedAt, worker, step, afterStep } = Object(json) as Readonly<
    Record<string, unknown>
  >;
  return {
    attempt: typeof attempt === "number" ? attempt : 0,
    at: textOf(at) ?? "",
    ...(typeof startedAt === "string" && { startedAt }),
    ...(typeof worker === "string" && { worker }),
    ...(typeof step === "string" && { step }),
    ...(typeof afterStep === "string" && { afterStep }),
    ...causeOf(json),
  };
}

/** How many levels of causes are read. Workers write five at most. */
const MAX_DEPTH = 10;

function causeOf(json: unknown, depth = 0): StoredCause {
  const given = typeof json === "object" && json !== null ? json : { message: json };
  const { code, name, message, stack, cause, errors } = given as Readonly<Record<string, unknown>>;
  const hasMore = depth < MAX_DEPTH;
  return {
    code: textOf(code),
    name: textOf(name) ?? "Error",
    message: textOf(message) ?? "",
    stack: textOf(stack),
    ...(cause && hasMore ? { cause: causeOf(cause, depth + 1) } : {}),
    ...(Array.isArray(errors) && hasMore
      ? { errors: errors.map((each) => causeOf(each, depth + 1)) }
      : {}),
  };
}

const textOf = (json: unknown): string | null => {
  if (json === undefined || json === null) return null;
  return typeof json === "string" ? json : JSON.stringify(json);
};

function jobOf(json: JobJson): StoredJob {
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
    isBlocked: json.is_blocked,
    createdAt: instant(json.created_at),
    availableAt: instant(json.available_at),
    waitsFor: json.waits_for,
    startedAt: instantOrNull(json.started_at),
    finishedAt: instantOrNull(json.finished_at),
    lockedBy: json.locked_by,
    leaseUntil: instantOrNull(json.lease_until),
    cancelRequestedAt: instantOrNull(json.cancel_requested_at),
    lastError: json.last_error,
    progress: readProgress(json.progress),
  };
}

/** Reads a time in milliseconds since 1970. An infinite time becomes the latest or the earliest `Date`. */
export const instant = (at: number | string): Date =>
  new Date(Math.max(-MAX_DATE_MS, Math.min(Number(at), MAX_DATE_MS)));

/** Reads a time that may be missing. */
export const instantOrNull = (at: number | string | null): Date | null =>
  at === null ? null : instant(at);

const text = `
  select to_json(row)::text as job
  from (select ${storedJobColumns}, ${storedJobDetails} from {jobs} as job where id = $id::bigint) as row`;

/** Reads a job with everything that is stored about it. Locks nothing. */
export function getJob(
  tables: TableNames,
): (executor: Executor, id: number) => Promise<StoredJobDetails | undefined> {
  const prepared = template("get_job", text, tables);
  const counted = withChildrenCounted(tables);
  return async (executor, id) => {
    const [row] = await counted(executor, await executor.run(prepared.bind({ id })));
    return row === undefined ? undefined : readStoredJobDetails(row);
  };
}
