/**
 * Runs user schedules: locks a page of due schedules, enqueues their jobs in bulk, and advances the
 * schedules in the same transaction.
 */

import { eventError } from "../../base/event-error.js";
import type { EventOccurrence, QueueEvent } from "../../base/events.js";
import type { EnqueuedJob } from "../../base/instrumentation.js";
import { monotonicMs } from "../../base/time.js";
import type { Executor, PgTransaction } from "../../db/executor.js";
import { assertRowsVisible } from "../../db/grants/row-security.js";
import { getDefinition } from "../../define/define-jobs.js";
import { allJobNames, currentJobName } from "../../define/earlier-names.js";
import type { PrepareJobConfig } from "../../enqueue/prepare-job.js";
import type { Enqueued } from "../../enqueue/types.js";
import { isQueueError } from "../../errors.js";
import { MAX_KEY_LOCKS_PER_TX } from "../../row/heads.js";
import { checkStoredRules } from "./define.js";
import {
  type DueOccurrences,
  enqueueOccurrences,
  findDueOccurrences,
  type SchedulerContext,
  toOccurrenceEvent,
  transactWithTimeout,
} from "./due.js";
import { buildOccurrenceJob, type OccurrenceJob, validateOccurrence } from "./occurrence-job.js";
import { createCachedCronParser, type Occurrences } from "./occurrences.js";
import {
  advanceUserSchedules,
  type DueUserSchedule,
  type EarliestUserSchedule,
  findEarliestUserSchedules,
  lockDueUserSchedules,
  type UserScheduleUpdate,
} from "./sql.js";

/** The queue whose user schedules a scheduler runs. */
export interface UserScheduleQueue extends PrepareJobConfig {
  readonly enqueueMany: (tx: never, jobs: never) => Promise<readonly Enqueued[]>;
}

/** Nothing notifies a process of a new user schedule, so it polls. */
export const USER_SCHEDULE_POLL_INTERVAL_MS = 5_000;

const INITIAL_SCHEDULES_PER_TX = 100;
/** Pages grow during a burst, because each costs about ten round trips whatever its size. */
const MAX_SCHEDULES_PER_TX = 1_000;
/**
 * Retry delay when all due schedules are locked by other transactions, or the limit on waiting jobs
 * is reached.
 */
const LOCKED_OR_FULL_RETRY_MS = 1_000;

/** Like {@link createDueScheduleRunner}, but polls for all of the queue's jobs on the app's pool. */
export function createUserScheduleRunner(
  context: SchedulerContext,
  queue: UserScheduleQueue,
): () => Promise<number> {
  const { tables } = context;
  const names = Object.keys(queue.jobs).flatMap((name) => allJobNames(queue.jobs, name));
  const runDue = createDueScheduleRunner(context, queue);
  let isTableVisible = false;
  const pollDueTimes = async (executor: Executor): Promise<readonly EarliestUserSchedule[]> => {
    const dueTimes = await findEarliestUserSchedules(executor, tables, names);
    if (dueTimes.length === 0 && !isTableVisible)
      await assertRowsVisible(executor, tables, "userSchedules");
    isTableVisible = true;
    return dueTimes;
  };
  return async () => runDue(await transactWithTimeout(context, pollDueTimes));
}

/**
 * Creates a function that runs one page of due user schedules per job name. Thousands of
 * simultaneously due schedules therefore do not delay other jobs or code-defined schedules.
 *
 * The function returns the monotonic time of its next call. It throws database errors that are not
 * caused by a particular schedule.
 */
