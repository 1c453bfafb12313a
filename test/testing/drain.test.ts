import { expect, test } from "vitest";
import { createWakeableTimer } from "../../src/base/time.js";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import type { NextDue } from "../../src/engine/next-due.js";
import { createWorkMonitor } from "../../src/engine/workload.js";
import { createTestDrain } from "../../src/testing/drain-jobs.js";
import { createJobRecorder } from "../../src/testing/drain-log.js";
import { toNextDueOptions } from "../../src/worker/find-next-due.js";
import { createTestContext } from "../support/worker-context.js";

const served = toNextDueOptions(
  { jobs: {}, limits: {}, messages: {} },
  { queues: ["default"], names: ["work"] },
);
const attempt = (jobId: number) => ({
  jobId,
  jobName: "work",
  queue: "default",
  attempt: 1,
  leaseVersion: 1,
});

/**
 * Creates a drain on a stub database. Each query for remaining work gets its result from the next
 * function in `steps`.
 */
function createStubbedDrain(steps: readonly ((simulate: WorkerSimulator) => Partial<NextDue>)[]) {
  const timer = createWakeableTimer();
  const log = createJobRecorder(timer.wake);
  let jobs = 0;
  let awaitInFlightClaims = Promise.resolve();
  const simulate: WorkerSimulator = {
    claimed(id) {
      jobs += 1;
      log.event({ type: "job.claimed", ...attempt(id), workerId: "w" });
    },
    claims(claimFinished) {
      awaitInFlightClaims = claimFinished;
    },
    done: (id) => log.event({ type: "job.done", ...attempt(id), durationMs: 1, by: "handler" }),
  };
  let queryCount = 0;
  const executor: Executor = {
    async run() {
      const step = steps[queryCount];
      queryCount += 1;
      if (step === undefined) throw new Error(`asked ${queryCount} times`);
      const first = (step(simulate).jobsMs ?? Infinity) / 1_000;
      return [{ found: JSON.stringify({ needs: [], now: 0, first, schedules: [0, null] }) }];
    },
  };
  const worker = {
    id: "w",
    start: async () => undefined,
    stop: async () => ({ released: 0, abandoned: [] }),
    health: () => expect.unreachable(),
    async [Symbol.asyncDispose]() {},
  };
  const tables = tableNames();
  const workload = createWorkMonitor(
    createTestContext(),
    { hasWork: () => log.leased().length > 0, flushDelayedReleases: () => undefined },
    {
      claimed: () => ({ claims: 0, jobs }),
      isPolling: () => false,
      awaitInFlightClaims: () => awaitInFlightClaims,
    },
  );
  const deps = { worker, workload: () => workload, executor, tables, served, log, timer };
  const time = {
    fastForwards: false,
    begin: () => Promise.resolve(),
    jump: () => Promise.resolve(false),
  };
  const drain = createTestDrain({ ...deps, time });
  return { drain, log, queryCount: () => queryCount };
}

interface WorkerSimulator {
  claimed(id: number): void;
  done(id: number): void;
  /** Simulates a claim that is in flight until the promise resolves. */
  claims(claimFinished: Promise<void>): void;
}

const jobsDueNow = { jobsMs: 0 };

test("the drain ends when no job is due or leased", async () => {
  const { drain, queryCount } = createStubbedDrain([() => ({})]);
  await drain.run();
  expect(queryCount()).toBe(1);
});

test("a drain keeps querying for due jobs until there are none", async () => {
  const { drain, queryCount } = createStubbedDrain([
    () => jobsDueNow,
    () => jobsDueNow,
    () => ({}),
  ]);
  await drain.run();
  expect(queryCount()).toBe(3);
});

test("a drain checks for due jobs again if a job ran during its last check and may have enqueued another", async () => {
  const { drain, queryCount } = createStubbedDrain([
    ({ claimed, done }) => {
      claimed(1);
      done(1);
      return {};
    },
    () => ({}),
  ]);
  await drain.run();
  expect(queryCount()).toBe(2);
});

test("the drain checks for due work again if a job was claimed during its previous check", async () => {
  const { drain, queryCount } = createStubbedDrain([
    (simulate) => {
      simulate.claims(
        new Promise(setImmediate).then(() => {
          simulate.claimed(1);
          simulate.done(1);
        }),
      );
      return {};
    },
    () => ({}),
  ]);
  await drain.run();
  expect(queryCount()).toBe(2);
});

test("the drain sends no queries while it waits for running jobs to finish", async () => {
  let end = (): void => {};
  const { drain, queryCount } = createStubbedDrain([
    ({ claimed, done }) => {
      claimed(1);
      claimed(2);
      end = () => {
        done(1);
        setImmediate(() => done(2));
      };
      setImmediate(() => end());
      return {};
    },
    () => ({}),
  ]);
  await drain.run();
  expect(queryCount()).toBe(2);
});

test("end() stops the drain although a job is still running", async () => {
  const { drain, log } = createStubbedDrain([
    ({ claimed }) => {
      claimed(1);
      setImmediate(() => drain.end());
      return jobsDueNow;
    },
  ]);
  await drain.run();
  expect(log.leased()).toEqual([{ id: 1, name: "work", state: "running" }]);
});
