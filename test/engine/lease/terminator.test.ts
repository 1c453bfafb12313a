import { expect, test, vi } from "vitest";
import { defer } from "../../../src/engine/lease/deferred.js";
import type { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { advance, DONE, hang, type SimulationOptions, simulateWorker } from "./fixture.js";

test("a timeout or a cancellation settles a job at once if nothing depends on its handler", async () => {
  const { lifecycle, claim, settle } = simulateWorker({
    definition: { timeoutMs: 500 },
    limits: { default: {} },
  });
  const [slow, cancelled] = [claim(), claim({ id: 2 })];
  slow.ensureStepTracker().stepStarted("pay", { startedAtMs: 0 });
  slow.ensureStepTracker().stepFinished();
  lifecycle.cancel(cancelled);
  lifecycle.cancel(claim({ id: 3, orderingKey: "unstarted" }));
  claim({ id: 4 });
  await advance(499);
  expect(settle()).toEqual(["2 cancel", "3 cancel"]);
  await advance(1);
  expect(settle()).toEqual(["1 retry"]);
  expect(cancelled.abortReason?.message).toContain("it was cancelled.");
  expect(slow.abortReason).toMatchObject({
    code: "ATTEMPT_TIMED_OUT",
    message: 'Job 1 ("report"), attempt 1: it exceeded its timeout of 500 ms.',
  });
});

interface Dependency extends SimulationOptions {
  readonly orderingKey?: string;
  readonly begin?: (leased: LeasedJob) => void;
}

test.for<[string, Dependency]>([
  ["a commit in flight", { begin: (leased) => leased.recordCommit("committing") }],
  [
    "a step in flight",
    { begin: (leased) => leased.ensureStepTracker().stepStarted("pay", { startedAtMs: 0 }) },
  ],
  ["a deferred function", { begin: (leased) => defer([leased], hang, undefined) }],
  ["a whenCancelled job", { definition: { whenCancelled: "undo" } }],
  ["an ordering key", { orderingKey: "a" }],
  ["a concurrency limit", { limits: { default: { running: 2 } } }],
])(
  "an aborted job with %s is settled once its handler returns or is stuck",
  async ([, { orderingKey = null, begin, ...options }]) => {
    const { lifecycle, claim, finish, settle } = simulateWorker(options);
    const [cancelled, slow] = [claim({ orderingKey }), claim({ id: 2, orderingKey })];
    for (const leased of [cancelled, slow]) begin?.(leased);
    lifecycle.cancel(cancelled);
    lifecycle.timeOut(slow);
    await advance(5_049);
    expect(settle()).toEqual([]);
    await finish(cancelled, { kind: "cancel" });
    await advance(1);
    expect(settle()).toEqual(["1 cancel", "2 retry"]);
  },
);

test("during an outage, keeps waiting for a stuck handler only if its lease is lost", async () => {
  const canWrite = vi.fn<() => boolean>(() => false);
  const { lifecycle, claim, finish, settle } = simulateWorker({ connections: { canWrite } });
  const leased = claim();
  lifecycle.expire(leased, "deadline");
  lifecycle.cancel(claim({ id: 2, orderingKey: "a" }));
  await advance(5_050);
  expect([settle(), lifecycle.availableCapacity().free]).toEqual([["2 cancel"], 2]);
  canWrite.mockReturnValue(true);
  await advance(50);
  expect(settle()).toEqual(["1 lost"]);
  await finish(leased);
  expect(settle()).toEqual([]);
});

test("emits job.done once even if the handler runs long after its commit", async () => {
  const { lifecycle, claim, finish, eventsOf } = simulateWorker();
  const leased = claim();
  leased.recordCommit("committed");
  lifecycle.timeOut(leased);
  await advance(5_050);
  expect(eventsOf("job.done")).toHaveLength(1);
  await finish(leased, { kind: "committed" });
  expect(eventsOf("job.done")).toHaveLength(1);
});

test.for([
  ["it times out", 60_000, 60_000],
  ["15 minutes have passed", null, 900_000],
  ["its lease is lost", null, 6_000],
] as const)(
  "delays the whenCancelled job while the cancelled handler keeps running, until %s",
  ([until, timeoutMs, afterMs]) => {
    const { lifecycle, renewer, claim, settle } = simulateWorker({
      definition: { whenCancelled: "undo", timeoutMs },
    });
    renewer.stop();
    const leased = claim();
    lifecycle.cancel(leased);
    const settleAfter = (ms: number): readonly string[] => {
      vi.advanceTimersByTime(ms);
      lifecycle.evictStalledJobs(performance.now());
      return settle();
    };
    expect([0, afterMs - 1].flatMap(settleAfter)).toEqual([]);
    expect(lifecycle.availableCapacity().free).toBe(2);
    if (until === "its lease is lost") lifecycle.expire(leased, "renewal");
    expect(settleAfter(1)).toEqual(["1 cancel"]);
  },
);

test.for([
  ["the handler", [], undefined],
  ["a deferred function", ["1 done"], DONE],
  ["a deferred function after the around hook", ["1 done"], DONE],
  ["the around hook", ["1 release"], DONE],
  ["the around hook", ["1 cancel"], { kind: "cancel" }],
] as const)(
  "if %s hangs at shutdown, writes %j and cleans up",
  async ([what, written, outcome]) => {
    const { lifecycle, claim, finish, settle } = simulateWorker();
    const leased = claim();
    const cleanUp = vi.fn<() => void>();
    defer([leased], cleanUp, undefined);
    if (what.includes("around")) leased.ensureHookState().enterAroundHook({});
    if (what.includes("after")) leased.ensureHookState().exitAroundHook();
    if (outcome !== undefined) {
      defer([leased], hang, undefined);
      await finish(leased, outcome);
    }
    lifecycle.abortAll();
    await lifecycle.abandonAtShutdown(leased);
    expect(settle()).toEqual(written);
    expect(cleanUp).toHaveBeenCalledOnce();
  },
);