export function createDueScheduleRunner(
  context: SchedulerContext,
  queue: UserScheduleQueue,
): (dueTimes: readonly EarliestUserSchedule[]) => Promise<number> {
  const { tables, emit } = context;
  /**
   * How many schedules to process per transaction, by job name. An error halves the number until
   * the failing schedule is found. Each success doubles it again.
   */
  const pageSizes = new Map<string, number>();
  /**
   * When an enqueue hits the limit on waiting jobs, all schedules of that job name are skipped
   * until the time in this map. Otherwise thousands of them would fail one by one.
   */
  const backlogFullUntilMs = new Map<string, number>();

  const runPage = async (name: string): Promise<readonly ScheduleOutcome[]> => {
    if (monotonicMs() < (backlogFullUntilMs.get(name) ?? 0)) return [];
    const size = pageSizes.get(name) ?? INITIAL_SCHEDULES_PER_TX;
    let lockedRows: readonly DueUserSchedule[] = [];
    const work = async (
      executor: Executor,
      tx: PgTransaction,
    ): Promise<readonly ScheduleOutcome[]> => {
      lockedRows = await lockDueUserSchedules(executor, tables, name, size);
      const outcomes = await enqueueScheduledJobs(queue, tx, lockedRows);
      // Errors after this point are not caused by a particular schedule.
      lockedRows = [];
      await advanceUserSchedules(executor, tables, outcomes);
      // Avoids locking many more schedules than there is time to build jobs for.
      const usefulSize = Math.max(INITIAL_SCHEDULES_PER_TX, 2 * outcomes.length);
      pageSizes.set(name, Math.min(2 * size, usefulSize, maxPageSize(queue, name)));
      return outcomes;
    };
    try {
      return await transactWithTimeout(context, work, (outcomes) => outcomes.length > 0);
    } catch (error) {
      const [row] = lockedRows;
      if (row === undefined) throw error;
      pageSizes.set(name, Math.ceil(lockedRows.length / 2));
      if (lockedRows.length > 1) return runPage(name);
      if (isQueueError(error, "BACKLOG_FULL"))
        backlogFullUntilMs.set(name, monotonicMs() + LOCKED_OR_FULL_RETRY_MS);
      const outcomes = [postponeAfterError(row, error)];
      await transactWithTimeout(context, (tx) => advanceUserSchedules(tx, tables, outcomes));
      return outcomes;
    }
  };

  return async (dueTimes) => {
    const polledAtMs = monotonicMs();
    let nextRunInMs = Infinity;
    for (const { name, dueInMs } of dueTimes) {
      if (dueInMs > 0 || context.isStopped()) return polledAtMs + Math.min(nextRunInMs, dueInMs);
      const outcomes = await runPage(name);
      for (const event of outcomes.flatMap(({ events }) => events)) emit(event);
      nextRunInMs = Math.min(nextRunInMs, outcomes.length === 0 ? LOCKED_OR_FULL_RETRY_MS : 0);
    }
    return polledAtMs + nextRunInMs;
  };
}

/**
 * A large page would leave jobs with ordering keys blocked until a worker's periodic search: it has
 * too many keys to lock, or commits too long after a key's previous job has finished.
 */
function maxPageSize({ jobs }: PrepareJobConfig, name: string): number {
  const { orderingKey, debounce } = getDefinition(jobs, currentJobName(jobs, name));
  return (orderingKey ?? debounce) === undefined ? MAX_SCHEDULES_PER_TX : MAX_KEY_LOCKS_PER_TX;
}

/** The update to a schedule's row, and the events to emit after it commits. */
interface ScheduleOutcome extends UserScheduleUpdate {
  readonly events: readonly QueueEvent[];
}

/** A schedule's retry delay after its first error. It doubles with each further error. */
const INITIAL_RETRY_DELAY_MS = 5_000;
const MAX_RETRY_DELAY_MS = 600_000;

/**
 * Enqueues the jobs of the user schedules that this transaction has locked.
 *
 * @throws Errors of `enqueueMany`, which do not identify the failing schedule.
 */
