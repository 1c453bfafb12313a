/**
 * Enqueues a schedule's job on an operator's request.
 *
 * Invariant: the schedule's due times do not change, and the job never takes the idempotency key of
 * the next occurrence. The row is locked, so `overlap: "skip"` also holds against a scheduler,
 * and only one of two identical requests enqueues.
 */

import { isLockTimeout } from "../../db/errors/sql-errors.js";
import { drizzleExecutor, type PgDatabase, type PgTransaction } from "../../db/executor.js";
import { pgTextArray, readJson, statement, type Values } from "../../db/statements/statement.js";
import { limitLockWaits, transactWithLimit } from "../../db/transactions/transaction-settings.js";
import { allJobNames, currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { callDefinition } from "../../enqueue/definition-errors.js";
import { prepareJob } from "../../enqueue/prepare-job.js";
import { CONFLICTING_JOB_ID } from "../../errors.js";
import { isUnfinished } from "../../row/states.js";
import type { SchedulerQueue } from "./create-scheduler.js";
import { checkStoredRules, type OccurrenceOptions, type ValidSchedule } from "./define.js";
import {
  buildOccurrenceJob,
  buildScheduledJob,
  type JobTemplate,
  type OccurrenceJob,
} from "./occurrence-job.js";
import { parseOccurrences } from "./occurrences.js";
import { clampTimestampSql, fromEpochMsSql, toEpochMsSql, WAIT_FOR_MIGRATION } from "./sql.js";

/**
 * What running a schedule did:
 *
 * - `enqueued`: the job `jobId` was added.
 * - `debounced`: the waiting job `jobId` was updated.
 * - `duplicate`: the idempotency key belongs to the job `jobId`.
 * - `overlap`: the schedule has `overlap: "skip"`, and its job `jobId` has not finished.
 * - `reserved`: the next occurrence needs the idempotency key.
 * - `repeated`: the schedule has been run manually since `requestedAt`.
 * - `busy`: another transaction has locked the schedule or the key.
 * - `missing`: the schedule has no row.
 */
export type RunScheduleResult =
  | { readonly outcome: "enqueued" | "debounced" | "duplicate" | "overlap"; readonly jobId: number }
  | { readonly outcome: "reserved" | "repeated" | "busy" | "missing" };

/** A code-defined schedule, or the job name and stored key of a user schedule. */
export type ScheduleToRun = ValidSchedule | { readonly name: string; readonly key: string };

const REQUESTED_AT_SQL = fromEpochMsSql("$requestedMs");

const lockSql = (table: string, condition: string, fields = ""): string => `
  select json_build_object(
    'lastJobId', last_job_id, 'lastDueMs', ${toEpochMsSql(clampTimestampSql("last_due_at"))}::bigint,
    'isRepeated', coalesce(last_manual_run_at >= ${REQUESTED_AT_SQL}, false),
    'dueMs', ${toEpochMsSql(`coalesce(${REQUESTED_AT_SQL}, statement_timestamp())`)}::bigint,
    'nowMs', ${toEpochMsSql("statement_timestamp()")}::bigint${fields}
  )::text as schedule
  from ${table} as schedule
  where ${condition} order by name limit 1 for no key update of schedule`;

const IS_NAMED_SQL = "name = $name::text";
const HAS_KEY_SQL = "name = any($names::text::text[]) and key = $key::text";
const USER_FIELDS_SQL =
  ", 'cron', cron, 'timeZone', time_zone, 'settings', settings, 'payload', payload";

const LOCK_TO_RUN = statement("lock_to_run", lockSql("{schedules}", IS_NAMED_SQL));
const LOCK_USER_SCHEDULE = statement(
  "lock_user_schedule",
  lockSql("{userSchedules}", HAS_KEY_SQL, USER_FIELDS_SQL),
);
/** Separate from the lock, whose snapshot lacks a job that was committed during its wait. */
const FIND_UNFINISHED_JOB = statement(
  "find_unfinished_job",
  `select id from {jobs} where id = $id::bigint and ${isUnfinished()}`,
);
const RECORD_RUN_SQL = `last_job_id = coalesce($id::bigint, last_job_id),
  last_manual_run_at = greatest(last_manual_run_at, ${fromEpochMsSql("$ranMs")})`;
const SET_LAST_JOB = statement(
  "set_last_job",
  `update {schedules} set ${RECORD_RUN_SQL} where ${IS_NAMED_SQL}`,
);
const SET_LAST_USER_JOB = statement(
  "set_last_user_job",
  `update {userSchedules} set ${RECORD_RUN_SQL} where ${HAS_KEY_SQL}`,
);

/** The result of the lock statements. Only a user schedule has a pattern and a template. */
interface LockedSchedule extends Omit<JobTemplate, "name"> {
  readonly lastJobId: number | null;
  readonly lastDueMs: number;
  readonly isRepeated: boolean;
  readonly dueMs: number;
  readonly nowMs: number;
  readonly cron: string;
  readonly timeZone: string;
}

interface JobSource extends Pick<ValidSchedule, "occurrences" | "rules"> {
  readonly jobAt: (dueMs: number) => OccurrenceJob;
}

function toJobSource(
  queue: SchedulerQueue<JobMap>,
  schedule: ScheduleToRun,
  row: LockedSchedule,
): JobSource {
  if (!("key" in schedule))
    return {
      ...schedule,
      jobAt: (dueMs) => callDefinition(() => buildScheduledJob(queue, schedule, dueMs)),
    };
  const template = { ...row, name: currentJobName(queue.jobs, schedule.name) };
  return {
    occurrences: parseOccurrences("schedule", row),
    rules: checkStoredRules(row.settings),
    jobAt: (dueMs) => buildOccurrenceJob(queue, template, dueMs),
  };
}

/** Whether `job` would turn the next occurrence into a duplicate. */
function takesNextKey(
  queue: SchedulerQueue<JobMap>,
  { occurrences, jobAt }: JobSource,
  { lastDueMs, nowMs }: LockedSchedule,
  job: OccurrenceJob,
): boolean {
  const nextMs = occurrences.nextAfter(Math.max(lastDueMs, nowMs));
  const { idempotencyKey, keepKeyMs } = prepareJob(queue, job.name, job.payload, job.options);
  if (idempotencyKey === null || nextMs === undefined) return false;
  if (keepKeyMs !== null && nowMs + keepKeyMs < nextMs) return false;
  const { name, payload, options } = jobAt(nextMs);
  return prepareJob(queue, name, payload, options).idempotencyKey === idempotencyKey;
}

function selectStatements(
  { jobs }: SchedulerQueue<JobMap>,
  schedule: ScheduleToRun,
): Readonly<{ lock: typeof LOCK_TO_RUN; setLastJob: typeof SET_LAST_JOB; target: Values }> {
  const { name } = schedule;
  if (!("key" in schedule))
    return { lock: LOCK_TO_RUN, setLastJob: SET_LAST_JOB, target: { name } };
  const target = { names: pgTextArray(allJobNames(jobs, name)), key: schedule.key };
  return { lock: LOCK_USER_SCHEDULE, setLastJob: SET_LAST_USER_JOB, target };
}

async function lockAndEnqueue(
  tx: PgTransaction,
  queue: SchedulerQueue<JobMap>,
  schedule: ScheduleToRun,
  requestedMs: number | null,
): Promise<RunScheduleResult> {
  const { tables } = queue;
  const executor = drizzleExecutor(tx);
  const { lock, setLastJob, target } = selectStatements(queue, schedule);
  await limitLockWaits(tx);
  await executor.run(WAIT_FOR_MIGRATION(tables));
  const [locked] = await executor.run(lock(tables, { ...target, requestedMs }));
  const row = readJson<LockedSchedule>(locked?.["schedule"]);
  if (row === null) return { outcome: "missing" };
  if (row.isRepeated) return { outcome: "repeated" };
  const source = toJobSource(queue, schedule, row);
  if (source.rules.skipsOverlap && row.lastJobId !== null) {
    const unfinished = await executor.run(FIND_UNFINISHED_JOB(tables, { id: row.lastJobId }));
    if (unfinished.length > 0) return { outcome: "overlap", jobId: row.lastJobId };
  }
  const job = source.jobAt(row.dueMs);
  if (takesNextKey(queue, source, row, job)) return { outcome: "reserved" };
  const result = await enqueueJob(tx, queue, job);
  if (result.outcome === "duplicate") return result;
  const id = result.outcome === "enqueued" ? result.jobId : null;
  // Requests are timed by the app's clock, so the run is too.
  const ranMs = Math.max(Date.now(), Number(requestedMs));
  await executor.run(setLastJob(tables, { ...target, id, ranMs }));
  return result;
}

async function enqueueJob(
  tx: PgTransaction,
  queue: SchedulerQueue<JobMap>,
  job: OccurrenceJob,
): Promise<RunScheduleResult> {
  const options = job.options as OccurrenceOptions;
  const { id, created } = await queue.enqueue(
    tx as never,
    job.name as never,
    job.payload as never,
    options,
  );
  if (created) return { outcome: "enqueued", jobId: id };
  return { outcome: queue.jobs[job.name]?.debounce ? "debounced" : "duplicate", jobId: id };
}

/**
 * Enqueues a schedule's job as if it were due at `requestedAt` or now, even if the schedule is paused.
 *
 * @throws Errors of the payload function, `enqueue` or the database.
 */
export async function runScheduleNow(
  db: PgDatabase,
  queue: SchedulerQueue<JobMap>,
  schedule: ScheduleToRun,
  requestedAt?: Date,
): Promise<RunScheduleResult> {
  try {
    return await transactWithLimit(db, (tx) =>
      lockAndEnqueue(tx, queue, schedule, requestedAt?.getTime() ?? null),
    );
  } catch (error) {
    if (isLockTimeout(error)) return { outcome: "busy" };
    const jobId: unknown = Object(error)[CONFLICTING_JOB_ID];
    if (typeof jobId !== "number") throw error;
    return { outcome: "duplicate", jobId };
  }
}
