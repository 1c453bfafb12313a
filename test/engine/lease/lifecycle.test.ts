import { describe, expect, test, vi } from "vitest";
import { withResolvers } from "../../../src/base/with-resolvers.js";
import type { Outcome } from "../../../src/engine/attempt/outcome.js";
import type { WorkerContext } from "../../../src/engine/context.js";
import { defer } from "../../../src/engine/lease/deferred.js";
import type { RunOutput } from "../../../src/engine/lease/run-output.js";
import { PerPool } from "../../../src/engine/slot-pools.js";
import { claimedJob, claimResult } from "../../support/claims.js";
import { advance, manyJobs, simulateWorker } from "./fixture.js";

test.for([true, false])(
  "reports the end of each job once, whatever the outcome (with a listener: %s)",
  async (hasListener) => {
    const { lifecycle, context, claim, finish, settle, ends, eventsOf } = simulateWorker(
      hasListener ? { emitsPerJobEvents: false } : { emit: undefined },
    );
    await finish(claim({ id: 1, isRecovered: true }), { kind: "committed" });
    await finish(claim({ id: 2 }), { kind: "cancel" });
    await finish(claim({ id: 3 }));
    const rejected = new Map([
      [claimedJob({ id: 7 }), "cancel"],
      [claimedJob({ id: 8 }), "release"],
    ] as const);
    const result = claimResult({
      jobs: [...rejected.keys(), claimedJob({ id: 9, isProcessed: true })],
      ended: [
        { ...claimedJob({ id: 4 }), outcome: "failed" },
        { ...claimedJob({ id: 5 }), outcome: "cancelled" },
        { ...claimedJob({ id: 6 }), outcome: "failing" },
      ],
    });
    expect(lifecycle.accept(lifecycle.omitRejectedJobs(result, rejected), 0)).toEqual([]);
    expect(settle([3, "lost"])).toEqual(["2 cancel", "3 done", "6 fail", "9 done"]);
    expect(ends.toSorted().join()).toBe(
      "1 committed,2 cancel,3 lost,4 fail,5 cancel,6 fail,7 cancel,8 release,9 done",
    );
    expect(context.leasedJobs.ids()).toEqual([]);
    if (!hasListener) return;

    const message = "The lease of the last attempt expired.";
    const error = { name: "AttemptError", code: "LEASE_EXPIRED", message };
    expect(eventsOf("job.failed")).toMatchObject([4, 6].map((jobId) => ({ jobId, error })));
    expect(eventsOf("job.cancelled")).toMatchObject([7, 5, 2].map((jobId) => ({ jobId })));
    expect(eventsOf("lease.expired")).toMatchObject(
      [1, 4, 5, 6].map((jobId) => ({ jobId, retried: jobId === 1 })),
    );
    expect(eventsOf("lease.lost")).toMatchObject([{ jobId: 3, noticedBy: "settle" }]);
    expect([...eventsOf("job.claimed"), ...eventsOf("job.done")]).toEqual([]);
  },
);

test("leaves a job without a definition alone", () => {
  const { lifecycle, claimAll } = simulateWorker();
  expect(claimAll([{ name: "unknown" }])).toEqual([]);
  lifecycle.settleWithoutRun(claimedJob({ name: "unknown" }), 0, { kind: "cancel" });
  expect(lifecycle.isEmpty()).toBe(true);
});

test("releases the unstarted jobs of a paused queue, including those of a late claim", () => {
  const { lifecycle, context, claimAll, settle } = simulateWorker();
  claimAll([...manyJobs(3), { id: 4, queue: "other" }]);
  context.pauses.update({ paused: ["default"] }, 0);
  lifecycle.releasePaused();
  claimAll([{ id: 5 }]);
  expect(settle()).toEqual(["3 release", "5 release"]);
  expect(lifecycle.releasedIds().length).toBe(0);
});

