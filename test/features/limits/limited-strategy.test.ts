import { describe, expect, test } from "vitest";
import type { CheckedLimits } from "../../../src/define/queue-limits.js";
import {
  type ClaimStrategies,
  createClaimStrategies,
} from "../../../src/engine/claim/strategies.js";
import { PerPool } from "../../../src/engine/slot-pools.js";
import type { LimitedRequest, LimitResult } from "../../../src/features/limits/sql.js";
import {
  createLimitedStrategies,
  storedLimitStrategies,
} from "../../../src/features/limits/strategy.js";
import { capacity } from "../../engine/claim/strategy-fixture.js";
import { claimedJob, claimResult } from "../../support/claims.js";

const POLL_MS = 60_000;

const strategyOptions = (queues: readonly string[], needsFastPolling = false) => ({
  workerId: "w",
  concurrency: new PerPool(10),
  queues,
  names: ["note"],
  leaseMs: 30_000,
  leaseMsByName: {},
  pollIntervalMs: POLL_MS,
  hasOtherConnection: true,
  needsFastPolling: () => needsFastPolling,
  leasedIds: () => [],
  hasPausedQueues: () => false,
});

function createStrategies(limits: CheckedLimits, queues = ["calls"]): ClaimStrategies {
  const options = strategyOptions(queues);
  const strategies = createClaimStrategies(options, createLimitedStrategies(options, limits));
  // A limited queue sends its first claim once it has a job.
  for (const queue of queues) strategies.wake(queue);
  return strategies;
}

/** Creates the claim strategy for the "calls" queue alone, without the poller. */
function createQueueStrategy(limits: CheckedLimits, needsFastPolling = false) {
  const [strategy] = createLimitedStrategies(strategyOptions(["calls"], needsFastPolling), limits);
  if (strategy === undefined) throw new Error("The queue has no limit.");
  return strategy;
}

/**
 * Simulates a claim that is sent at `nowMs` and returns a full result 1 ms later. Calls
 * `whileInFlight` in between.
 */
function claim(
  strategies: ClaimStrategies,
  nowMs: number,
  limitResult: Partial<LimitResult>,
  whileInFlight = (): void => undefined,
) {
  const request = strategies.next(nowMs, () => capacity);
  if (request === undefined) throw new Error(`No claim was due at ${nowMs} ms.`);
  whileInFlight();
  const limit = { capacity: 1, isBusy: false, isFull: false, waitUs: null, ...limitResult };
  const jobs = limit.capacity > 0 ? [claimedJob({ queue: "calls" })] : [];
  strategies.onResult(request, claimResult({ isFull: true, jobs, limit }), nowMs + 1);
  return request;
}

describe("a queue at its running limit", () => {
  const limits = { calls: { running: 1 } };

  test("sends no claim until one of this worker's jobs finishes or the next poll is due", () => {
    const strategies = createStrategies(limits);
    claim(strategies, 0, { isFull: true });
    expect(strategies.next(2, () => capacity)).toBeUndefined();
    expect(strategies.nextMs(() => capacity)).toBeGreaterThanOrEqual(POLL_MS);
    strategies.onCapacityFreed("another");
    expect(strategies.next(2, () => capacity)).toBeUndefined();
    strategies.onCapacityFreed("calls");
    expect(strategies.next(2, () => capacity)).toMatchObject({
      limit: { queue: "calls", running: 1 },
    });
  });

  test("claims again on a notification or poll, since other workers' jobs may have finished", () => {
    const strategies = createStrategies(limits);
    claim(strategies, 0, { capacity: 0, isFull: true });
    strategies.wake("another");
    expect(strategies.next(2, () => capacity)).toBeUndefined();
    strategies.wake("calls");
    claim(strategies, 2, { capacity: 0, isFull: true });
    expect(strategies.next(4, () => capacity)).toBeUndefined();
    strategies.claimNow();
    expect(strategies.next(4, () => capacity)).toBeDefined();
  });

  test("claims again if a job finished while the previous claim was in flight", () => {
    const strategies = createStrategies(limits);
    claim(strategies, 0, { isFull: true }, () => strategies.onCapacityFreed("calls"));
    expect(strategies.next(2, () => capacity)).toBeDefined();
  });

  test("claims immediately when a job finishes after a claim that found no capacity", () => {
    const strategies = createStrategies(limits);
    claim(strategies, 0, { capacity: 0, isFull: true });
    strategies.onCapacityFreed("calls");
    expect(strategies.nextMs(() => capacity)).toBeLessThanOrEqual(1);
  });
});