async function enqueueScheduledJobs(
  queue: UserScheduleQueue,
  tx: PgTransaction,
  rows: readonly DueUserSchedule[],
): Promise<readonly ScheduleOutcome[]> {
  const { prepared, errored } = buildDueJobs(queue, rows);
  const jobs = prepared.flatMap((schedule) => schedule.jobs);
  // With only one schedule, enqueue its jobs separately, so one rejection does not fail them all.
  const isBulk = rows.length > 1 && jobs.length > 0;
  const bulkResults = isBulk ? await queue.enqueueMany(tx as never, jobs as never) : [];
  let next = 0;
  const nextJob = async (): Promise<EnqueuedJob> => {
    const index = next++;
    const job =
      bulkResults[index] ?? (await queue.enqueueMany(tx as never, [jobs[index]] as never))[0];
    return job as EnqueuedJob;
  };
  const enqueued: ScheduleOutcome[] = [];
  for (const { row, ...found } of prepared) {
    const { results, ...update } = await enqueueOccurrences(found, nextJob);
    const events = results.map((result) => toOccurrenceEvent(toEventFields(row), result));
    enqueued.push({ ...row, ...update, error: null, events });
  }
  return [...enqueued, ...errored];
}

/** Postpones a failing schedule, so that it does not block the others. Its occurrences stay due. */
function postponeAfterError(row: DueUserSchedule, thrown: unknown): ScheduleOutcome {
  const retryInMs = Math.min(INITIAL_RETRY_DELAY_MS * 2 ** row.errors, MAX_RETRY_DELAY_MS);
  const error = eventError(thrown);
  const dueAt = new Date(row.nextDueMs);
  return {
    ...row,
    nextDueMs: row.nowMs + retryInMs,
    jobId: null,
    // PostgreSQL rejects NUL and lone surrogates, which would fail the update of the whole page.
    error: error.message.replaceAll("\0", "").toWellFormed(),
    events: [{ type: "schedule.errored", ...toEventFields(row), dueAt, error, retryInMs }],
  };
}

/** Identifies a schedule in events. Omits its key, which may be personal data. */
const toEventFields = ({ id, name }: DueUserSchedule): Omit<EventOccurrence, "dueAt"> => ({
  schedule: name,
  scheduleId: id,
  jobName: name,
});

/** A due user schedule with the jobs to enqueue for it. */
interface ScheduleWithJobs extends DueOccurrences {
  readonly row: DueUserSchedule;
  /** One job per occurrence that is not skipped. */
  readonly jobs: readonly OccurrenceJob[];
}

/**
 * Time limit for building the jobs of a batch of schedules, which blocks the event loop. The
 * remaining schedules stay due.
 */
const MAX_JOB_BUILD_TIME_MS = 100;

/**
 * Builds the jobs of at least one schedule, and of as many more as the time budget allows.
 * Postpones any schedule that throws.
 */
function buildDueJobs(
  config: PrepareJobConfig,
  rows: readonly DueUserSchedule[],
): Readonly<{ prepared: readonly ScheduleWithJobs[]; errored: readonly ScheduleOutcome[] }> {
  const prepared: ScheduleWithJobs[] = [];
  const errored: ScheduleOutcome[] = [];
  const getOccurrences = createCachedCronParser();
  const untilMs = monotonicMs() + MAX_JOB_BUILD_TIME_MS;
  for (const row of rows) {
    try {
      prepared.push(prepareSchedule(config, row, getOccurrences(row)));
    } catch (error) {
      errored.push(postponeAfterError(row, error));
    }
    if (monotonicMs() > untilMs) break;
  }
  return { prepared, errored };
}

function prepareSchedule(
  config: PrepareJobConfig,
  row: DueUserSchedule,
  occurrences: Occurrences,
): ScheduleWithJobs {
  const found = findDueOccurrences(occurrences, checkStoredRules(row.settings), row);
  // The job's definition may have changed since the schedule was stored.
  const template = { ...row, name: currentJobName(config.jobs, row.name) };
  validateOccurrence(config, template, occurrences, found.lastDueMs);
  const jobs = found.due
    .filter(({ skipped }) => skipped === undefined)
    .map(({ dueMs }) => buildOccurrenceJob(config, template, dueMs));
  return { ...found, row, jobs };
}
