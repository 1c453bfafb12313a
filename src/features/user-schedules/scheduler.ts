import type { EventOccurrence, QueueEvent } from "../../base/events.js";
import { eventError } from "../../base/read-error.js";
import { monotonicMs } from "../../base/time.js";
import type { Executor, PgTransaction } from "../../db/executor.js";
import { refuseHidden } from "../../db/row-security.js";
import { allNamesOf, presentNameOf } from "../../define/earlier-names.js";
import type { Admission } from "../../enqueue/prepare-job.js";
import { isQueueError } from "../../errors.js";
import { checkRules } from "../schedules/define.js";
import {
  type BoundedTransactionOptions,
  type DuePlan,
  enqueuePlan,
  eventOf,
  inBoundedTransaction,
  lastJobId,
  planDue,
  type ScheduledJob,
} from "../schedules/due.js";
import { type Occurrences, storedOccurrencesOf } from "../schedules/occurrences.js";
import type { UserScheduleParts } from "./define.js";
import { type OccurrenceJob, occurrenceJob, tryOccurrence } from "./occurrence-job.js";
import { type DueUserSchedule, type UserScheduleMove, userScheduleRows } from "./sql.js";

/** The queue whose user schedules a scheduler runs. */
export type UserScheduleQueue = BatchQueue & UserScheduleParts;

/** How many schedules one transaction takes. */
const BATCH = 100;
/** The pause while other transactions hold all that is due, or a backlog is full, in milliseconds. */
const HELD_MS = 1_000;

/**
 * Creates the function that runs one batch of due user schedules for each job. So schedules in code,
 * and those of other jobs, do not wait for thousands that are due at once.
 *
 * It tells when to call it again, by the local clock. It throws errors of the database that are not
 * the fault of a schedule.
 */
export function createUserScheduleRunner(
  options: BoundedTransactionOptions,
  queue: UserScheduleQueue,
  emit: (event: QueueEvent) => void,
): () => Promise<number> {
  const rows = userScheduleRows(queue.tables);
  const names = Object.keys(queue.jobs).flatMap((name) => allNamesOf(queue.jobs, name));
  /** A batch that errors is halved until the schedule at fault is alone. Then batches grow again. */
  const sizes = new Map<string, number>();
  /** Until when a job's schedules wait for room. Otherwise each of thousands would be refused and put off. */
  const fullUntilMs = new Map<string, number>();

  const runBatch = async (name: string): Promise<readonly ScheduleOutcome[]> => {
    if (monotonicMs() < (fullUntilMs.get(name) ?? 0)) return [];
    const size = sizes.get(name) ?? BATCH;
    let taken: readonly DueUserSchedule[] = [];
    try {
      return await inBoundedTransaction(options, async (executor, tx) => {
        taken = await rows.take(executor, name, size);
        const outcomes = await enqueueBatch(queue, tx, taken);
        // What errors from here on is not the fault of a schedule.
        taken = [];
        await rows.move(executor, outcomes);
        sizes.set(name, Math.min(2 * size, BATCH));
        return outcomes;
      });
    } catch (error) {
      const [row] = taken;
      if (row === undefined) throw error;
      sizes.set(name, Math.ceil(taken.length / 2));
      if (taken.length > 1) return runBatch(name);
      if (isQueueError(error, "BACKLOG_FULL")) fullUntilMs.set(name, monotonicMs() + HELD_MS);
      const outcomes = [putOff({ row, error })];
      await inBoundedTransaction(options, (executor) => rows.move(executor, outcomes));
      return outcomes;
    }
  };

  let isTableSeen = false;
  const look = async (executor: Executor): ReturnType<typeof rows.look> => {
    const firsts = await rows.look(executor, names);
    if (firsts.length === 0 && !isTableSeen)
      await refuseHidden(executor, queue.tables, "userSchedules");
    isTableSeen = true;
    return firsts;
  };

  return async () => {
    const firsts = await inBoundedTransaction(options, look);
    const lookedMs = monotonicMs();
    let againInMs = Number.POSITIVE_INFINITY;
    for (const { name, dueInMs } of firsts) {
      if (dueInMs > 0 || options.isStopped()) return lookedMs + Math.min(againInMs, dueInMs);
      const outcomes = await runBatch(name);
      for (const event of outcomes.flatMap(({ events }) => events)) emit(event);
      againInMs = Math.min(againInMs, outcomes.length === 0 ? HELD_MS : 0);
    }
    return lookedMs + againInMs;
  };
}

/** The parts of a queue that enqueue for user schedules. */
export interface BatchQueue extends Admission {
  readonly enqueueMany: (tx: never, jobs: never) => Promise<readonly ScheduledJob[]>;
}

/** What is written to a schedule's row, and what is reported once that is committed. */
export interface ScheduleOutcome extends UserScheduleMove {
  readonly events: readonly QueueEvent[];
}

