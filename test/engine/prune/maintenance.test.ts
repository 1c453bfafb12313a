import type { QueueEvent } from "drizzle-queue";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { createMaintenanceTask } from "../../../src/engine/prune/maintenance.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { createGate } from "../../support/fixture.js";
import { createTestContext, stubConnection } from "../../support/worker-context.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

/**
 * Counts the attempts to apply storage settings in five minutes, if each fails with SQLSTATE
 * `code`.
 */
async function countTriesOnError(code: string): Promise<number> {
  const events: QueueEvent[] = [];
  let tries = 0;
  const context = createTestContext({
    connections: {
      main: {
        ...stubConnection,
        async run({ name }) {
          if (name === "drizzle_queue_may_set_storage") return [{ may_be_set: true }];
          if (name !== "drizzle_queue_set_storage") return [];
          tries += 1;
          throw Object.assign(new Error("no"), { code });
        },
      },
    },
    reportError: (statement) => expect(statement).toBe("set storage"),
    emit: (event) => events.push(event),
  });
  const { tasks } = context;
  tasks.add(createMaintenanceTask(context, [], FEATURE_SQL));
  tasks.start();
  await vi.advanceTimersByTimeAsync(5 * 60_000);
  await Promise.all([tasks.finish(), vi.advanceTimersByTimeAsync(1)]);
  expect(events).toEqual([]);
  return tries;
}

test("retries setting table storage parameters after a lock timeout, but not after a trigger rejects the change", async () => {
  expect(await countTriesOnError("55P03")).toBeGreaterThan(2);
  expect(await countTriesOnError("P0001")).toBe(1);
});

test("a shutdown waits for the pass in flight, and starts no other", async () => {
  const gate = createGate();
  const run = vi.fn<() => Promise<never[]>>(() => gate.opened.then(() => []));
  const context = createTestContext({ connections: { main: { ...stubConnection, run } } });
  const { tasks } = context;
  tasks.add(createMaintenanceTask(context, [], FEATURE_SQL));
  tasks.start();
  await vi.advanceTimersByTimeAsync(1_000);
  tasks.stop();
  const onFinished = vi.fn<() => void>();
  const finished = tasks.finish().then(onFinished);
  await vi.advanceTimersByTimeAsync(100);
  expect(onFinished).not.toHaveBeenCalled();
  gate.open();
  await finished;
  expect(run).toHaveBeenCalledOnce();
});
