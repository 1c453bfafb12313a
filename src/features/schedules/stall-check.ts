import { eventError } from "../../base/event-error.js";
import type { Emit } from "../../base/events.js";
import { monotonicMs, timing } from "../../base/time.js";
import type { Driver } from "../../db/drivers/driver.js";
import { drizzleExecutor, type PgDatabase } from "../../db/executor.js";
import { createStallMonitor, STALL_CHECK } from "../../db/transactions/stalled-transactions.js";

/**
 * Returns a function that starts a check for stalled transactions, if one is due. Schedulers cannot
 * leave this to workers, which may have another role. They check only when they poll anyway, so
 * that the database can sleep.
 */
export function createStallCheck(db: PgDatabase, driver: Driver, emit: Emit): () => void {
  const monitor = createStallMonitor(drizzleExecutor(db, false), emit);
  const everyMs = timing.checkEveryMs;
  let dueAtMs = monotonicMs() + everyMs;
  return () => {
    if (driver.kind === "pglite" || monotonicMs() < dueAtMs) return;
    dueAtMs = monotonicMs() + everyMs;
    monitor.check().then(
      (delayMs) => {
        dueAtMs = Math.min(dueAtMs, monotonicMs() + delayMs);
      },
      (error: unknown) =>
        emit?.({
          type: "statement.errored",
          statement: STALL_CHECK,
          error: eventError(error),
          retryInMs: everyMs,
        }),
    );
  };
}
