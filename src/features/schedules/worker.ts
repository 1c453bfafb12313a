/** Warns of user schedules that nobody runs. */
import { monotonicMs } from "../../base/time.js";
import { pgTextArray } from "../../db/statements/statement.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { canReadTable } from "../../row/installed.js";
import { FIND_OVERDUE_USER_SCHEDULES } from "./sql.js";

const CHECK_INTERVAL_MS = 300_000;
const RECHECK_DELAY_MS = 30_000;

/**
 * Warns once per job name, if two checks in a row find the same overdue occurrence. One check is
 * not enough: after downtime, the worker that runs the schedules may start later than this one.
 */
export function watchUserSchedules(context: WorkerContext): WorkerFeature {
  const { tables, workerId, isSingleVersion, emit } = context;
  const unreported = new Set(context.names);
  let lastOverdue = new Map<string, unknown>();
  let nextCheckMs = 0;
  return {
    async check(connection) {
      // A drain usually ends before the second check.
      const isDrain = context.deadline().drainBudgetMs < Infinity;
      if (isSingleVersion || isDrain || monotonicMs() < nextCheckMs) return;
      nextCheckMs = monotonicMs() + CHECK_INTERVAL_MS;
      if (!(await canReadTable(connection, tables, "userSchedules"))) return;
      const names = pgTextArray([...unreported]);
      const rows = await connection.run(FIND_OVERDUE_USER_SCHEDULES(tables, { names }));
      const overdue = new Map(rows.map(({ name, due }) => [String(name), due]));
      for (const [jobName, due] of overdue) {
        if (lastOverdue.get(jobName) !== due) continue;
        unreported.delete(jobName);
        const advice = `User schedules of "${jobName}" are overdue. Only a worker, drain or scheduler with userSchedules: true runs them. Ignore this if an infrequent drain does.`;
        emit?.({ type: "schedule.unserved", workerId, jobName, advice });
      }
      lastOverdue = overdue;
      if (overdue.size > 0) nextCheckMs = monotonicMs() + RECHECK_DELAY_MS;
    },
  };
}
