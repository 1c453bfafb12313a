import { describe, expect, test, vi } from "vitest";
import { createWakeableTimer, DeadlineError, sleep } from "../../../src/base/time.js";
import type { TransactionEnd } from "../../../src/db/drivers/transact.js";
import type { Executor, PgDatabase, PgTransaction, Row } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import type { WriteTransactionConnection } from "../../../src/db/transactions/write-transaction.js";
import { BackgroundTasks } from "../../../src/engine/background-tasks.js";
import type { CommitStatus } from "../../../src/engine/commit/commit-status.js";
import type { GuardedWork } from "../../../src/engine/commit/guarded-transaction.js";
import { JobTransactionRunner } from "../../../src/engine/commit/job-transaction.js";
import { attemptError, type LeasedJob } from "../../../src/engine/lease/leased-job.js";
import type { RunOutput } from "../../../src/engine/lease/run-output.js";
import { createPoolMonitor } from "../../../src/engine/pool-monitor.js";
import { FailJob } from "../../../src/errors.js";
import { createGate } from "../../support/fixture.js";
import { createTestContext } from "../../support/worker-context.js";
import {
  codedError,
  errorWith,
  LEASE_MS,
  labelOf,
  leaseJob,
  useFakeClock,
} from "../attempt/attempt-fixture.js";

const outage = codedError("ECONNREFUSED");

interface Setup {
  /** Called at the start of each try. */
  readonly connect?: () => Promise<void>;
  readonly callback?: () => unknown;
  readonly output?: Partial<RunOutput>;
  readonly work?: Partial<GuardedWork<unknown>>;
  /** The app's wrapper of `db.transaction`. */
  readonly wrap?: (call: () => Promise<unknown>) => Promise<unknown>;
  readonly link?: Partial<WriteTransactionConnection>;
  readonly end?: Partial<TransactionEnd>;
  /** What the rows say if the commit is in doubt. */
  readonly status?: CommitStatus["status"];
  readonly backend?: Row;
  readonly leaseMs?: number;
  readonly jobs?: readonly LeasedJob[];
}

