/**
 * Measures how long the server works on pruning, without the network and the worker's event loop.
 *
 * A statement can report its own time, but not that of foreign key checks and AFTER triggers, which
 * run once its result is computed. These are what makes a delete slow. So a delete is timed by the
 * worker, minus the delay that the statements before it have measured.
 */
import type { Executor } from "../../db/executor.js";

/** The column with which a statement reports its time. Only the last row's value counts. */
export const TOOK_MS_SQL =
  "date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000::float8 as took_ms";

/** The delay varies in a busy process, so the longest of the last few is used. */
const DELAY_SAMPLES = 3;

export interface TimedExecutor extends Executor {
  /** The server's total time for all statements so far, including failed ones. */
  readonly serverMs: () => number;
}

export function withServerTime(executor: Executor, nowMs: () => number): TimedExecutor {
  let totalMs = 0;
  let delaysMs: readonly number[] = [];
  return {
    serverMs: () => totalMs,
    async run(statement) {
      const startedMs = nowMs();
      let reportedMs: unknown;
      try {
        const rows = await executor.run(statement);
        reportedMs = rows.at(-1)?.["took_ms"];
        return rows;
      } finally {
        const elapsedMs = nowMs() - startedMs;
        const tookMs = Number(reportedMs ?? elapsedMs - Math.max(0, ...delaysMs));
        if (reportedMs !== undefined)
          delaysMs = [...delaysMs, elapsedMs - tookMs].slice(-DELAY_SAMPLES);
        // The server's clock may jump.
        totalMs += Math.max(0, Math.min(tookMs, elapsedMs));
      }
    },
  };
}
