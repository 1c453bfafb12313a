import { expect, onTestFinished, test, vi } from "vitest";
import type { PgDatabase, PgTransaction } from "../../../src/db/executor.js";
import type { WriteTransactionConnection } from "../../../src/db/write-transaction.js";
import { createGuardedTransaction } from "../../../src/engine/attempt/guarded-transaction.js";
import type { RunOutput } from "../../../src/engine/lease/run-output.js";
import { createPoolMonitor } from "../../../src/engine/pool-monitor.js";
import { createGate } from "../../support/fixture.js";
import { createTestContext } from "../../support/worker-context.js";

const LEASE_MS = 30_000;
const outage = Object.assign(new Error("connect ECONNREFUSED"), { code: "ECONNREFUSED" });

/** Starts a transaction on a fake pool and clock. `connect` is called at the start of each try. */
function begin(setup: {
  readonly connect?: () => Promise<void>;
  readonly callback?: () => number;
  readonly output?: Partial<RunOutput>;
}) {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] });
  onTestFinished(() => void vi.useRealTimers());
  const onRetry = vi.fn<() => void>();
  const callback = vi.fn<() => number>(setup.callback ?? (() => 1));
  const pool = createPoolMonitor({
    ...createTestContext(),
    db: {} as PgDatabase,
    transact: vi.fn<() => never>(),
    shortestLeaseMs: LEASE_MS,
    onAvailable() {},
  });
  const transact = createGuardedTransaction({
    pool,
    db: {} as PgDatabase,
    workerConnection: { run: async () => [] },
    async transact(_db, _limitMs, work) {
      await setup.connect?.();
      const link = { isLost: () => false, role: "none" } as WriteTransactionConnection;
      return { value: await work({} as PgTransaction, link), isCommitCertain: true };
    },
    getCommitStatus: vi.fn<() => never>(),
    getQueueRole: vi.fn<() => never>(),
    reportError: onRetry,
  });
  const leased = {
    definition: { leaseMs: LEASE_MS },
    leasedAtMs: performance.now(),
    abortReason: undefined,
    jobs: [],
    output: setup.output as RunOutput | undefined,
  };
  const result = transact(leased, {
    effect: (_tx, _executor, callOnce) => callOnce(callback),
    evidence: vi.fn<() => never>(),
  });
  return { pool, result, leased, callback, onRetry };
}

test("does not retry the transaction if storing the job's output fails", async () => {
  const error = new Error("Storing the output timed out.");
  const { result, onRetry } = begin({
    output: { flush: async () => {}, flushInTransaction: () => Promise.reject(error) },
  });
  expect(await result).toEqual({ status: "none", error });
  expect(onRetry).not.toHaveBeenCalled();
});

test("does not run the callback if the job's earlier output cannot be stored", async () => {
  const error = new Error("Storing the output timed out.");
  const { result, callback } = begin({ output: { flush: () => Promise.reject(error) } });
  expect(await result).toEqual({ status: "none", error });
  expect(callback).not.toHaveBeenCalled();
});

test("retries during an outage, and then runs the callback once", async () => {
  const connect = vi.fn<() => Promise<void>>();
  connect.mockRejectedValueOnce(outage).mockRejectedValueOnce(outage);
  const { result, callback, onRetry } = begin({ connect });
  await vi.advanceTimersByTimeAsync(LEASE_MS);
  expect(await result).toEqual({ status: "committed", result: 1 });
  expect([onRetry.mock.calls.length, callback.mock.calls.length]).toEqual([2, 1]);
});

test("does not run the callback again if the server terminates its session", async () => {
  const error = Object.assign(new Error("terminating connection"), { code: "57P01" });
  const { result, callback } = begin({
    callback() {
      throw error;
    },
  });
  await vi.advanceTimersByTimeAsync(2 * LEASE_MS);
  expect(await result).toEqual({ status: "none", error });
  expect(callback).toHaveBeenCalledOnce();
});

test("gives up once an outage has lasted as long as a lease", async () => {
  const { result } = begin({ connect: () => Promise.reject(outage) });
  const onEnd = vi.fn<(end: unknown) => void>();
  void result.then(onEnd);
  await vi.advanceTimersByTimeAsync(LEASE_MS - 1);
  expect(onEnd).not.toHaveBeenCalled();
  await vi.advanceTimersByTimeAsync(1_000);
  expect(onEnd).toHaveBeenCalledWith({ status: "none", error: outage });
});

test("an aborted attempt stops waiting for a connection, and does not use one that arrives later", async () => {
  const pool = createGate();
  const connect = vi.fn<() => Promise<void>>(() => pool.opened).mockRejectedValueOnce(outage);
  const { result, leased, callback } = begin({ connect });
  await vi.advanceTimersByTimeAsync(1_000);
  const abortReason = new Error("Cancelled.");
  Object.assign(leased, { abortReason });
  await vi.advanceTimersByTimeAsync(1_000);
  expect(await result).toEqual({ status: "none", error: abortReason });
  pool.open();
  await vi.advanceTimersByTimeAsync(1_000);
  expect([connect.mock.calls.length, callback.mock.calls.length]).toEqual([2, 0]);
});

test.for(["ends", "is overtaken"])("waits behind a long commit until it %s", async (then) => {
  const { pool, result } = begin({ connect: () => createGate().opened });
  const endEarlierCommit = pool.onBegin(performance.now() - 1);
  await vi.advanceTimersByTimeAsync(3 * LEASE_MS);
  expect(pool.isAvailable()).toBe(true);
  if (then === "ends") endEarlierCommit();
  else pool.onBegin(performance.now());
  await vi.advanceTimersByTimeAsync(LEASE_MS / 4);
  expect([pool.isAvailable(), (await result).status]).toEqual([false, "none"]);
});
