import { createRetryBackoff, withJitter } from "../../base/time.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { CONVERT_LEGACY_ROWS_TASK, convertLegacyRows, detectLegacyRows } from "./sql.js";

const SLOW_POLL_MS = 60_000;

/**
 * Adds the task that converts the legacy rows of all queues at startup, and then stops querying.
 *
 * The exception is a database that still has the SQL enqueue function of 0.2.0, which writes new
 * legacy rows. There the task polls until the worker stops, even if the function is replaced: a
 * transaction that called it may commit later.
 */
export function legacyRowsWorker(context: WorkerContext): WorkerFeature {
  const { tables, connectionFor } = context;
  const { pollIntervalMs } = context.settings;
  // A job in the 0.2.0 format can run as it is, unless it has a limit key. So converting rows is
  // urgent only if the app uses limit keys.
  const usesLimitKeys = Object.values(context.limits).some(({ perKey }) => perKey !== undefined);
  const intervalMs = usesLimitKeys ? pollIntervalMs : Math.max(pollIntervalMs, SLOW_POLL_MS);
  const lockBackoff = createRetryBackoff();
  let keepsPolling = false;
  const isIdle = context.drain?.isTaskIdle(CONVERT_LEGACY_ROWS_TASK);
  let isDone = isIdle === true && !usesLimitKeys;

  const task = context.tasks.add({
    name: CONVERT_LEGACY_ROWS_TASK,
    pollsForWork: true,
    isBusyUntilFirstRun: !isDone,
    async run({ isRequested, markBusy }) {
      if (isDone && !isRequested) return Infinity;
      const found = await detectLegacyRows(connectionFor("background"), tables);
      keepsPolling ||= found.hasLegacyFunction;
      isDone = !found.hasRows && !keepsPolling;
      if (!found.hasRows) return isDone ? Infinity : withJitter(intervalMs);
      markBusy();
      const { rows, open } = await convertLegacyRows(connectionFor("background"), tables);
      // The remaining rows are locked, or another worker has just converted them.
      if (rows === 0) return lockBackoff.recordError();
      lockBackoff.reset();
      // Converted jobs may sort before the position where claims resume, so reread from the start.
      if (open > 0) context.loops.requestFullScan();
      task.request();
      return 0;
    },
  });
  return {
    onWake(isOneJob) {
      // A notification without a job id may be for a job in the 0.2.0 format with a limit key,
      // which cannot run until this task converts it.
      if (!isDone && !isOneJob) task.wake();
    },
  };
}