test.each([
  { pausedNames: ["report"], released: ["3 release", "5 release"] },
  { pausedNames: ["other"], released: [] },
])(
  "releases the unstarted jobs only if $pausedNames has their name",
  ({ pausedNames, released }) => {
    const { lifecycle, context, claimAll, settle } = simulateWorker();
    claimAll(manyJobs(3));
    context.pauses.update({ paused: [], pausedNames }, 0);
    lifecycle.releasePaused();
    claimAll([{ id: 5 }]);
    expect(settle()).toEqual(released);
  },
);

test("neither claims nor starts jobs while no transaction can begin", () => {
  const pool = { isAvailable: () => false } as WorkerContext["pool"];
  const { lifecycle, claim, settle } = simulateWorker({ pool });
  expect([claim().hasStarted, lifecycle.hasFreeSlot()]).toEqual([false, false]);
  expect(settle()).toEqual(["1 release"]);
});

test("keeps a slot for an overdue job of the same pool", async () => {
  const { claim, finish } = simulateWorker({ loops: { starvedPriority: () => 0 } });
  const [first, , third] = [claim(), claim({ id: 2 }), claim({ id: 3 })];
  await finish(first);
  expect(third.hasStarted).toBe(false);
});

test("tells features only of a snooze that throttles", async () => {
  const onThrottle = vi.fn<() => void>();
  const { claim, finish } = simulateWorker({ feature: { onThrottle } });
  await finish(claim({ id: 1 }), { kind: "snooze", delayMs: 1 });
  await finish(claim({ id: 2 }), { kind: "snooze", delayMs: 2, throttle: "queue" });
  expect(onThrottle.mock.calls).toMatchObject([[{ job: { id: 2 } }, { delayMs: 2 }]]);
});

test("holds back an outcome, and a shutdown, until the job's output is stored", async () => {
  const stored = withResolvers<Outcome>();
  const { lifecycle, claim, finish, settle } = simulateWorker({
    feature: { beforeOutcome: ({ job }) => (job.id === 2 ? undefined : stored.promise) },
  });
  for (const id of [1, 2, 3]) {
    const leased = claim({ id });
    if (id < 3) leased.attachOutput({} as RunOutput);
    await finish(leased);
  }
  expect(settle()).toEqual(["2 done", "3 done"]);
  const flushed = lifecycle.awaitExpectedOutcomes().then(() => settle());
  await advance(0);
  stored.resolve({ kind: "cancel" });
  expect(await flushed).toEqual(["1 cancel"]);
  await expect(lifecycle.awaitExpectedOutcomes()).resolves.toBeUndefined();
});

test("reports an error in expected work to its caller, while a shutdown waits for the rest", async () => {
  const { lifecycle } = simulateWorker({});
  const [failing, slow] = [withResolvers<void>(), withResolvers<void>()];
  const failed = lifecycle.expectOutcomes(failing.promise);
  void lifecycle.expectOutcomes(slow.promise);
  const onEnded = vi.fn<() => void>();
  const ended = lifecycle.awaitExpectedOutcomes().finally(onEnded);
  failing.reject(new Error("connection lost"));
  await expect(failed).rejects.toThrow("connection lost");
  await advance(0);
  expect(onEnded).not.toHaveBeenCalled();
  slow.resolve();
  await ended;
  await expect(lifecycle.awaitExpectedOutcomes()).resolves.toBeUndefined();
});

test("stops claiming while a thousand outcomes wait for their output", async () => {
  const stored = withResolvers<Outcome>();
  const { lifecycle, claim, finish } = simulateWorker({
    feature: { beforeOutcome: () => stored.promise },
  });
  for (const job of manyJobs(1_000)) {
    expect(lifecycle.hasFreeSlot()).toBe(true);
    const leased = claim(job);
    leased.attachOutput({} as RunOutput);
    await finish(leased);
  }
  expect(lifecycle.hasFreeSlot()).toBe(false);
  stored.resolve({ kind: "cancel" });
  await advance(0);
  expect(lifecycle.hasFreeSlot()).toBe(true);
});