test("retries a claim after 10 to 25 ms if another claim had locked the queue", () => {
  const strategies = createStrategies({ calls: { running: 1 } });
  claim(strategies, 0, { capacity: 0, isBusy: true });
  expect(strategies.nextMs(() => capacity)).toBeGreaterThanOrEqual(11);
  expect(strategies.nextMs(() => capacity)).toBeLessThanOrEqual(26);
});

test("a queue at its rate limit postpones its next claim despite wake-ups, unless claimNow() is called", () => {
  const strategies = createStrategies({ calls: { starts: { count: 10, perMs: 1_000 } } });
  claim(strategies, 0, { waitUs: 700_500 });
  for (const wake of [
    strategies.wake,
    strategies.requestFullScan,
    () => strategies.onCapacityFreed("calls"),
  ]) {
    wake();
    // The strategy adds 15 ms so that pending starts can be confirmed.
    expect(strategies.nextMs(() => capacity)).toBe(716.5);
    expect(strategies.next(716, () => capacity)).toBeUndefined();
  }
  strategies.claimNow();
  expect(strategies.nextMs(() => capacity)).toBeLessThanOrEqual(1);
  // Very short waits are extended, so one claim can start several jobs.
  claim(strategies, 1_000, { waitUs: 10 });
  expect(strategies.nextMs(() => capacity)).toBeGreaterThanOrEqual(1_051);
});

test("without notifications, polls a limited queue at most ten times per second", () => {
  const strategies = createQueueStrategy({ calls: { running: 5 } }, true);
  const request = strategies.next(0, capacity);
  if (request === undefined) throw new Error("No claim was due.");
  const limit = { capacity: 5, isBusy: false, isFull: false, waitUs: null };
  strategies.onResult(request, claimResult({ hasScanned: true, limit }), 0);
  expect(strategies.nextMs(capacity)).toBeGreaterThanOrEqual(100);
  expect(strategies.nextMs(capacity)).toBeLessThanOrEqual(120);
});

test("waits at most a minute between claims, even with a daily rate limit", () => {
  const strategies = createStrategies({ calls: { starts: { count: 10, perMs: 86_400_000 } } });
  claim(strategies, 0, { waitUs: 80_000_000_000 });
  expect(strategies.nextMs(() => capacity)).toBe(60_001);
});

test("a queue with a concurrency limit prefetches at most one job, and only while all slots are busy", () => {
  const requested = (free: number, prefetch: number) =>
    createStrategies({ calls: { running: 5 } }).next(0, () => ({ ...capacity, free, prefetch }));
  expect(requested(3, 100)).toMatchObject({ free: 3, prefetch: 0 });
  expect(requested(0, 100)).toMatchObject({ free: 0, prefetch: 1 });
  expect(requested(0, 0)).toBeUndefined();
});

test("reserves the next free slot for a due job that got none, unless its queue is at its concurrency limit", () => {
  const strategies = createStrategies({ calls: { running: 5 } });
  const passedOver = { position: { atUs: 0, id: 1 }, priority: 3, needsScan: false };
  const reservedPriority = (isFull: boolean) => {
    const request = strategies.next(0, () => capacity);
    if (request === undefined) throw new Error("No claim was due.");
    const limit = { capacity: 1, isBusy: false, isFull, waitUs: null };
    strategies.onResult(request, claimResult({ passedOver, needsAnotherClaim: true, limit }), 0);
    return strategies.starvedPriority();
  };
  expect(reservedPriority(false)).toBe(3);
  expect(reservedPriority(true)).toBeUndefined();
});

test("alternates claims between queues with and without limits, even if jobs are always waiting", () => {
  const strategies = createStrategies({ calls: { running: 500 }, mails: { running: 500 } }, [
    "default",
    "calls",
    "mails",
    "reports",
  ]);
  const queues = Array.from({ length: 6 }, (_, turn) => {
    const { queueCursors } = claim(strategies, turn * 2, {});
    return [...new Set(queueCursors.map(({ queue }) => queue))].toSorted().join(" and ");
  });
  const others = "default and reports";
  expect(queues).toEqual([others, "calls", "mails", others, "calls", "mails"]);
});

test("a notification triggers a claim only for its own queue", () => {
  const strategies = createStrategies({ calls: { running: 5 }, mails: { running: 5 } }, [
    "default",
    "calls",
    "mails",
  ]);
  const limit = { capacity: 5, isBusy: false, isFull: false, waitUs: null };
  /** Gives every due claim an empty result, and returns the queues that were claimed from. */
  const requested = (nowMs: number) => {
    const queues = new Set<string>();
    for (
      let request = strategies.next(nowMs, () => capacity);
      request;
      request = strategies.next(nowMs, () => capacity)
    ) {
      for (const queue of strategies.getRequestQueues(request)) queues.add(queue);
      strategies.onResult(
        request,
        claimResult({ hasScanned: request.scan !== undefined, limit }),
        nowMs,
      );
    }
    return [...queues].toSorted();
  };
  expect(requested(0)).toEqual(["calls", "default", "mails"]);
  strategies.wake("default");
  expect(requested(1_000)).toEqual(["default"]);
  strategies.wake("mails");
  expect(requested(2_000)).toEqual(["mails"]);
  strategies.wake();
  expect(requested(3_000)).toEqual(["calls", "default", "mails"]);
});

