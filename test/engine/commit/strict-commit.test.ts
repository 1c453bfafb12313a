/** The races of a strict commit, which `isolation-level.test.ts` cannot time on a real server. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import type { Executor, Row } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import type { GuardedWork } from "../../../src/engine/commit/guarded-transaction.js";
import { JobTransactionRunner } from "../../../src/engine/commit/job-transaction.js";
import { lastStrictCommit } from "../../../src/engine/commit/strict-commit.js";
import type { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { createGate } from "../../support/fixture.js";
import { createTestContext } from "../../support/worker-context.js";
import { codedError, errorWith, labelOf, leaseJob } from "../attempt/attempt-fixture.js";

/** By connection and statement. Any other statement returns the job's row. */
type Responses = Readonly<Record<string, readonly Row[] | Error>>;

function setUp(responses: Responses = {}) {
  const sent: string[] = [];
  const connect = (name: string): Executor => ({
    async run(statement) {
      const key = `${name} ${labelOf(statement)}`;
      if (!key.includes("_role")) sent.push(key);
      const response = responses[key] ?? [{ id: "1" }];
      if (response instanceof Error) throw response;
      return response;
    },
  });
  const reportError = vi.fn<() => void>();
  const link = { executor: connect("tx"), role: "none", isLost: () => false };
  const runner = new JobTransactionRunner({
    writeTransactions: {
      run: async (_, work) => ({
        value: await work({} as never, link as never),
        isCommitCertain: true,
      }),
    },
    pool: { ...createTestContext().pool, onBegin() {} },
    getQueueRole: async () => "none",
    getCommitStatus: vi.fn<() => never>(),
    tables: tableNames(),
    isolationLevel: "serializable",
    workerConnection: connect("worker"),
    reportError,
  });
  const leased = leaseJob();
  const commit = (effect: GuardedWork<unknown>["effect"], isolationLevel?: "read committed") =>
    runner.run(leased, {
      effect,
      isolationLevel,
      async guard() {},
      evidence: vi.fn<() => never>(),
    });
  return { leased, commit, reportError, sent };
}

const leaseLost = errorWith("wrote nothing", { code: "LEASE_LOST" });
const conflict = codedError("40001");
test.for<[string, number, Responses, unknown]>([
  ["the job was taken", 0, { "worker locate_jobs": [], "tx locate_jobs": [] }, leaseLost],
  ["its row keeps changing", 20, { "tx lock_jobs": conflict }, conflict],
  ["the callback has a conflict", 1, {}, conflict],
])("if %s, the commit fails after %i tries to lock", async ([, tries, responses, error]) => {
  const { commit, sent } = setUp(responses);
  expect(await commit(() => Promise.reject(conflict))).toEqual({ status: "none", error });
  expect(sent.filter((key) => key === "tx lock_jobs")).toHaveLength(tries);
});

const renew = (leased: LeasedJob): void => leased.renewLease(leased.leasedAtMs + 1);
test.for<[string, string[], (leased: LeasedJob) => unknown]>([
  ["is not due", [], () => {}],
  ["is renewed", ["tx renew", "worker renew"], renew],
  ["is renewed and then lost", [], (leased) => [renew(leased), leased.loseLease()]],
])("a lease that %s under the lock is written by %j", async ([, renewals, meanwhile]) => {
  const error = codedError("ECONNRESET");
  const { leased, commit, reportError, sent } = setUp({ "worker renew": error });
  const end = await commit((_tx, _executor, _callApp, lockedIds) => {
    meanwhile(leased);
    return [lockedIds, leased.isInStrictCommit];
  });
  expect(end).toEqual({ status: "committed", result: [new Set([1]), true] });
  expect(leased.isInStrictCommit).toBe(false);
  const afterLock = sent.slice(sent.indexOf("tx lock_jobs") + 1);
  expect(afterLock).toEqual(["tx avoid_table_scans", ...renewals]);
  expect(reportError.mock.calls).toEqual(renewals.length > 0 ? [["renew", error]] : []);
});

test("parallel steps overlap, except that a strict one runs alone", async () => {
  const { leased, commit } = setUp();
  leased.ensureStepTracker();
  expect(lastStrictCommit(leased)).toBeUndefined();
  let started = "";
  const gates = new Map(["a", "b", "S", "c", "d"].map((name) => [name, createGate()]));
  const commits = [...gates].map(([name, { opened }]) => {
    const effect = (): Promise<void> => {
      started += name;
      return opened;
    };
    return commit(effect, name === "S" ? undefined : "read committed");
  });
  void lastStrictCommit(leased)?.then(() => (started += "."));
  for (const [ending, expected] of Object.entries({ b: "ab", a: "abS", S: "abS.cd" })) {
    gates.get(ending)?.open();
    await nextTurn();
    expect(started).toBe(expected);
  }
  // An open commit keeps setting timers, which the next files in this process would count.
  for (const gate of gates.values()) gate.open();
  await Promise.all(commits);
});
