import { defineJob } from "drizzle-queue";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { createLeaseRenewer } from "../../../src/engine/lease/renewal.js";
import { sendWithRetry } from "../../../src/features/steps/step-rules.js";
import { claimedJob } from "../../support/claims.js";
import { createTestContext, stubConnection } from "../../support/worker-context.js";

beforeEach(() =>
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance", "Date"] }),
);
afterEach(() => vi.useRealTimers());

const job = claimedJob({ name: "note" });

type KeeperArgs = Parameters<typeof createLeaseRenewer>;

interface KeeperOverrides
  extends Partial<KeeperArgs[1]>,
    Partial<Pick<KeeperArgs[0], "reportError">> {
  readonly leasedJobs: () => readonly LeasedJob[];
  readonly renew: KeeperArgs[2];
  /** Called when a clock jump causes the renewal connection to be reopened. */
  readonly onJump?: () => void;
}

const noop = (): void => {};

const createStubbedKeeper = ({
  leasedJobs,
  renew,
  onJump = noop,
  reportError = noop,
  ...lifecycle
}: KeeperOverrides) =>
  createLeaseRenewer(
    createTestContext({
      leasedJobs: { all: leasedJobs },
      reportError,
      connections: { renewal: { ...stubConnection, disconnectIfIdle: onJump } },
    }),
    {
      isEmpty: () => false,
      expire: noop,
      timeOut: noop,
      cancel: noop,
      evictStalledJobs: noop,
      ...lifecycle,
    },
    renew,
  );

test("retries failed renewals with backoff, and gives up when the lease expires", async () => {
  const leased = new LeasedJob(
    job,
    defineJob({ payload: z.object({}), leaseMs: 9_000 }),
    performance.now(),
  );
  const retryDelays: number[] = [];
  const lost: [LeasedJob, string, number][] = [];
  let leasedJobs: LeasedJob[] = [leased];
  let calls = 0;
  const keeper = createStubbedKeeper({
    leasedJobs: () => leasedJobs,
    renew: () => {
      calls += 1;
      return Promise.reject(new Error("remaining connection slots are reserved"));
    },
    expire: (expiredJob, noticedBy) => {
      lost.push([expiredJob, noticedBy, performance.now()]);
      expiredJob.markFinished();
      leasedJobs = [];
    },
    isEmpty: () => leasedJobs.length === 0,
    reportError: (_statement, _error, retryInMs = 0) => retryDelays.push(retryInMs),
  });
  const startedAt = performance.now();
  keeper.watch();
  await vi.advanceTimersByTimeAsync(2_900);
  expect(calls).toBe(0);
  await vi.advanceTimersByTimeAsync(7_000);
  keeper.stop();
  expect(calls).toBeGreaterThan(5);
  expect(calls).toBeLessThan(14);
  expect(retryDelays.slice(0, 3).map((ms) => Math.floor(Math.log2(ms / 50)))).toEqual([1, 2, 3]);
  expect(Math.max(...retryDelays)).toBeLessThanOrEqual(1_200);
  expect(lost).toHaveLength(1);
  expect(lost[0]?.[1]).toBe("deadline");
  expect((lost[0]?.[2] ?? 0) - startedAt).toBeGreaterThanOrEqual(9_000);
  expect((lost[0]?.[2] ?? 0) - startedAt).toBeLessThan(9_100);
});

test("counts a renewed lease from the request, however late the response arrives", async () => {
  const leaseMs = 9_000;
  const leased = new LeasedJob(
    job,
    defineJob({ payload: z.object({}), leaseMs }),
    performance.now(),
  );
  let sentAtMs = 0;
  const renew = vi
    .fn<NonNullable<KeeperArgs[2]>>(() => new Promise(noop))
    .mockImplementationOnce(() => {
      sentAtMs = performance.now();
      return new Promise((resolve) => setTimeout(() => resolve(new Map()), 2_000));
    });
  const expiredAtMs: number[] = [];
  const keeper = createStubbedKeeper({
    leasedJobs: () => [leased],
    renew,
    expire: () => void expiredAtMs.push(performance.now()),
  });
  keeper.watch();
  await vi.advanceTimersByTimeAsync(2 * leaseMs);
  keeper.stop();
  // From this moment, the server may give the job to another worker.
  expect(expiredAtMs[0]).toBe(sentAtMs + leaseMs);
});

test.for([
  ["until the renewal succeeds", () => Promise.resolve(new Map()), 3_070],
  ["but not for long if it hangs", () => new Promise<never>(() => {}), 3_220],
] as const)(
  "steps pause their writes so that a blocked lease renewal can lock the row, %s",
  async ([, second, afterMs]) => {
    const leased = new LeasedJob(
      job,
      defineJob({ payload: z.object({}), leaseMs: 9_000 }),
      performance.now(),
    );
    const renew = vi
      .fn<NonNullable<KeeperArgs[2]>>(second)
      .mockResolvedValueOnce(new Map([[job.id, "busy"]]));
    const keeper = createStubbedKeeper({ leasedJobs: () => [leased], renew });
    keeper.watch();
    await vi.advanceTimersByTimeAsync(3_010);
    /** How many renewals were sent before the step. */
    let renewals = 0;
    void sendWithRetry(leased, async () => (renewals = renew.mock.calls.length));
    await vi.advanceTimersByTimeAsync(afterMs - 3_010);
    keeper.stop();
    expect(renewals).toBe(2);
  },
);

