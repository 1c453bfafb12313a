/** Runs the `schedules` and `userSchedules` of a worker or a drain. */
import type { Listeners } from "../base/instrumentation.js";
import { isPlainObject } from "../base/name-map.js";
import { withResolvers } from "../base/with-resolvers.js";
import type { PgDatabase } from "../db/executor.js";
import type { JobMap } from "../define/job-definition.js";
import {
  prepareScheduler,
  type SchedulerQueue,
  type SchedulerRun,
} from "../features/schedules/create-scheduler.js";
import type { UserScheduleQueue } from "../features/schedules/run-user-schedules.js";
import type { WorkerSettings } from "./options.js";
import type { RunningWorker } from "./start.js";

interface WorkerScheduleOptions extends Pick<WorkerSettings, "letDatabaseSleep"> {
  readonly queue: object;
  readonly db: PgDatabase;
  readonly schedules?: unknown;
  readonly isInDrain?: boolean;
  readonly userSchedules?: boolean | undefined;
}

/**
 * Validates a worker's schedules.
 *
 * @returns A function that creates a scheduler for one start. Undefined if it would run nothing.
 */
export function prepareWorkerScheduler(
  options: WorkerScheduleOptions,
  instrumentation: Listeners,
): (() => SchedulerRun) | undefined {
  const { queue, db, userSchedules = false, isInDrain = false, letDatabaseSleep } = options;
  const schedules = options.schedules ?? {};
  const isEmpty = isPlainObject(schedules) && Object.keys(schedules).length === 0;
  if (isEmpty && userSchedules === false) return undefined;
  // `WorkerQueue` has no `enqueue`, so the scheduler checks for it.
  const source = {
    queue: queue as SchedulerQueue<JobMap>,
    db,
    schedules,
    userSchedules,
    isInDrain,
  };
  return prepareScheduler("createWorker()", { ...source, letDatabaseSleep, instrumentation });
}

/** Returns the queue if the worker runs user schedules by default, in a task and with no scheduler. */
export const getQueueForScheduleTask = ({
  queue,
  userSchedules,
}: WorkerScheduleOptions): UserScheduleQueue | undefined =>
  userSchedules === undefined && "enqueueMany" in queue ? (queue as UserScheduleQueue) : undefined;

/** How long after the grace period `stop` waits for the scheduler's transaction. */
const WAIT_AFTER_GRACE_MS = 2_000;

/** Makes a worker start and stop a scheduler with itself, and report its health. */
export function withScheduler(worker: RunningWorker, scheduler: SchedulerRun): RunningWorker {
  const forced = withResolvers<void>();
  let isStopping = false;
  return {
    ...worker,
    async start() {
      // In this order, a scheduler that cannot start interrupts no job.
      await scheduler.start();
      if (!isStopping) await worker.start();
    },
    async stop(gracePeriodMs) {
      isStopping = true;
      const stopped = scheduler.stop(gracePeriodMs + WAIT_AFTER_GRACE_MS);
      const report = await worker.stop(gracePeriodMs);
      await Promise.race([stopped, forced.promise]);
      return report;
    },
    releaseRunningJobs() {
      worker.releaseRunningJobs();
      forced.resolve();
    },
    healthSnapshot: () => ({ ...worker.healthSnapshot(), scheduler: scheduler.status() }),
  };
}
