import { monotonicMs, timing } from "../base/time.js";
import type { Executor } from "../db/executor.js";
import { createStallMonitor, STALL_CHECK } from "../db/transactions/stalled-transactions.js";
import type { WorkerContext } from "./context.js";

const MIN_INTERVAL_MS = 1_000;
/** A worker without jobs is not waiting for any lock, so it checks less often. */
const IDLE_SLOWDOWN = 3;

/**
 * Adds the task that terminates stalled transactions. It needs neither a slot nor the app's pool,
 * since both may be waiting for their locks.
 */
export function addStallCheckTask(context: WorkerContext, shortestLeaseMs: number): void {
  const { driver, tasks, connectionFor, emit } = context;
  if (!driver.hasDedicatedConnections) return;
  const executor: Executor = { run: (statement) => connectionFor("background").run(statement) };
  const monitor = createStallMonitor(executor, emit);
  const everyMs = Math.min(timing.checkEveryMs, Math.max(MIN_INTERVAL_MS, shortestLeaseMs / 3));
  let checkedAtMs: number | undefined;
  let isWatching = false;
  tasks.add({
    name: STALL_CHECK,
    // A drain that cannot claim a due job runs this task, and waits for its second check.
    pollsForWork: true,
    hasWork: monitor.isConfirming,
    async run({ isRequested }) {
      const hasJobs = context.leasedJobs.ids().length > 0;
      const intervalMs = hasJobs || isWatching ? 0 : IDLE_SLOWDOWN * everyMs;
      const isFirstRun = checkedAtMs === undefined;
      checkedAtMs ??= monotonicMs();
      if (!isRequested && (isFirstRun || monotonicMs() - checkedAtMs < intervalMs)) return everyMs;
      checkedAtMs = monotonicMs();
      const delayMs = await monitor.check();
      isWatching = delayMs < Infinity;
      return Math.min(everyMs, delayMs);
    },
  });
}