test("runs no timer while no job is leased, and resumes when a job arrives", async () => {
  let ticks = 0;
  let isIdle = false;
  const keeper = createStubbedKeeper({
    leasedJobs: () => [],
    renew: () => Promise.resolve(new Map()),
    isEmpty: () => isIdle,
    evictStalledJobs: () => {
      ticks += 1;
    },
  });
  keeper.watch();
  keeper.watch();
  await vi.advanceTimersByTimeAsync(520);
  expect(ticks).toBe(10);
  isIdle = true;
  await vi.advanceTimersByTimeAsync(60_000);
  expect(ticks).toBe(10);
  expect(vi.getTimerCount()).toBe(0);
  isIdle = false;
  keeper.watch();
  await vi.advanceTimersByTimeAsync(520);
  expect(ticks).toBe(20);
  keeper.stop();
  expect(vi.getTimerCount()).toBe(0);
});

/**
 * Creates a lease keeper for `count` jobs with one-second leases. The test resolves each renewal.
 */
function createKeeper(count: number) {
  const definition = defineJob({ payload: z.object({}), leaseMs: 1_000 });
  const leasedJobs = Array.from(
    { length: count },
    (_, id) => new LeasedJob(claimedJob({ name: "note", id }), definition, performance.now()),
  );
  const lost: LeasedJob[] = [];
  const renewed: number[] = [];
  const resolvers: (() => void)[] = [];
  const keeper = createStubbedKeeper({
    leasedJobs: () => leasedJobs,
    renew(_, __, leases) {
      renewed.push(leases.length);
      return new Promise((resolve) => resolvers.push(() => resolve(new Map())));
    },
    expire: (expiredJob) => lost.push(expiredJob),
  });
  return { keeper, leasedJobs, lost, renewed, resolvers };
}

test("keeps the lease if the renewal's response arrived while the event loop was blocked", async () => {
  const { keeper, lost, resolvers } = createKeeper(1);
  keeper.watch();
  await vi.advanceTimersByTimeAsync(400);
  expect(resolvers).toHaveLength(1);
  // Deliver the response like a socket read: after timers, but before the immediates that they
  // schedule.
  setImmediate(() => resolvers[0]?.());
  // Simulate a blocked event loop: the clock advances first, then the overdue timer fires.
  vi.spyOn(performance, "now").mockReturnValue(performance.now() + 700);
  vi.advanceTimersByTime(60);
  await new Promise((resolve) => setImmediate(resolve));
  keeper.stop();
  expect(lost).toEqual([]);
  vi.restoreAllMocks();
});

test("neither renews nor expires the lease of a committed job whose handler is still running", async () => {
  const { keeper, leasedJobs, lost, renewed } = createKeeper(1);
  for (const leased of leasedJobs) {
    leased.start(performance.now());
    leased.recordCommit("committed");
  }
  keeper.watch();
  await vi.advanceTimersByTimeAsync(3_000);
  keeper.stop();
  expect(renewed).toEqual([]);
  expect(lost).toEqual([]);
});

test("renews a large number of leases in back-to-back batches of 1,000", async () => {
  const { keeper, renewed, resolvers } = createKeeper(2_500);
  keeper.watch();
  await vi.advanceTimersByTimeAsync(351);
  for (let statement = 0; statement < 3; statement += 1) {
    resolvers.at(-1)?.();
    await new Promise((resolve) => setImmediate(resolve));
    await new Promise((resolve) => setImmediate(resolve));
  }
  keeper.stop();
  expect(renewed).toEqual([1_000, 1_000, 500]);
});

describe("a wall clock jump, as after system suspend", () => {
  /** Simulates a system suspend that starts right after a claim and lasts ten lease durations. */
  async function simulateSuspend(renewalResult: "lost" | undefined) {
    const definition = defineJob({ payload: z.object({}), leaseMs: 9_000 });
    const leased = new LeasedJob(job, definition, performance.now());
    leased.start(performance.now());
    const expired: string[] = [];
    let renewals = 0;
    let jumps = 0;
    const keeper = createStubbedKeeper({
      leasedJobs: () => [leased],
      renew() {
        renewals += 1;
        return Promise.resolve(new Map(renewalResult && [[leased.job.id, renewalResult]]));
      },
      expire: (_, noticedBy) => expired.push(noticedBy),
      onJump: () => {
        jumps += 1;
      },
    });
    keeper.watch();
    await vi.advanceTimersByTimeAsync(100);
    vi.setSystemTime(Date.now() + 90_000);
    await vi.advanceTimersByTimeAsync(100);
    keeper.stop();
    return { expired, renewals, jumps };
  }

  test("renews all leases immediately and aborts the handlers whose leases are lost", async () => {
    const { expired, jumps } = await simulateSuspend("lost");
    expect(new Set(expired)).toEqual(new Set(["renewal"]));
    expect(jumps).toBe(1);
  });

  test("aborts nothing if the renewal succeeds, since the clock may just have been adjusted", async () => {
    expect(await simulateSuspend(undefined)).toEqual({ expired: [], renewals: 1, jumps: 1 });
  });
});
