/**
 * Runs the user schedules of a worker's jobs, unless the app has set `userSchedules`.
 *
 * A scheduler polls through the app's pool, which may be busy, and needs grants that the role may
 * lack. This task polls on the worker's own connection, and uses the pool only for a schedule that
 * is due. Its errors do not affect the worker's start or its readiness.
 */
import { monotonicMs } from "../../base/time.js";
import { WriteTransactionRunner } from "../../db/transactions/write-transaction.js";
import type { WorkerContext } from "../../engine/context.js";
import type { SchedulerContext } from "./due.js";
import { createDueScheduleRunner, USER_SCHEDULE_POLL_INTERVAL_MS } from "./run-user-schedules.js";
import { findEarliestUserSchedules, mayRunUserSchedules, USER_SCHEDULES_TASK } from "./sql.js";

export function addUserSchedulesTask(context: WorkerContext): void {
  const { db, driver, tables, names, tasks, connections, userScheduleQueue: queue } = context;
  if (queue === undefined) return;
  const scheduler: SchedulerContext = {
    db,
    tables,
    emit: (event) => context.emit?.(event),
    writeTransactions: new WriteTransactionRunner(db, driver, connections.readOnlyMonitor.check),
    isStopped: tasks.isStopping,
  };
  const runDue = createDueScheduleRunner(scheduler, queue);
  let skipsPoll = context.drain?.isTaskIdle(USER_SCHEDULES_TASK) === true;
  let isPermitted = false;

  const runOnce = async (markBusy: () => void): Promise<number> => {
    const connection = context.connectionFor("background");
    isPermitted ||= await mayRunUserSchedules(connection, tables);
    if (!isPermitted) return Infinity;
    const dueTimes = await findEarliestUserSchedules(connection, tables, names);
    if (dueTimes.some(({ dueInMs }) => dueInMs <= 0)) markBusy();
    return (await runDue(dueTimes)) - monotonicMs();
  };

  tasks.add({
    name: USER_SCHEDULES_TASK,
    pollsForWork: true,
    isAwaitedAtShutdown: true,
    async run({ isRequested, markBusy }) {
      const isSkipped = (skipsPoll && !isRequested) || tasks.isStopping();
      skipsPoll = false;
      if (isSkipped) return USER_SCHEDULE_POLL_INTERVAL_MS;
      try {
        return Math.min(await runOnce(markBusy), USER_SCHEDULE_POLL_INTERVAL_MS);
      } catch (error) {
        // The grants may have been revoked.
        isPermitted = false;
        throw error;
      }
    },
  });
}
