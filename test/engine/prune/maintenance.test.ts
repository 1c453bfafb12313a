import type { QueueEvent } from "drizzle-queue";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { Executor, Row } from "../../../src/db/executor.js";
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

interface Timings {
  /** What the network and the event loop add to successive statements, in a cycle. */
  readonly delaysMs: readonly number[];
  readonly searchMs?: number;
  readonly deleteMs?: number;
}

/** Prunes an endless backlog of jobs and keys for 50 seconds. Returns the page sizes by kind. */
async function pruneBacklog(timings: Timings): Promise<ReadonlyMap<string, readonly number[]>> {
  const { delaysMs, searchMs = 5, deleteMs = 40 } = timings;
  const pages = new Map<string, readonly number[]>();
  let statements = 0;
  let page: readonly Row[] = [];
  const run: Executor["run"] = async ({ name, values }) => {
    const isSearch = name.includes("find_old_");
    const isDelete = name.includes("prune_");
    if (!isSearch && !isDelete) return [];
    const delayMs = delaysMs[statements++ % delaysMs.length] ?? 0;
    await new Promise((resolve) => setTimeout(resolve, delayMs + (isSearch ? searchMs : deleteMs)));
    if (isDelete) return page.map(({ id }) => ({ id }));
    const length = Number(values.at(-1));
    page = Array.from({ length }, (_, id) => ({ id, at_us: id, took_ms: searchMs }));
    return page;
  };
  const context = createTestContext({
    connections: { main: { ...stubConnection, run } },
    emit(event) {
      if (event.type !== "jobs.pruned" && event.type !== "processed_keys.pruned") return;
      const kind = event.type === "jobs.pruned" ? event.outcome : "keys";
      pages.set(kind, [...(pages.get(kind) ?? []), event.count]);
    },
  });
  const { tasks } = context;
  tasks.add(createMaintenanceTask(context, [], FEATURE_SQL));
  tasks.start();
  await vi.advanceTimersByTimeAsync(50_000);
  tasks.stop();
  await Promise.all([tasks.finish(), vi.advanceTimersByTimeAsync(5_000)]);
  return pages;
}

test.each<[string, number, Timings]>([
  ["a distant database", 1_000, { delaysMs: [150] }],
  ["a busy event loop", 1_000, { delaysMs: [300, 250, 0, 300, 120] }],
  ["slow deletes", 20, { delaysMs: [1], deleteMs: 110 }],
  ["slow deletes in a distant database", 20, { delaysMs: [150], deleteMs: 110 }],
  ["slow searches", 20, { delaysMs: [30], searchMs: 110 }],
])("with %s, every kind of row gets its turn, in pages of %i", async (_, size, timings) => {
  const pages = await pruneBacklog(timings);
  const lastSizes = Object.fromEntries([...pages].map(([kind, sizes]) => [kind, sizes.at(-1)]));
  expect(lastSizes).toEqual({ done: size, failed: size, cancelled: size, keys: size });
});
