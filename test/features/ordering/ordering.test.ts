import { defineJob, defineJobs } from "drizzle-queue";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import { chooseConnection } from "../../../src/engine/connections.js";
import type { BlockedKeysPage } from "../../../src/features/ordering/sql.js";
import { orderingWorker } from "../../../src/features/ordering/worker.js";
import type { OrderingKey } from "../../../src/row/heads.js";
import { createTestContext, stubConnection } from "../../support/worker-context.js";

const orderingKey = (key: string): OrderingKey => ({ queue: "default", key });
const a = orderingKey("a");
const b = orderingKey("b");

/** Starts the ordering feature with stubbed statements, and records when each is called. */
function startOrdering(stubs: {
  /** How long each statement takes. @default 0 */
  readonly statementMs?: number;
  readonly unblock?: (
    keys: readonly OrderingKey[],
    call: number,
  ) => Promise<readonly OrderingKey[]>;
  readonly search?: (call: number) => Partial<BlockedKeysPage>;
}) {
  const startMs = performance.now();
  const elapsedMs = (): number => Math.round(performance.now() - startMs);
  const unblockCalls: { readonly keys: readonly OrderingKey[]; readonly atMs: number }[] = [];
  const searches: { readonly after: OrderingKey | null; readonly atMs: number }[] = [];
  let freed = 0;
  const context = createTestContext({
    jobs: defineJobs({
      report: defineJob({ payload: z.object({}), orderingKey: () => "a" }),
      pull: defineJob({ payload: z.object({}), keepKey: "while open", earlierNames: ["sync"] }),
    }),
    loops: { claimAt: () => void (freed += 1) },
  });
  const { tasks, errors } = context;
  const simulateLatency = () =>
    new Promise<void>((resolve) => {
      if (stubs.statementMs === undefined) resolve();
      else setTimeout(resolve, stubs.statementMs);
    });
  const ordering = orderingWorker(context, undefined, {
    async unblockKeys(_, keys) {
      unblockCalls.push({ keys, atMs: elapsedMs() });
      await simulateLatency();
      const retryKeys = (await stubs.unblock?.(keys, unblockCalls.length)) ?? [];
      return { unblocked: keys.length - retryKeys.length, retryKeys };
    },
    async search(_, { after }) {
      searches.push({ after, atMs: elapsedMs() });
      await simulateLatency();
      return {
        scannedKeys: 0,
        unblocked: 0,
        lockedKeys: 0,
        next: null,
        ...stubs.search?.(searches.length),
      };
    },
  });
  tasks.start();
  return { ordering, tasks, unblockCalls, searches, errors, freed: () => freed };
}

beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance"] });
});
afterEach(() => vi.useRealTimers());

test("backs off the search for blocked jobs while the database is unreachable", async () => {
  const run = startOrdering({
    search: () => {
      throw new Error("connection refused");
    },
  });
  await vi.advanceTimersByTimeAsync(60_000);
  expect(run.errors.length).toBeGreaterThan(20);
  expect(run.errors.length).toBeLessThan(60);
  const ended = run.tasks.finish();
  await vi.advanceTimersByTimeAsync(5_000);
  await ended;
});

test("a worker unblocks ordering keys on its LISTEN connection, even if that connection is busy", async () => {
  const listen = { ...stubConnection, isOpenAndIdle: () => false };
  const context = createTestContext({
    connectionFor: (work) => chooseConnection(work, stubConnection, listen),
  });
  const usesListen: Record<string, boolean> = {};
  const ordering = orderingWorker(context, undefined, {
    async unblockKeys(connection) {
      usesListen["unblockKeys"] = connection === listen;
      return { unblocked: 1, retryKeys: [] };
    },
    async search(connection) {
      usesListen["search"] = connection === listen;
      return { scannedKeys: 0, unblocked: 0, lockedKeys: 0, next: null };
    },
  });
  context.tasks.start();
  ordering.unblock(a);
  await vi.advanceTimersByTimeAsync(100);
  expect(usesListen).toEqual({ unblockKeys: true, search: true });
});