test("a suspended job frees its slot once its deferred functions have finished", async () => {
  const { lifecycle, claim } = simulateWorker();
  const jobs = [claim(), claim({ id: 2 })] as const;
  defer([jobs[0]], () => undefined, undefined);
  for (const leased of jobs) lifecycle.suspend(leased, { kind: "wait", dueInMs: 1 });
  expect(lifecycle.countHandlers().runningHandlers).toBe(1);
  await advance(0);
  expect(lifecycle.countHandlers().runningHandlers).toBe(0);
});

describe("lease expiry", () => {
  test("aborts the handler once, but still writes its outcome if it completes", async () => {
    const { lifecycle, context, claim, finish, settle, eventsOf } = simulateWorker();
    const leased = claim();
    expect(lifecycle.hasWork()).toBe(true);
    lifecycle.expire(leased, "deadline");
    lifecycle.expire(leased, "deadline");
    expect(leased.abortReason?.code).toBe("LEASE_LOST");
    expect([context.leasedJobs.ids(), lifecycle.hasWork()]).toEqual([[1], false]);
    await finish(leased);
    expect([lifecycle.hasWork(), lifecycle.isEmpty()]).toEqual([true, false]);
    expect(settle()).toEqual(["1 done"]);
    expect(eventsOf("lease.lost")).toHaveLength(1);
  });

  test("releases a prefetched job and keeps a decided outcome, without lease.lost", async () => {
    const { lifecycle, claim, finish, settle, eventsOf } = simulateWorker();
    const [returned, , prefetched] = [claim(), claim({ id: 2 }), claim({ id: 3 })];
    lifecycle.expire(prefetched, "deadline");
    await finish(returned);
    lifecycle.expire(returned, "deadline");
    expect(settle()).toEqual(["3 release", "1 done"]);
    expect([prefetched.hasStarted, eventsOf("lease.lost")]).toEqual([false, []]);
  });

  test("is reported if the commit notices it first", async () => {
    const { claim, finish, eventsOf } = simulateWorker();
    await finish(claim(), { kind: "lost" });
    expect(eventsOf("lease.lost")).toMatchObject([{ noticedBy: "commit" }]);
  });
});

test.for([
  ["committed", ["1 lost", "1 committed"]],
  ["cancel", ["1 lost"]],
] as const)("only a commit overrules a takeover (%s)", async ([kind, expected]) => {
  const { claim, finish, settle, ends, wake } = simulateWorker();
  const former = claim();
  claim({ leaseVersion: 2 });
  expect(wake).toHaveBeenCalled();
  await finish(former, { kind });
  expect([settle(), ends]).toEqual([[], expected]);
});

test("reports a takeover once if both a claim and the write notice it", async () => {
  const { lifecycle, claim, finish, ends } = simulateWorker();
  await finish(claim());
  const batch = lifecycle.outcomes.take(Infinity) ?? [];
  claim({ leaseVersion: 2, isRecovered: true });
  lifecycle.outcomes.onResult(batch, new Map([[1, "lost"]]));
  expect(ends).toEqual(["1 lost"]);
});