test("ignores the limit of a queue that the worker does not serve", () => {
  const strategies = createStrategies({ mails: { running: 1 } });
  expect(strategies.next(0, () => capacity)).not.toHaveProperty("limit");
});

test("a notification does not let a new job overtake older jobs in a limited queue", () => {
  const strategies = createStrategies({ calls: { running: 1 } }, ["calls", "default"]);
  for (
    let request = strategies.next(0, () => capacity);
    request;
    request = strategies.next(0, () => capacity)
  )
    strategies.onResult(request, claimResult({ hasScanned: request.scan !== undefined }), 0);
  expect(strategies.nextClaimById([{ id: 7, queue: "calls" }], 5, () => capacity)).toBeUndefined();
  expect(strategies.nextClaimById([{ id: 7, queue: "default" }], 5, () => capacity)).toMatchObject({
    ids: [7],
  });
});

describe("jobs with a limit key", () => {
  const limits = { calls: { running: 10, perKey: { running: 2 } } };

  test("reserves the next free slot if the last claim skipped a job for lack of one", () => {
    const strategies = createStrategies(limits);
    const full = { ...capacity, free: 0, prefetch: 1 };
    const passedOver = { priority: 5, needsScan: false, position: { atUs: 0, id: 1 } };
    const limit = { capacity: 1, isBusy: false, isFull: false, waitUs: null };
    const request = strategies.next(0, () => full);
    if (request === undefined) throw new Error("No claim was due.");
    strategies.onResult(request, claimResult({ limit, needsAnotherClaim: true, passedOver }), 1);
    expect(strategies.starvedPriority()).toBe(5);
    expect(strategies.next(2, () => ({ ...capacity, free: 1, prefetch: 0 }))).toMatchObject({
      limit: { perKey: 2 },
    });
  });

  test("applies the per-key limit saved in the database after perKey is removed from the app", () => {
    const rateOnly = { calls: { starts: { count: 5, perMs: 1_000 } } };
    const stored = { calls: { running: 2 }, mails: { running: 1 } };
    const strategies = storedLimitStrategies(strategyOptions(["calls"]), rateOnly, stored);
    expect(strategies.map((strategy) => strategy.next(0, capacity))).toMatchObject([
      { limit: { perKey: 2, running: 1_000, starts: 5 }, unindexedSearch: undefined },
    ]);
    expect(
      storedLimitStrategies(strategyOptions(["calls"]), limits, { calls: { running: 3 } }),
    ).toEqual([]);
  });

  test("waits longer between searches for jobs missing from the per-key index when those searches are slow", () => {
    const strategies = createQueueStrategy(limits);
    const second = { priority: 5, at: "2026-01-01T00:00:00+00:00", id: 1_000 };
    /**
     * Completes the due claim with 10 ms of server time, and returns the sweep page that it
     * requested.
     */
    const pageAt = (nowMs: number, nextPage: typeof second | null = null) => {
      const request: LimitedRequest | undefined = strategies.next(nowMs, capacity);
      if (request === undefined) throw new Error(`No claim was due at ${nowMs} ms.`);
      expect(request.limit?.perKey).toBe(2);
      const limitResult = { capacity: 1, isBusy: false, isFull: false, waitUs: null };
      const limit = { ...limitResult, unchecked: { found: 0, nextPage } };
      strategies.onResult(request, claimResult({ tookMs: 10, limit }), nowMs);
      return request.unindexedSearch?.page;
    };
    expect(pageAt(0, second)).toMatchObject({ at: "-infinity" });
    expect(pageAt(0)).toBe(second);
    expect(strategies.nextMs(capacity)).toBeGreaterThanOrEqual(POLL_MS);
    // The notified job may not be among the newest jobs, so a full sweep is scheduled.
    strategies.wake("calls");
    expect(pageAt(1)).toBeUndefined();
    expect(strategies.nextMs(capacity)).toBe(800);
    strategies.claimNow();
    expect(pageAt(2)).toBeUndefined();
    expect(strategies.nextMs(capacity)).toBe(180);
    expect(pageAt(180)).toMatchObject({ at: "-infinity" });
    expect(strategies.nextMs(capacity)).toBeGreaterThanOrEqual(POLL_MS);
  });
});
