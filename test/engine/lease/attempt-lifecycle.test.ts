import { defineJob, defineJobs, type QueueEvent } from "drizzle-queue";
import { describe, expect, test } from "vitest";
import { z } from "zod";
import type { Outcome } from "../../../src/engine/attempt/outcome.js";
import type { ClaimedJob, ClaimResult } from "../../../src/engine/claim/result.js";
import type { WorkerFeature } from "../../../src/engine/context.js";
import type { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { AttemptLifecycle, type RunJob } from "../../../src/engine/lease/lifecycle.js";
import { PerPool } from "../../../src/engine/slot-pools.js";
import { claimedJob, claimResult } from "../../support/claims.js";
import { type ContextOverrides, createTestContext } from "../../support/worker-context.js";

const jobAtLeaseVersion = (leaseVersion: number) =>
  claimedJob({
    attempts: leaseVersion,
    leaseVersion,
    expiredLeases: leaseVersion - 1,
    isRecovered: leaseVersion > 1,
  });

const resultWithJob = (job: ClaimedJob) => claimResult({ jobs: [job], hasScanned: true });

interface StuckAttempt {
  readonly leased: LeasedJob;
  readonly lifecycle: AttemptLifecycle;
}

/**
 * Creates an `AttemptLifecycle` with test helpers. `take` passes it a claim result, as the claim
 * loop does.
 */
function createLifecycle({ runJob, ...overrides }: ContextOverrides & { readonly runJob: RunJob }) {
  const context = createTestContext(overrides);
  const ends: string[] = [];
  const feature: WorkerFeature = { afterJobEnd: ({ id }, end) => void ends.push(`${id} ${end}`) };
  const lifecycle = new AttemptLifecycle(context, [feature], runJob);
  const createdAtMs = performance.now();
  const take = (result: ClaimResult, sentAfterMs: number, free: number): readonly LeasedJob[] => {
    const jobs = lifecycle.accept(result, createdAtMs + sentAfterMs);
    lifecycle.queueForSlots(jobs, free);
    return jobs;
  };
  return Object.assign(lifecycle, {
    all: context.leasedJobs.all,
    ids: context.leasedJobs.ids,
    take,
    ends,
  });
}

test("calls the afterJobEnd hook once per job, whatever the outcome", async () => {
  const events: string[] = [];
  const lifecycle = createLifecycle({
    async runJob(leased) {
      leased.start(performance.now());
      return { kind: leased.job.id === 1 ? "committed" : "cancel" };
    },
    emitsPerJobEvents: false,
    emit: (event) => void events.push(`${"jobId" in event && event.jobId} ${event.type}`),
  });
  const job = (id: number): ClaimedJob => claimedJob({ id });
  const [cancelled, blocked] = [job(6), job(7)];
  const answer = claimResult({
    jobs: [job(1), job(2), job(3), cancelled, blocked],
    ended: [
      { ...job(4), outcome: "failed" },
      { ...job(5), outcome: "cancelled" },
    ],
  });
  const rejected = new Map([
    [cancelled, "cancel"],
    [blocked, "release"],
  ] as const);
  lifecycle.take(lifecycle.omitRejectedJobs(answer, rejected), 0, 3);
  await lifecycle.idle();
  lifecycle.outcomes.onResult(lifecycle.outcomes.take(Infinity) ?? [], new Map([[3, "lost"]]));
  expect(lifecycle.ends.toSorted().join()).toBe(
    "1 committed,2 cancel,3 lost,4 fail,5 cancel,6 cancel,7 release",
  );
  expect(
    events
      .filter((event) => event.includes("job."))
      .toSorted()
      .join(),
  ).toBe("2 job.cancelled,4 job.failed,5 job.cancelled,6 job.cancelled");
  expect(lifecycle.ids()).toEqual([]);
});

test("aborts the running attempt if the same worker claims the job again", () => {
  const running: LeasedJob[] = [];
  const events: QueueEvent[] = [];
  const lifecycle = createLifecycle({
    // The handler never returns.
    runJob: (leased) => {
      leased.start(performance.now());
      running.push(leased);
      return new Promise(() => {});
    },
    emit: (event) => events.push(event),
  });
  lifecycle.take(resultWithJob(jobAtLeaseVersion(1)), 0, 2);
  lifecycle.take(resultWithJob(jobAtLeaseVersion(2)), 1, 1);
  expect(running.map(({ phase }) => phase)).toEqual(["finished", "running"]);
  expect(running.map(({ abortReason }) => abortReason?.code)).toEqual(["LEASE_LOST", undefined]);
  expect(events.filter(({ type }) => type === "lease.lost")).toMatchObject([{ leaseVersion: 1 }]);
  expect([...lifecycle.all()].map(({ job }) => job.leaseVersion)).toEqual([2]);
});

test("reports no lost lease if a retry is claimed before the previous outcome is acknowledged", async () => {
  const events: QueueEvent[] = [];
  const lifecycle = createLifecycle({
    runJob: async (leased) => {
      leased.start(performance.now());
      return { kind: "retry", delayMs: 0, error: {} };
    },
    emit: (event) => events.push(event),
  });
  lifecycle.take(resultWithJob(jobAtLeaseVersion(1)), 0, 2);
  await lifecycle.idle();
  const batch = lifecycle.outcomes.take(performance.now()) ?? [];
  lifecycle.take(resultWithJob({ ...jobAtLeaseVersion(2), isRecovered: false }), 1, 2);
  lifecycle.outcomes.onResult(batch, new Map());
  expect(events.map(({ type }) => type)).toEqual(["job.claimed", "job.claimed", "attempt.errored"]);
  expect([...lifecycle.all()].map(({ job }) => job.leaseVersion)).toEqual([2]);
});

test("counts each unstarted job released at shutdown once, even if a late claim returns it again", async () => {
  const lifecycle = createLifecycle({
    settings: { concurrency: new PerPool(1) },
    async runJob(leased) {
      leased.start(performance.now());
      return { kind: "release" };
    },
  });
  const claim = (leaseVersion: number, ids: number[]) =>
    lifecycle.take(claimResult({ jobs: ids.map((id) => claimedJob({ id, leaseVersion })) }), 0, 1);
  claim(1, [1, 2]);
  lifecycle.close();
  await lifecycle.idle();
  lifecycle.outcomes.onResult(lifecycle.outcomes.take(performance.now()) ?? [], new Map());
  expect(lifecycle.releasedCount()).toBe(1);

  claim(2, [1, 2, 3]);
  expect(lifecycle.outcomes.size()).toBe(3);
  expect(lifecycle.releasedCount()).toBe(2);
});

test.each([
  ["is settled at once", false],
  ["counts toward a concurrency limit until its handler returns", true],
])("a job that timed out %s", async (_, isBounded) => {
  let endHandler = (): void => {};
  const lifecycle = createLifecycle({
    limits: isBounded ? { default: { running: 1 } } : {},
    runJob(leased) {
      leased.start(performance.now());
      return new Promise((resolve) => {
        endHandler = () => resolve({ kind: "retry", delayMs: 0, error: {} });
      });
    },
  });
  lifecycle.take(resultWithJob(jobAtLeaseVersion(1)), 0, 2);
  for (const leased of lifecycle.all()) lifecycle.timeOut(leased);
  expect(lifecycle.outcomes.size()).toBe(isBounded ? 0 : 1);
  endHandler();
  await lifecycle.idle();
  expect(lifecycle.outcomes.size()).toBe(1);
});

describe("lease expiry", () => {
  /** Starts one job whose handler runs until the test calls `end`. */
  function startJob(overrides: ContextOverrides = {}) {
    const events: QueueEvent[] = [];
    let endHandler = (_outcome: Outcome): void => {};
    const lifecycle = createLifecycle({
      runJob(running) {
        running.start(performance.now());
        return new Promise((resolve) => {
          endHandler = resolve;
        });
      },
      emit: (event) => events.push(event),
      ...overrides,
    });
    lifecycle.take(resultWithJob(jobAtLeaseVersion(1)), 0, 2);
    const [leased] = lifecycle.all();
    if (leased === undefined) throw new Error("Expected a leased job.");
    const outcomes = () =>
      (lifecycle.outcomes.take(performance.now() + 10) ?? []).map(({ outcome }) => outcome.kind);
    const types = () => events.map(({ type }) => type);
    return { lifecycle, leased, outcomes, types, end: (outcome: Outcome) => endHandler(outcome) };
  }

  test("aborts the handler once, but still writes its outcome if it completes", async () => {
    const { lifecycle, leased, outcomes, types, end } = startJob();
    lifecycle.expire(leased, "deadline");
    lifecycle.expire(leased, "deadline");
    expect(leased.abortReason?.code).toBe("LEASE_LOST");
    expect(lifecycle.ids()).toEqual([leased.job.id]);
    end({ kind: "done", result: null, by: "handler" });
    await lifecycle.idle();
    expect(outcomes()).toEqual(["done"]);
    expect(types()).toEqual(["job.claimed", "lease.lost"]);
  });

  test("keeps the outcome of a handler that has already returned, and does not emit lease.lost", async () => {
    const { lifecycle, leased, outcomes, types, end } = startJob();
    end({ kind: "done", result: null, by: "handler" });
    await lifecycle.idle();
    lifecycle.expire(leased, "deadline");
    expect(outcomes()).toEqual(["done"]);
    expect(types()).toEqual(["job.claimed"]);
  });

  test("returns a prefetched job to the queue if its lease expires before the handler starts", () => {
    const { lifecycle, outcomes } = startJob({ settings: { concurrency: new PerPool(1) } });
    lifecycle.take(resultWithJob({ ...jobAtLeaseVersion(1), id: 2 }), 0, 0);
    for (const leased of lifecycle.all())
      if (leased.phase === "waiting") lifecycle.expire(leased, "deadline");
    expect(outcomes()).toEqual(["release"]);
  });

  test("keeps waiting for a handler that ignores its abort signal while the database is unreachable", async () => {
    let isUnreachable = true;
    const { lifecycle, leased, outcomes, end } = startJob({
      connections: { canWrite: () => !isUnreachable },
    });
    lifecycle.expire(leased, "deadline");
    lifecycle.evictStalledJobs(0);
    lifecycle.evictStalledJobs(5_000);
    expect(lifecycle.availableCapacity().free).toBe(2);
    expect(outcomes()).toEqual([]);
    isUnreachable = false;
    lifecycle.evictStalledJobs(5_050);
    expect(outcomes()).toEqual(["lost"]);
    end({ kind: "done", result: null, by: "handler" });
    await lifecycle.idle();
    expect(outcomes()).toEqual([]);
  });
});

test("emits job.done once even if the handler runs long after its commit", async () => {
  const types: string[] = [];
  let endHandler = (): void => {};
  const lifecycle = createLifecycle({
    runJob(leased) {
      leased.start(performance.now());
      leased.recordCommit("committed");
      return new Promise((resolve) => {
        endHandler = () => resolve({ kind: "committed" });
      });
    },
    emit: ({ type }) => types.push(type),
  });
  lifecycle.take(resultWithJob(jobAtLeaseVersion(1)), 0, 2);
  for (const leased of lifecycle.all()) lifecycle.timeOut(leased);
  lifecycle.evictStalledJobs(0);
  lifecycle.evictStalledJobs(5_000);
  expect(types).toEqual(["job.claimed", "handler.stuck", "job.done"]);
  endHandler();
  await lifecycle.idle();
  expect(types).toEqual(["job.claimed", "handler.stuck", "job.done"]);
});

test.each([
  ["it times out", ({ leased }: StuckAttempt) => leased.start(performance.now() - 60_000)],
  [
    "its lease is lost",
    ({ leased, lifecycle }: StuckAttempt) => lifecycle.expire(leased, "renewal"),
  ],
])("delays the whenCancelled job while the cancelled handler keeps running, until %s", (_, end) => {
  const payload = z.object({});
  const lifecycle = createLifecycle({
    jobs: defineJobs({
      report: defineJob({ payload, timeoutMs: 60_000, whenCancelled: "undo" }),
      undo: defineJob({ payload: z.unknown() }),
    }),
    runJob(leased) {
      leased.start(performance.now());
      return new Promise(() => {});
    },
  });
  const [leased] = lifecycle.take(resultWithJob(jobAtLeaseVersion(1)), 0, 2);
  if (leased === undefined) throw new Error("Expected a started job.");
  lifecycle.cancel(leased);
  lifecycle.evictStalledJobs(0);
  lifecycle.evictStalledJobs(5_000);
  expect([lifecycle.outcomes.size(), lifecycle.availableCapacity().free]).toEqual([0, 2]);
  end({ leased, lifecycle });
  lifecycle.evictStalledJobs(5_050);
  expect(lifecycle.outcomes.take(Infinity)).toMatchObject([{ outcome: { kind: "cancel" } }]);
});

test.for([
  { attempts: 3, maxAttempts: 3, isIsolated: true },
  { attempts: 3, maxAttempts: 4, isIsolated: false },
  { attempts: 6, maxAttempts: 10, isIsolated: false },
  { attempts: 7, maxAttempts: 10, isIsolated: true },
])(
  "a suspected poison job runs without other suspects only if few attempts remain (attempt $attempts of $maxAttempts: $isIsolated)",
  ({ isIsolated, ...job }) => {
    const running: LeasedJob[] = [];
    const lifecycle = createLifecycle({
      runJob: (leased) => {
        leased.start(performance.now());
        running.push(leased);
        return new Promise(() => {});
      },
    });
    expect(lifecycle.availableCapacity().skipsPoisonJobs).toBe(false);
    lifecycle.take(
      resultWithJob({ ...jobAtLeaseVersion(3), ...job, expiredLeases: job.attempts - 1 }),
      0,
      2,
    );
    expect(lifecycle.availableCapacity().skipsPoisonJobs).toBe(true);
    for (const leased of running) leased.start(leased.startedAtMs - 2_000);
    expect(lifecycle.availableCapacity()).toMatchObject(
      isIsolated ? { skipsPoisonJobs: true } : { skipsPoisonJobs: false, hasRunningSuspect: true },
    );
  },
);

test("stops claiming while 10,000 outcomes are waiting to be written", async () => {
  const count = 10_000;
  const lifecycle = createLifecycle({
    settings: { concurrency: new PerPool(count) },
    runJob: async (leased) => {
      leased.start(performance.now());
      return { kind: "done", result: null, by: "handler" };
    },
  });
  const jobs = Array.from({ length: count }, (_, id) => ({ ...jobAtLeaseVersion(1), id }));
  lifecycle.take(claimResult({ jobs }), 0, count);
  await lifecycle.idle();
  const { outcomes } = lifecycle;
  outcomes.onError(outcomes.take(performance.now()) ?? [], new Error("permission denied"));
  expect(lifecycle.availableCapacity()).toMatchObject({ free: 0, prefetch: 0 });
  expect(lifecycle.hasFreeSlot()).toBe(false);
  outcomes.onResult(outcomes.take(performance.now()) ?? [], new Map());
  expect(lifecycle.availableCapacity().free).toBe(count);
  expect(lifecycle.hasFreeSlot()).toBe(true);
});

describe("a queue with its own slots", () => {
  /** Handlers of "video" never return. All others return at once. */
  function createWithVideoPool() {
    const lifecycle = createLifecycle({
      settings: { concurrency: new PerPool(2, new Map([["video", 1]])) },
      async runJob(leased) {
        leased.start(performance.now());
        if (leased.job.queue === "video") await new Promise(() => {});
        return { kind: "done", result: null, by: "handler" };
      },
    });
    const claim = (queue: string, length: number): readonly LeasedJob[] => {
      const jobs = Array.from({ length }, (_, id) => ({ ...jobAtLeaseVersion(1), id, queue }));
      const accepted = lifecycle.accept(claimResult({ jobs }), performance.now(), queue);
      lifecycle.queueForSlots(accepted, 1, queue);
      return accepted;
    };
    return { lifecycle, claim };
  }

  test("does not prefetch because another queue's handlers are fast", async () => {
    const { lifecycle, claim } = createWithVideoPool();
    claim("default", 100);
    await expect.poll(lifecycle.outcomes.size).toBe(100);
    expect(lifecycle.availableCapacity("default").prefetch).toBeGreaterThan(0);
    expect(lifecycle.availableCapacity("video")).toMatchObject({ free: 1, prefetch: 0 });
  });

  test("releases stalled jobs, and regains the slot of a stuck handler", () => {
    const { lifecycle, claim } = createWithVideoPool();
    claim("video", 2).slice(0, 1).forEach(lifecycle.cancel);
    lifecycle.evictStalledJobs(performance.now() + 1_001);
    expect(lifecycle.outcomes.take(Infinity)).toMatchObject([
      { outcome: { kind: "cancel" } },
      { outcome: { kind: "release" } },
    ]);
    expect(["video", "default"].map(lifecycle.hasFreeSlot)).toEqual([false, true]);
    lifecycle.evictStalledJobs(performance.now() + 7_000);
    expect(lifecycle.countHandlers()).toEqual({ runningHandlers: 0, stuckHandlers: 1 });
    expect(lifecycle.hasFreeSlot("video")).toBe(true);
  });
});