/** Starts a transaction on a fake pool and clock. */
function begin({ wrap = (call) => call(), status = "none", ...setup }: Setup) {
  useFakeClock();
  const onRetry = vi.fn<() => void>();
  const callback = vi.fn<() => unknown>(setup.callback ?? (() => 1));
  const limitsMs: number[] = [];
  const pool = createPoolMonitor({
    ...createTestContext(),
    db: {} as PgDatabase,
    writeTransactions: { run: () => Promise.reject(outage) },
    shortestLeaseMs: LEASE_MS,
    onAvailable() {},
  });
  const runner = new JobTransactionRunner({
    pool,
    tables: tableNames(),
    workerConnection: { run: async () => (setup.backend ? [setup.backend] : []) },
    writeTransactions: {
      async run(limitMs, work) {
        await setup.connect?.();
        limitsMs.push(limitMs());
        const link = {
          isLost: () => false,
          role: "none",
          ...setup.link,
        } as WriteTransactionConnection;
        const value = await wrap(() => work({} as PgTransaction, link));
        return { value, isCommitCertain: true, ...setup.end };
      },
    },
    getCommitStatus: async () => ({ status }),
    getQueueRole: async () => "worker",
    reportError: onRetry,
  });
  const leased = {
    definition: { leaseMs: setup.leaseMs ?? LEASE_MS },
    leasedAtMs: performance.now(),
    abortReason: undefined,
    jobs: setup.jobs ?? [],
    output: setup.output as RunOutput | undefined,
  };
  const result = runner.run(leased, {
    effect: (_tx, _executor, callApp) => callApp(callback),
    evidence: vi.fn<() => never>(),
    ...setup.work,
  });
  return { pool, result, leased, callback, onRetry, limitsMs };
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
  expect(onRetry).toHaveBeenCalledWith("begin", outage, expect.any(Number));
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

const never = (): Promise<void> => createGate().opened;
const rejecting = (error: Error) => (): Promise<never> => Promise.reject(error);

describe("a long wait for a connection", () => {
  const passLeases = (count: number) => vi.advanceTimersByTimeAsync(count * LEASE_MS);
  const committed = { status: "committed", result: 1 };

  test("pauses claims after one lease, until a transaction begins", async () => {
    const { pool, result } = begin({ connect: () => sleep(9 * LEASE_MS) });
    await passLeases(0.9);
    expect(pool.isAvailable()).toBe(true);
    await passLeases(0.2);
    expect([pool.isAvailable(), pool.isBroken()]).toEqual([false, false]);
    await passLeases(8);
    expect([pool.isAvailable(), await result]).toEqual([true, committed]);
  });

  test.for([
    ["silence", never],
    ["node-postgres", rejecting(new Error("timeout exceeded when trying to connect"))],
    ["postgres.js", rejecting(codedError("QUEUE_TIMEOUT", ""))],
    ["Drizzle", rejecting(new Error("pool acquire timed out: all 1 are checked out."))],
    ["PgBouncer", rejecting(codedError("08P01", "query_wait_timeout"))],
    ["our deadline", rejecting(new DeadlineError("begin"))],
  ] as const)("ends ten leases after the last transaction began: %s", async ([, connect]) => {
    const { pool, result } = begin({ connect });
    await passLeases(5);
    pool.onBegin();
    await passLeases(9.9);
    expect(pool.isBroken()).toBe(false);
    await passLeases(0.2);
    const error = errorWith("within 300000 ms. The pool of db or the server has no free");
    expect([pool.isBroken(), await result]).toEqual([true, { status: "none", error }]);
  });

  test("is a fault if a connection failed during it, or up to a lease before", async () => {
    const { pool, result } = begin({ connect: never });
    await passLeases(2);
    pool.onConnectionError(outage);
    await passLeases(0.9);
    expect(await result).toEqual({ status: "none", error: outage });
    expect(pool.findFault(performance.now(), LEASE_MS)).toBe(outage);
    await passLeases(0.2);
    expect(pool.findFault(performance.now(), LEASE_MS)).toBeUndefined();
  });

  test("makes the worker unready after ten leases, even if its job has timed out", async () => {
    useFakeClock();
    const tasks = new BackgroundTasks({ createWakeableTimer, onError() {} });
    const writeTransactions = { run: () => new Promise<never>(() => {}) };
    const options = { tasks, writeTransactions, shortestLeaseMs: LEASE_MS, onAvailable() {} };
    const pool = createPoolMonitor({ ...createTestContext(), db: {} as PgDatabase, ...options });
    tasks.start();
    pool.pauseClaims(1);
    void pool.check([]);
    await passLeases(9);
    expect(pool.isBroken()).toBe(false);
    await passLeases(2);
    expect(pool.isBroken()).toBe(true);
  });

  test("moves on from a dead connection while other transactions begin", async () => {
    const connect = vi.fn<() => Promise<void>>().mockImplementationOnce(never);
    const { pool, result } = begin({ connect });
    await passLeases(9);
    pool.onBegin();
    expect(connect).toHaveBeenCalledOnce();
    await passLeases(2);
    expect(await result).toEqual(committed);
  });

  test.for([outage, codedError("25006")])(
    "outlasts $code if the job has one attempt",
    async (error) => {
      const job = leaseJob({ maxAttempts: 1 });
      job.markHandlerCalled();
      const connect = vi.fn<() => Promise<void>>(rejecting(error));
      const { pool, result } = begin({ connect, jobs: [job] });
      await passLeases(12);
      expect([pool.isBroken(), job.abortReason]).toEqual([true, undefined]);
      connect.mockResolvedValue();
      await passLeases(1);
      expect([pool.isBroken(), await result]).toEqual([false, committed]);
    },
  );
});

const statement = (text: string) => ({ name: text, text, values: [] });
const guard = async (tx: Executor): Promise<void> => void (await tx.run(statement("guard")));
const connectionLost = errorWith("The connection was lost during commit");

test.for([
  ["ATTEMPT_TIMED_OUT", false],
  ["JOB_CANCELLED", true],
] as const)("after %s on a dead pool, claims go on: %s", async ([code, isAvailable]) => {
  const { pool, leased } = begin({ connect: never });
  Object.assign(leased, { abortReason: codedError(code) });
  await vi.advanceTimersByTimeAsync(400);
  expect(pool.isAvailable()).toBe(isAvailable);
});

test("the callback does not start once the worker has stopped waiting", async () => {
  const { result, callback } = begin({ connect: () => sleep(11 * LEASE_MS) });
  await vi.advanceTimersByTimeAsync(12 * LEASE_MS);
  expect([(await result).status, callback.mock.calls]).toEqual(["none", []]);
});

test("a transaction that has begun outlasts a lease and a shutdown", async () => {
  const { pool, result, leased } = begin({ callback: () => sleep(2 * LEASE_MS) });
  await vi.advanceTimersByTimeAsync(1.5 * LEASE_MS);
  expect(pool.isAvailable()).toBe(true);
  Object.assign(leased, { abortReason: codedError("WORKER_STOPPING") });
  await vi.advanceTimersByTimeAsync(LEASE_MS);
  expect(await result).toEqual({ status: "committed" });
});

test.for([
  [undefined, 29_000],
  [5_000, 5_000],
])("a second into the lease, a limit of %s becomes %i ms", async ([limitMs, expected]) => {
  const { limitsMs } = begin({ connect: () => sleep(1_000), work: { limitMs } });
  await vi.advanceTimersByTimeAsync(1_000);
  expect(limitsMs).toEqual([expected]);
});

describe("the result of a transaction", () => {
  const [own, translated] = [new Error("Own."), new Error("Translated.")];
  const leaseLost = attemptError(leaseJob(), "LEASE_LOST", "it ended.");
  const [idle, terminated] = [codedError("25P03"), codedError("57P01")];
  const [conflict, assertion] = [codedError("40001"), codedError("22P02", "drizzle_queue: no")];
  const final = new FailJob("The connection is closed.");
  const hides: Setup = { wrap: (call) => call().catch(() => {}) };
  const throws = (error: Error): Setup => ({
    wrap: (call) => Promise.allSettled([call()]).then(rejecting(error)),
  });
  const fails = (error: Error): Setup => ({ callback: rejecting(error) });
  const hookFails = (error: Error): Setup => ({ work: { effect: rejecting(error) } });
  const guardFails = (error: Error): Setup => ({
    work: { guard },
    link: { runBeforeCommit: () => sleep(1).then(rejecting(error)) },
    status: "committed",
  });
  const dropsAfter = (ms: number, error: Error): Setup => ({
    callback: never,
    wrap: (call) => Promise.race([call(), sleep(ms).then(rejecting(error))]),
  });
  const inDoubt = { end: { isCommitCertain: false, explainRollback: () => own } };
  const unconfirmed = errorWith("its commit could not be confirmed");
  const advice = (cause: Error): unknown =>
    errorWith("failed. Inside commit, query with tx", { cause, code: Object(cause).code });

  test.for<[string, unknown, ...Setup[]]>([
    ["a wrapper hides the callback's error", own, fails(own), hides],
    ["a wrapper translates it", translated, fails(own), throws(translated)],
    ["a wrapper translates a lost lease", leaseLost, fails(leaseLost), throws(translated)],
    ["a wrapper queries after the error", own, fails(own), throws(codedError("25P02"))],
    ["our own assertion rolls back", own, fails(own), throws(assertion)],
    ["a wrapper skips the callback", unconfirmed, { wrap: async () => 1 }],
    ["a wrapper hides a failed COMMIT", unconfirmed, { callback() {}, end: { value: undefined } }],
    ["the driver can explain the rollback", own, inDoubt],
    ["the server rejects a pipelined guard", conflict, guardFails(conflict), throws(translated)],
    ["the guard is never sent", own, guardFails(conflict), { work: { guard: rejecting(own) } }],
    ["a wrapper hides a lost response", outage, guardFails(outage), { status: "none" }],
    ["the server reports an idle timeout", advice(idle), dropsAfter(1, idle)],
    ["the connection drops at that timeout", advice(outage), dropsAfter(LEASE_MS, outage)],
    ["it drops earlier", outage, dropsAfter(LEASE_MS - 1, outage)],
    ["the server gives another reason", terminated, dropsAfter(LEASE_MS, terminated)],
    ["a wrapper throws that late", own, dropsAfter(LEASE_MS, own)],
    ["a wrapper fails the job that late", final, dropsAfter(LEASE_MS, final)],
    ["another connection was idle", idle, fails(idle)],
    ["beforeCommit cannot reach another service", outage, hookFails(outage)],
    ["a query of beforeCommit fails", conflict, hookFails(conflict)],
    ["the server is read-only", codedError("25006"), { connect: rejecting(codedError("25006")) }],
  ])("is an error, without a retry, if %s", async ([, error, ...setups]) => {
    const { result, onRetry } = begin(Object.assign({}, ...setups));
    await vi.advanceTimersByTimeAsync(2 * LEASE_MS);
    expect([await result, onRetry.mock.calls]).toEqual([{ status: "none", error }, []]);
  });

  test.for<[string, unknown, Setup]>([
    ["the server shuts down", terminated, hookFails(terminated)],
    ["ROLLBACK fails", outage, { ...hookFails(own), ...throws(outage) }],
    ["the connection is lost", connectionLost, { link: { isLost: () => true } }],
  ])("is a retry if, before the callback, %s", async ([, error, setup]) => {
    const { onRetry } = begin(setup);
    await vi.advanceTimersByTimeAsync(1);
    expect(onRetry.mock.calls).toEqual([["begin", error, expect.any(Number)]]);
  });

  const committed = { status: "committed", result: 1 };
  test.for<[string, Setup, object, unknown[]]>([
    ["a wrapper resolves", { ...inDoubt, status: "committed" }, committed, []],
    [
      "the guard's response is lost",
      { ...guardFails(outage), ...throws(outage) },
      committed,
      [["commit", outage]],
    ],
    [
      "work without a callback may have committed",
      { ...throws(outage), work: { effect: () => 1 }, status: "unknown" },
      { status: "unknown", error: outage },
      [],
    ],
  ])("is left to the rows if %s", async ([, setup, expected, reported]) => {
    const { result, onRetry } = begin(setup);
    await vi.advanceTimersByTimeAsync(2 * LEASE_MS);
    expect([await result, onRetry.mock.calls]).toEqual([expected, reported]);
  });

  test("is that of the call that committed, if a wrapper calls again", async () => {
    const callback = vi.fn<() => unknown>().mockReturnValueOnce(1).mockRejectedValue(leaseLost);
    const { result } = begin({ callback, wrap: (call) => call().then(call), status: "committed" });
    expect([await result, vi.getTimerCount()]).toEqual([committed, 0]);
  });
});

test.for([
  ["gone", 0, 1],
  ["receiving", 3_001, 1],
  ["receiving", 3_000, 0],
  ["working", 3_001, 0],
] as const)(
  "a backend that is %s for %i ms is aborted %i times",
  async ([activity, forMs, count]) => {
    const abort = vi.fn<() => void>();
    const backend = { activity, for_ms: forMs };
    begin({ callback: never, link: { abort, backendPid: 1 }, backend, leaseMs: 3_000 });
    await vi.advanceTimersByTimeAsync(2_000);
    expect(abort.mock.calls).toEqual(count === 0 ? [] : [[connectionLost]]);
  },
);

test.for([
  ["none", "with", "ours restore_original_role guard"],
  ["worker", "with", "ours restore_original_role guard swap_roles"],
  ["worker", "without", "ours"],
  ["tenant", "with", "save_role worker swap_roles ours swap_roles swap_roles guard swap_roles"],
  ["tenant", "without", "save_role worker swap_roles swap_roles ours swap_roles swap_roles"],
] as const)("under the role %s, work %s a guard sends: %s", async ([role, kind, expected]) => {
  const sent: unknown[] = [];
  const run: Executor["run"] = async (each) => {
    sent.push(labelOf(each), ...each.values);
    // A switch returns a row only if the roles differ.
    return role === "none" ? [] : [{}];
  };
  const effect = (_: unknown, tx: Executor): unknown => tx.run(statement("ours"));
  const work = kind === "with" ? { effect, guard } : { effect };
  await begin({ link: { role, executor: { run } }, work }).result;
  expect(sent.join(" ")).toBe(expected);
});