describe("unblocking an ordering key after its job finishes", () => {
  test("immediately unblocks the next jobs of several ordering keys in one statement", async () => {
    const run = startOrdering({});
    await vi.advanceTimersByTimeAsync(100);
    run.ordering.unblock(a);
    run.ordering.unblock(b);
    run.ordering.unblock(a);
    await vi.advanceTimersByTimeAsync(5);
    expect(run.unblockCalls).toEqual([{ keys: [a, b], atMs: expect.closeTo(100, -1) }]);
    expect(run.freed()).toBe(1);
    await vi.advanceTimersByTimeAsync(5_000);
    expect(run.unblockCalls).toHaveLength(1);
  });

  test.for([
    ["pull", "ada", [[orderingKey("ada (restart of sync)")]]],
    ["pull", null, []],
    ["report", "ada", []],
  ] as const)(
    'looks for a restart only after a "while open" job with a key (%s, %s)',
    async ([name, idempotencyKey, expected]) => {
      const run = startOrdering({});
      const job = { id: 1, queue: "default", name, idempotencyKey, orderingKey: null };
      run.ordering.afterJobEnd?.(job as ClaimedJob, "done");
      await vi.advanceTimersByTimeAsync(100);
      expect(run.unblockCalls.map(({ keys }) => keys)).toEqual(expected);
    },
  );

  test("checks an ordering key once more, 200 ms later, if it found no job to unblock", async () => {
    const run = startOrdering({ unblock: async (keys) => keys.filter(({ key }) => key === "b") });
    await vi.advanceTimersByTimeAsync(100);
    run.ordering.unblock(a);
    run.ordering.unblock(b);
    await vi.advanceTimersByTimeAsync(5_000);
    expect(run.unblockCalls.map(({ keys }) => keys)).toEqual([[a, b], [b]]);
    expect((run.unblockCalls[1]?.atMs ?? 0) - (run.unblockCalls[0]?.atMs ?? 0)).toBeCloseTo(
      200,
      -1,
    );
  });

  test("retries the statement that unblocks an ordering key's next job after reporting its error", async () => {
    const run = startOrdering({
      unblock: async (_, call) => {
        if (call === 1) throw new Error("no");
        return [];
      },
    });
    run.ordering.unblock(a);
    await vi.advanceTimersByTimeAsync(200);
    expect(run.unblockCalls.map(({ keys }) => keys)).toEqual([[a], [a]]);
    expect(run.errors).toEqual([new Error("no")]);
    expect(
      (run.unblockCalls[1]?.atMs ?? 0) - (run.unblockCalls[0]?.atMs ?? 0),
    ).toBeGreaterThanOrEqual(50);
  });

  test("rechecks of ordering keys and the periodic search still run when jobs finish continuously", async () => {
    const run = startOrdering({ statementMs: 20, unblock: async (keys) => keys });
    for (let n = 0; n < 2_500; n += 1) {
      run.ordering.unblock(orderingKey(`${n}`));
      await vi.advanceTimersByTimeAsync(10);
    }
    const unblockTimes = (key: string) =>
      run.unblockCalls
        .filter(({ keys }) => keys.some((each) => each.key === key))
        .map(({ atMs }) => atMs);
    const [first = 0, second = 0, ...more] = unblockTimes("1000");
    expect(first).toBeLessThan(10_050);
    expect(second - first).toBeGreaterThanOrEqual(200);
    expect(second - first).toBeLessThan(270);
    expect(more).toEqual([]);
    expect(run.searches.length).toBeGreaterThanOrEqual(3);
  });

  test("a stopping worker still unblocks the next job of the finished job's ordering key", async () => {
    const run = startOrdering({});
    await vi.advanceTimersByTimeAsync(100);
    run.ordering.unblock(a);
    const ended = run.tasks.finish();
    await vi.advanceTimersByTimeAsync(5);
    await ended;
    expect(run.unblockCalls.map(({ keys }) => keys)).toEqual([[a]]);
  });
});

describe("the periodic search for ordering keys to unblock", () => {
  test("searches at startup and then periodically", async () => {
    const run = startOrdering({});
    await vi.advanceTimersByTimeAsync(60_000);
    expect(run.searches[0]?.atMs).toBeLessThan(10);
    expect(run.searches.length).toBeGreaterThanOrEqual(5);
    expect(run.searches.length).toBeLessThanOrEqual(7);
  });

  test("reads the next page of keys without a pause if most of the last page needed unblocking", async () => {
    const run = startOrdering({
      search: (call) => ({
        scannedKeys: 10,
        unblocked: call < 3 ? 10 : 1,
        next: call < 4 ? orderingKey(`${call}`) : null,
      }),
    });
    await vi.advanceTimersByTimeAsync(40);
    expect(run.searches.map(({ after }) => after?.key)).toEqual([undefined, "1", "2"]);
    await vi.advanceTimersByTimeAsync(5_000);
    expect(run.searches.map(({ after }) => after?.key)).toEqual([undefined, "1", "2", "3"]);
    expect(run.freed()).toBe(4);
  });

  test("runs only a few times if the worker is woken 100 times in quick succession", async () => {
    const run = startOrdering({});
    await vi.advanceTimersByTimeAsync(1_000);
    for (let n = 0; n < 100; n += 1) {
      run.ordering.onWake?.();
      await vi.advanceTimersByTimeAsync(1);
    }
    expect(run.searches.length).toBeGreaterThanOrEqual(2);
    expect(run.searches.length).toBeLessThanOrEqual(4);
  });

  test("runs again if the worker is woken while the search is in progress", async () => {
    const run = startOrdering({ statementMs: 20 });
    await vi.advanceTimersByTimeAsync(10);
    run.ordering.onWake?.();
    await vi.advanceTimersByTimeAsync(5_000);
    expect(run.searches.map(({ atMs }) => atMs)).toEqual([
      expect.closeTo(0, -1),
      expect.closeTo(200, -2),
    ]);
  });

  test("when triggered explicitly, keeps the worker busy until all ordering keys have been checked", async () => {
    const run = startOrdering({
      statementMs: 10,
      search: (call) => ({ next: call < 3 ? orderingKey(`${call}`) : null }),
    });
    await vi.advanceTimersByTimeAsync(5);
    expect(run.tasks.hasWork()).toBe(false);
    run.tasks.runNow(["unblock"]);
    await vi.advanceTimersByTimeAsync(20);
    expect(run.tasks.hasWork()).toBe(true);
    await vi.advanceTimersByTimeAsync(20);
    expect(run.tasks.hasWork()).toBe(false);
    expect(run.searches.map(({ after }) => after?.key)).toEqual([undefined, undefined, "2"]);
  });

  test("runs again after a second if another transaction had locked an ordering key", async () => {
    const run = startOrdering({ search: (call) => ({ lockedKeys: call === 1 ? 1 : 0 }) });
    await vi.advanceTimersByTimeAsync(5_000);
    const [, second = 0, ...more] = run.searches.map(({ atMs }) => atMs);
    expect(second).toBeGreaterThanOrEqual(950);
    expect(second).toBeLessThan(1_300);
    expect(more).toEqual([]);
  });
});