/** The pause of a schedule after an error, in milliseconds. Each further error doubles it. */
const FIRST_PAUSE_MS = 5_000;
const MOST_PAUSE_MS = 600_000;

/**
 * Enqueues the jobs of user schedules that this transaction holds.
 *
 * @throws Errors of `enqueueMany`, which do not tell whose job it was.
 */
async function enqueueBatch(
  queue: BatchQueue,
  tx: PgTransaction,
  rows: readonly DueUserSchedule[],
): Promise<readonly ScheduleOutcome[]> {
  const { planned, errored } = planBatch(queue, rows);
  const jobs = planned.flatMap((schedule) => schedule.jobs);
  // A schedule by itself enqueues job by job, so that a refusal hits only one occurrence.
  const isTogether = rows.length > 1 && jobs.length > 0;
  const answers = isTogether ? await queue.enqueueMany(tx as never, jobs as never) : [];
  let next = 0;
  const nextJob = async (): Promise<ScheduledJob> => {
    const place = next++;
    const job = answers[place] ?? (await queue.enqueueMany(tx as never, [jobs[place]] as never))[0];
    return job as ScheduledJob;
  };
  const enqueued: ScheduleOutcome[] = [];
  for (const { row, ...plan } of planned) {
    const { results, ...moved } = await enqueuePlan(plan, nextJob);
    const events = results.map((result) => eventOf(inEvents(row), result));
    enqueued.push({ ...row, ...moved, jobId: lastJobId(results), error: null, events });
  }
  return [...enqueued, ...errored.map(putOff)];
}

/** Has a schedule tried again later. Its occurrences stay due, and it is out of the way of the others. */
function putOff({ row, error: thrown }: ErroredSchedule): ScheduleOutcome {
  const retryInMs = Math.min(FIRST_PAUSE_MS * 2 ** row.errors, MOST_PAUSE_MS);
  const error = eventError(thrown);
  const dueAt = new Date(row.nextDueMs);
  return {
    ...row,
    nextDueMs: row.nowMs + retryInMs,
    jobId: null,
    // PostgreSQL would refuse such a text, and the whole batch with it.
    error: error.message.replaceAll("\0", "").toWellFormed(),
    events: [{ type: "schedule.errored", ...inEvents(row), dueAt, error, retryInMs }],
  };
}

/** Without the key, which may be personal. */
const inEvents = ({ id, name }: DueUserSchedule): Omit<EventOccurrence, "dueAt"> => ({
  schedule: name,
  scheduleId: id,
  jobName: name,
});

/** What is to be enqueued for a user schedule. */
export interface PlannedSchedule extends DuePlan {
  readonly row: DueUserSchedule;
  /** One for each occurrence that is not skipped. */
  readonly jobs: readonly OccurrenceJob[];
}

/** A user schedule for which nothing can be enqueued. */
export interface ErroredSchedule {
  readonly row: DueUserSchedule;
  readonly error: unknown;
}

/** What one transaction does with the schedules that it has taken. */
export interface BatchPlan {
  readonly planned: readonly PlannedSchedule[];
  readonly errored: readonly ErroredSchedule[];
}

/**
 * Planning ends after so many milliseconds, since nothing else runs in the process meanwhile. The
 * other schedules stay due.
 */
const PLANNING_MS = 100;

/** Plans the first of these schedules, and as many more as there is time for. Never throws. */
function planBatch(admission: Admission, rows: readonly DueUserSchedule[]): BatchPlan {
  const planned: PlannedSchedule[] = [];
  const errored: ErroredSchedule[] = [];
  // Schedules that are due together mostly have the same pattern, and croner is the slowest part.
  const patterns = new Map<string, Occurrences>();
  const untilMs = monotonicMs() + PLANNING_MS;
  for (const row of rows) {
    try {
      const pattern = `${row.timeZone}\0${row.cron}`;
      const occurrences =
        patterns.get(pattern) ?? storedOccurrencesOf("schedule", row.cron, row.timeZone);
      patterns.set(pattern, occurrences);
      planned.push(planSchedule(admission, row, occurrences));
    } catch (error) {
      errored.push({ row, error });
    }
    if (monotonicMs() > untilMs) break;
  }
  return { planned, errored };
}

function planSchedule(
  admission: Admission,
  row: DueUserSchedule,
  occurrences: Occurrences,
): PlannedSchedule {
  const plan = planDue(occurrences, checkRules("schedule", row.settings), row);
  // The job's definition may have changed since the schedule was stored.
  const pattern = { ...row, name: presentNameOf(admission.jobs, row.name) };
  tryOccurrence(admission, pattern, occurrences, plan.lastDueMs);
  const jobs = plan.due
    .filter(({ skipped }) => skipped === undefined)
    .map(({ dueMs }) => occurrenceJob(admission.jobs, pattern, dueMs));
  return { ...plan, row, jobs };
}