describe("shutdown", () => {
  test("counts each unstarted job once, even if a late claim returns it again", async () => {
    const { lifecycle, claimAll, finish, settle } = simulateWorker();
    const jobs = claimAll(manyJobs(3));
    lifecycle.close();
    for (const leased of jobs) await finish(leased, { kind: "release" });
    expect(settle()).toEqual(["3 release", "1 release", "2 release"]);
    expect([lifecycle.releasedIds().length, lifecycle.hasFreeSlot()]).toEqual([1, false]);
    claimAll(manyJobs(4, { leaseVersion: 2 }));
    expect([settle().length, lifecycle.releasedIds().length]).toEqual([4, 2]);
  });

  test("can release a job whose handler is still running", async () => {
    const { lifecycle, claim, finish, settle, wake } = simulateWorker();
    const leased = claim();
    const onIdle = vi.fn<() => void>();
    void lifecycle.idle().then(onIdle);
    lifecycle.releaseRunning();
    await advance(0);
    expect(leased.abortReason?.message).toContain("the worker is stopping.");
    expect(wake).toHaveBeenCalled();
    expect([settle(), lifecycle.isEmpty(), onIdle.mock.calls]).toEqual([["1 release"], false, []]);
    await finish(leased);
    expect([settle(), lifecycle.isEmpty(), onIdle.mock.calls.length]).toEqual([[], true, 1]);
  });

  test("keeps a job that stopped for a drain's deadline leased until the drain ends", async () => {
    const { lifecycle, claim, finish, settle, wake } = simulateWorker();
    await finish(claim({ id: 1 }), { kind: "release", handOver: "deadline" });
    await finish(claim({ id: 2 }), { kind: "release", handOver: "timeout" });
    expect([settle(), lifecycle.hasWork()]).toEqual([["2 release"], false]);
    const late = claim({ id: 3 });
    wake.mockClear();
    lifecycle.close();
    lifecycle.flushDelayedReleases();
    expect(wake).toHaveBeenCalledOnce();
    await finish(late, { kind: "release", handOver: "deadline" });
    expect(settle()).toEqual(["1 release", "3 release"]);
  });
});

test("stops claiming while 10,000 outcomes are waiting to be written", () => {
  const { lifecycle, claimAll, settle } = simulateWorker({ loops: { wake: () => undefined } });
  claimAll(manyJobs(10_000, { isProcessed: true }));
  const { outcomes } = lifecycle;
  outcomes.onError(outcomes.take(performance.now()) ?? [], new Error("permission denied"));
  expect(lifecycle.availableCapacity()).toMatchObject({ free: 0, prefetch: 0 });
  expect(lifecycle.hasFreeSlot()).toBe(false);
  settle();
  expect([lifecycle.availableCapacity().free, lifecycle.hasFreeSlot()]).toEqual([2, true]);
});

describe("a queue with its own slots", () => {
  const settings = { concurrency: new PerPool(2, new Map([["video", 1]])) };

  test("prefetches only while its own handlers are fast", async () => {
    const { lifecycle, claim, claimAll, finish, settle } = simulateWorker({ settings });
    for (const job of manyJobs(40, { queue: "video" })) await finish(claim(job));
    settle();
    expect(lifecycle.availableCapacity("video").prefetch).toBeGreaterThan(0);
    expect(lifecycle.availableCapacity("default")).toMatchObject({ free: 2, prefetch: 0 });
    claimAll(manyJobs(2, { queue: "video" }));
    await advance(1_000);
    expect([settle(), lifecycle.availableCapacity("video").prefetch]).toEqual([["2 release"], 0]);
  });

  test("regains the slot of a stuck handler", async () => {
    const { lifecycle, claim } = simulateWorker({ settings });
    lifecycle.cancel(claim({ queue: "video" }));
    expect(["video", "default"].map(lifecycle.hasFreeSlot)).toEqual([false, true]);
    await advance(5_050);
    expect(lifecycle.countHandlers()).toEqual({ runningHandlers: 0, stuckHandlers: 1 });
    expect(lifecycle.hasFreeSlot("video")).toBe(true);
  });

  test("shares a batch of outcomes with other queues", async () => {
    const { lifecycle, claim, finish } = simulateWorker({ settings });
    const video = claim({ id: 2, queue: "video" });
    await finish(claim());
    expect(lifecycle.outcomes.take(performance.now())).toBeUndefined();
    await finish(video);
    expect(lifecycle.outcomes.take(performance.now())).toHaveLength(2);
  });
});
