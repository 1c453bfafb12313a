import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { Executor } from "../../../src/db/executor.js";
import type { WorkerContext } from "../../../src/engine/context.js";
import { legacyRowsWorker } from "../../../src/features/legacy-rows/worker.js";
import { createTestContext } from "../../support/worker-context.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const EMPTY = { rows: 0, lockedRows: 0, isDown: false, statements: 0 };

/** Starts the conversion task against a fake database. */
function start(initial: Partial<typeof EMPTY>) {
  const database = { ...EMPTY, ...initial };
  const run: Executor["run"] = async ({ text }) => {
    database.statements += 1;
    if (database.isDown) throw new Error("connection refused");
    if (text.includes("has_rows")) return [{ has_rows: database.rows > 0 }];
    const rows = Math.min(1_000, database.rows - database.lockedRows);
    database.rows -= rows;
    return [{ rows, open: 0 }];
  };
  const context = createTestContext({
    connectionFor: (() => ({ run })) as unknown as WorkerContext["connectionFor"],
  });
  legacyRowsWorker(context);
  context.tasks.start();
  return { database, runner: context.tasks };
}

test("a worker converts all 0.2.0 job rows at startup, then stops querying for them", async () => {
  const { database, runner } = start({ rows: 2_500 });
  while (runner.hasWork()) await vi.advanceTimersToNextTimerAsync();
  expect(database.rows).toBe(0);
  database.statements = 0;
  await vi.advanceTimersByTimeAsync(3_600_000);
  expect(database.statements).toBe(0);
});

test.for([
  ["the database is unreachable", { isDown: true }],
  ["a row is locked", { lockedRows: 1 }],
] as const)("retries converting 0.2.0 job rows while %s", async ([, fault]) => {
  const { database } = start({ rows: 2, ...fault });
  await vi.advanceTimersByTimeAsync(60_000);
  expect(database.rows).toBeGreaterThan(0);
  expect(database.statements).toBeLessThan(100);
  Object.assign(database, { isDown: false, lockedRows: 0 });
  await vi.advanceTimersByTimeAsync(3_000);
  expect(database.rows).toBe(0);
});

test("a drain triggers the conversion of 0.2.0 job rows written after startup", async () => {
  const { database, runner } = start({});
  await vi.advanceTimersByTimeAsync(10);
  database.rows = 1;
  runner.runNow(["convert old rows"]);
  await vi.advanceTimersByTimeAsync(10);
  expect(database.rows).toBe(0);
});
