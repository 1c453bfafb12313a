import { describe, expect, test } from "vitest";
import type { ClaimResult } from "../../../src/engine/claim/result.js";
import { claimedJob, claimRequest, claimResult } from "../../support/claims.js";
import { capacity, claim, createStrategy, emptyScanResult } from "./strategy-fixture.js";

describe("a claim strategy that polls once a minute", () => {
  test("scans the whole queue in its first claim, then sleeps until the next poll", () => {
    const strategy = createStrategy();
    expect(claim(strategy, 0)).toBeNull();
    expect(strategy.nextMs(capacity)).toBeGreaterThanOrEqual(60_000);
  });

  test("searches the last 10 seconds, then the whole queue, if the claim after a notification finds no job", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    strategy.wake();
    expect(claim(strategy, 5)).toBe("no scan");
    const nearAtMs = strategy.nextMs(capacity);
    expect(nearAtMs).toBeLessThan(200);
    expect(claim(strategy, nearAtMs)).toBe(10_000);
    const fullScanAtMs = strategy.nextMs(capacity);
    expect(fullScanAtMs).toBeLessThan(200);
    expect(claim(strategy, Math.max(fullScanAtMs, nearAtMs + 2))).toBeNull();
    expect(strategy.nextMs(capacity)).toBeGreaterThanOrEqual(60_000);
  });

  test("still runs a requested scan of the whole queue after other claims have found jobs", () => {
    const strategy = createStrategy();
    // A slow first full scan forces a cooldown before the next.
    claim(strategy, 0, claimResult({ hasScanned: true, tookMs: 20 }));
    const oneJobResult = claimResult({ jobs: [claimedJob()], hasScanned: true });
    strategy.requestFullScan();
    strategy.wake();
    // A near scan is sent 50 to 60 ms after the previous scan's result.
    expect(claim(strategy, 61, oneJobResult)).toBe(10_000);
    strategy.wake();
    const fullScanAtMs = strategy.nextMs(capacity);
    expect(claim(strategy, 122, oneJobResult)).toBe(10_000);
    expect(fullScanAtMs).toBe(0);
    expect(strategy.nextMs(capacity)).toBeLessThanOrEqual(181);
    expect(claim(strategy, 181)).toBeNull();
    expect(strategy.nextMs(capacity)).toBeGreaterThanOrEqual(60_000);
  });

  test.each([
    { pausedNames: null, tookMs: 20, nextScanS: 2 },
    { pausedNames: ["mail"], tookMs: 1, nextScanS: 2 },
    { pausedNames: ["mail"], tookMs: 20, nextScanS: 12 },
    { pausedNames: ["mail"], tookMs: 100, nextScanS: 32 },
  ])(
    "with the paused names $pausedNames, repeats a full scan of $tookMs ms after $nextScanS s",
    ({ nextScanS, ...result }) => {
      const strategy = createStrategy(["default"], false, { pollIntervalMs: 1_000 });
      claim(strategy, 0, claimResult(result));
      let seconds = 2;
      while (claim(strategy, seconds * 1_000, claimResult({ ...result, tookMs: 1 })) !== null)
        seconds += 2;
      expect(seconds).toBe(nextScanS);
    },
  );

  test("reads from the start once a name is resumed, despite a claim that was in flight", () => {
    const strategy = createStrategy();
    const hasCursors = (): boolean => strategy.pairs().some(({ cursor }) => cursor !== null);
    claim(strategy, 0, claimResult({ pausedNames: ["mail"] }));
    strategy.wake();
    claim(strategy, 2, claimResult({ pausedNames: ["mail", "report"] }));
    expect(hasCursors()).toBe(true);
    const resumed = claimResult({ pausedNames: ["report"] });
    const inFlight = strategy.next(100_000, capacity);
    strategy.wake();
    claim(strategy, 100_001, resumed);
    if (inFlight === undefined) throw new Error("No claim was due.");
    strategy.onResult(inFlight, resumed, 100_003);
    expect(hasCursors()).toBe(false);
  });

  test("claims again if a wake-up arrives while a claim is in flight", () => {
    const strategy = createStrategy();
    const request = strategy.next(0, capacity);
    strategy.wake();
    if (request !== undefined) strategy.onResult(request, emptyScanResult, 1);
    expect(strategy.nextMs(capacity)).toBe(0);
    expect(claim(strategy, 1)).toBe("no scan");
    expect(strategy.nextMs(capacity)).toBeLessThan(200);
  });

  test("schedules a claim for a job's due time even if it learns that time while another claim is in flight", () => {
    const strategy = createStrategy();
    const request = strategy.next(0, capacity) ?? claimRequest();
    strategy.claimAt(500);
    strategy.claimAt(Number.POSITIVE_INFINITY);
    strategy.onResult(request, emptyScanResult, 1);
    expect(strategy.nextMs(capacity)).toBe(500);
    claim(strategy, 500);
    expect(strategy.nextMs(capacity)).toBeGreaterThanOrEqual(60_000);
  });

  test("schedules no claim while the worker has no capacity", () => {
    const strategy = createStrategy();
    const full = { ...capacity, free: 0 };
    expect(strategy.nextMs(full)).toBe(Number.POSITIVE_INFINITY);
    expect(strategy.next(0, full)).toBeUndefined();
  });

  test("bases the pause between scans on the query's execution time, excluding network latency", () => {
    const strategy = createStrategy();
    const request = strategy.next(0, capacity);
    // One second of network latency.
    if (request !== undefined) strategy.onResult(request, emptyScanResult, 1_000);
    strategy.wake();
    claim(strategy, 1_001);
    expect(strategy.nextMs(capacity)).toBeLessThan(1_200);
  });
});

describe("a slow claim that scans the whole index", () => {
  const slowResult = { ...emptyScanResult, tookMs: 30, nowUs: 100_000_000 };

  /** Creates a strategy whose first full scan was slow, and sends its second full scan at 80 s. */
  function startSlowScan(available = capacity, hasOtherConnection = true) {
    const strategy = createStrategy(["default"], hasOtherConnection);
    claim(strategy, 0, slowResult);
    const fullScan = strategy.next(80_000, available);
    if (fullScan === undefined) throw new Error("No scan was due.");
    return { strategy, fullScan };
  }

  test("starts no second scan of the whole queue while a slow one is running", () => {
    const { strategy, fullScan } = startSlowScan({ ...capacity, prefetch: 9 });
    expect(fullScan).toMatchObject({ scan: { lookbackMs: null }, free: 5, prefetch: 0 });
    expect(fullScan.scan?.isExpectedSlow).toBe(true);
    for (const nowMs of [80_001, 80_002, 160_000]) {
      strategy.wake();
      expect(claim(strategy, nowMs)).not.toBeNull();
    }
    strategy.onResult(fullScan, slowResult, 160_010);
    expect(claim(strategy, 240_000)).toBeNull();
  });

  test("makes the worker poll rapidly, because it occupies the connection that receives notifications", () => {
    const { strategy, fullScan } = startSlowScan();
    expect(strategy.nextMs(capacity)).toBeLessThanOrEqual(80_000);
    claim(strategy, 80_001);
    expect(strategy.nextMs(capacity)).toBeLessThan(80_040);
    strategy.onResult(fullScan, slowResult, 80_030);
    claim(strategy, 80_040);
    expect(strategy.nextMs(capacity)).toBeGreaterThan(90_000);
  });

  test("runs in the background only if the worker has both a second connection and a free slot", () => {
    const pooled = startSlowScan(capacity, false);
    expect(pooled.fullScan.scan?.isExpectedSlow).toBe(false);
    const full = { ...capacity, free: 0, prefetch: 9 };
    const busy = startSlowScan(full);
    expect(busy.fullScan.scan?.isExpectedSlow).toBe(false);
    expect(busy.fullScan).toMatchObject({ free: 0, prefetch: 9 });
  });

  test("retries a failed background scan on the main connection", () => {
    const { strategy, fullScan } = startSlowScan();
    strategy.onError(fullScan, { nowMs: 80_000, isFromServer: false, tookMs: 0 });
    const retry = strategy.next(80_100, capacity);
    expect(retry).toMatchObject({ scan: { lookbackMs: null }, free: 10 });
    expect(retry?.scan?.isExpectedSlow).toBe(false);
  });

  test("claims from the start of the index again at once if it hit its limit on jobs that earlier claims missed", () => {
    const { strategy, fullScan } = startSlowScan();
    claim(strategy, 80_001, slowResult);
    const missedJobs = [1, 2, 3, 4, 5].map((id) => claimedJob({ id, position: { atUs: id, id } }));
    strategy.onResult(fullScan, { ...slowResult, jobs: missedJobs, isFull: true }, 80_400);
    expect(strategy.nextMs(capacity)).toBeLessThanOrEqual(80_400);
    const next = strategy.next(80_401, { ...capacity, prefetch: 9 });
    expect(next).toMatchObject({ scan: { lookbackMs: null }, free: 10, prefetch: 9 });
    expect(next?.scan?.isExpectedSlow).toBe(false);
  });

  test("is not repeated immediately if it stayed below its row limit, even while many jobs are waiting", () => {
    const { strategy, fullScan } = startSlowScan();
    const backlog = [7, 8].map((id) => claimedJob({ id, position: { atUs: 99_500_000, id } }));
    claim(strategy, 80_001, { ...emptyScanResult, jobs: backlog, isFull: true });
    strategy.onResult(
      fullScan,
      { ...slowResult, jobs: [claimedJob({ id: 1, position: { atUs: 1, id: 1 } })] },
      80_030,
    );
    expect(
      claim(strategy, 80_031, { ...emptyScanResult, jobs: backlog, isFull: true }),
    ).not.toBeNull();
  });

  test("searches for jobs with repeatedly expired leases even if no slot is free", () => {
    expect(
      createStrategy().next(0, { ...capacity, free: 0, prefetch: 800 })?.scan?.maxPoisonSuspects,
    ).toBe(1);
  });

  test("keeps concurrent claims from taking a job that is suspected of crashing workers", () => {
    const { strategy, fullScan } = startSlowScan();
    expect(fullScan.scan?.maxPoisonSuspects).toBe(1);
    strategy.wake();
    expect(strategy.next(80_500, capacity)?.scan).toMatchObject({ maxPoisonSuspects: 0 });
  });

  test("runs another full scan for a wake-up that arrives while a slow scan is in flight", () => {
    const { strategy, fullScan } = startSlowScan();
    strategy.wake();
    // The near scan finds nothing, which calls for a full scan. The full scan in flight does not
    // count, because it was sent before the wake-up.
    claim(strategy, 80_500);
    strategy.onResult(fullScan, slowResult, 80_510);
    claim(strategy, 80_600);
    // The cooldown is nine times the scan's duration.
    expect(strategy.nextMs(capacity)).toBe(80_510 + 270);
    expect(claim(strategy, 80_780)).toBeNull();
    claim(strategy, 80_782);
    expect(strategy.nextMs(capacity)).toBeGreaterThan(90_000);
  });
});

describe("a claim strategy when jobs are always waiting", () => {
  const SECOND_US = 1_000_000;
  /** Builds a job that became due `atS` seconds after the epoch. */
  const job = (priority: number, atS: number, queue = "default") =>
    claimedJob({ priority, queue, position: { atUs: atS * SECOND_US, id: atS } });
  /** Builds the result of a claim that reached its limit. */
  const full = (...jobs: ReturnType<typeof job>[]): ClaimResult =>
    claimResult({ jobs, isFull: true, nowUs: 1_000 * SECOND_US });
  const initialResult = (): ClaimResult => ({
    ...full(job(0, 10), job(5, 10)),
    nowUs: 11 * SECOND_US,
  });

  test("keeps scanning from the beginning until it has a saved position in every non-empty queue", () => {
    const strategy = createStrategy(["default", "second"]);
    expect(claim(strategy, 0, full(job(5, 10, "second")))).toBeNull();
    expect(claim(strategy, 1, full(job(5, 5, "default")))).toBeNull();
    expect(claim(strategy, 2, full(job(5, 11, "second")))).toBeNull();
    expect(claim(strategy, 3, full(job(5, 6, "default")))).toBe("no scan");
  });

  test("rescans from the start of the index on reaching a priority that the previous scan did not read", () => {
    const strategy = createStrategy();
    claim(strategy, 0, initialResult());
    // The scan fills up with priority 0 jobs after the cursor, so it never reaches the other
    // priorities.
    expect(claim(strategy, 1, full(job(0, 60)))).toBeNull();
    expect(claim(strategy, 2, full(job(0, 61)))).toBe("no scan");
    expect(claim(strategy, 3, full(job(5, 51)))).toBe("no scan");
    // The cooldown has ended.
    expect(claim(strategy, 20, full(job(5, 20)))).toBeNull();
  });

  test("claiming a low-priority job with repeated lease expiries does not mark higher priorities as scanned", () => {
    const strategy = createStrategy();
    claim(strategy, 0, initialResult());
    const poisonSuspect = { ...job(9, 5), expiredLeases: 2 };
    const capacityWithSuspect = { ...capacity, skipsPoisonJobs: true };
    expect(claim(strategy, 1, full(job(0, 60), poisonSuspect), capacityWithSuspect)).toBeNull();
    expect(claim(strategy, 2, full(job(5, 51)), capacityWithSuspect)).toBe("no scan");
    expect(claim(strategy, 20, full(job(5, 20)), capacityWithSuspect)).toBeNull();
  });

  test("treats a job as missed by earlier claims if it has the last claimed job's due time but a lower id", () => {
    const strategy = createStrategy();
    claim(strategy, 0, initialResult());
    expect(claim(strategy, 1, full(job(5, 60)))).toBeNull();
    const tiedJob = claimedJob({ position: { atUs: 60 * SECOND_US, id: 59 } });
    // Every claimed job was before the scan cursors, so another full scan follows immediately.
    expect(claim(strategy, 60_002, full(tiedJob))).toBeNull();
    expect(claim(strategy, 60_003, full(job(5, 61)))).toBeNull();
    expect(claim(strategy, 60_004, full(job(5, 62)))).toBe("no scan");
  });

  test("does not scan from the start of the index again once a scan has found every missed job", () => {
    const strategy = createStrategy();
    claim(strategy, 0, initialResult());
    expect(claim(strategy, 1, full(job(0, 60), job(5, 51)))).toBeNull();
    const lookbacks = [20, 40, 60].map((nowMs) => claim(strategy, nowMs, full(job(5, nowMs + 40))));
    expect(lookbacks).not.toContain(null);
  });
});

describe("failed scans", () => {
  const rejection = (nowMs: number, tookMs: number) => ({ nowMs, isFromServer: true, tookMs });

  test("delays the next scan of the whole queue after a server error, but keeps sending ordinary claims", () => {
    const strategy = createStrategy();
    const fullScan = strategy.next(0, capacity);
    expect(fullScan?.scan?.lookbackMs).toBeNull();
    strategy.onError(fullScan ?? claimRequest(), rejection(9_000, 9_000));
    const lookbacks: (number | null | "no scan")[] = [];
    for (let nowMs = 9_000; nowMs < 18_000; nowMs += 20) {
      strategy.wake();
      lookbacks.push(claim(strategy, nowMs));
    }
    expect(lookbacks).not.toContain(null);
    expect(lookbacks).toContain("no scan");
    expect(lookbacks).toContain(10_000);
    expect(claim(strategy, 18_000)).toBeNull();
  });

  test("backs off after the server rejects a full scan, even if expired leases are waiting", () => {
    const strategy = createStrategy();
    const fullScan = strategy.next(0, capacity);
    strategy.onError(fullScan ?? claimRequest(), rejection(9_000, 9_000));
    const passedOver = { position: { atUs: 1, id: 1 }, priority: 5, needsScan: true };
    for (const nowMs of [9_010, 10_100, 11_200]) {
      strategy.wake();
      expect(claim(strategy, nowMs, { ...emptyScanResult, passedOver })).toBe(10_000);
    }
    strategy.wake();
    const next = strategy.next(90_100, capacity);
    expect(next?.scan?.lookbackMs).toBeNull();
    expect(next?.scan?.isExpectedSlow).toBe(true);
  });

  test("does not immediately repeat a scan of recently due jobs that the server rejected", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    strategy.wake();
    claim(strategy, 5);
    const nearAtMs = strategy.nextMs(capacity);
    const nearScan = strategy.next(nearAtMs, capacity);
    expect(nearScan?.scan?.lookbackMs).toBe(10_000);
    strategy.onError(nearScan ?? claimRequest(), rejection(nearAtMs + 5, 5));
    expect(claim(strategy, nearAtMs + 100)).not.toBe(10_000);
  });

  test("retries a full scan immediately after a connection error", () => {
    const strategy = createStrategy();
    const fullScan = strategy.next(0, capacity);
    strategy.onError(fullScan ?? claimRequest(), { nowMs: 5, isFromServer: false, tookMs: 0 });
    expect(claim(strategy, 10)).toBeNull();
  });
});

test("after a long database outage, gives workers five seconds to renew before recovering expired leases", () => {
  const strategy = createStrategy();
  for (const nowMs of [100, 20_000, 30_099]) {
    const request = strategy.next(nowMs, capacity) ?? claimRequest();
    expect(request.scan).toBeDefined();
    strategy.onError(request, { nowMs, isFromServer: false, tookMs: 0 });
  }
  strategy.onError(claimRequest(), { nowMs: 30_100, isFromServer: false, tookMs: 0 });
  expect(claim(strategy, 30_200)).toBe("no scan");
  strategy.wake();
  expect(claim(strategy, 35_050)).toBe("no scan");
  strategy.wake();
  expect(claim(strategy, 35_150)).toBeNull();
});

describe("due jobs skipped for lack of a free slot", () => {
  const skippedResult = claimResult({ hasScanned: true, needsAnotherClaim: true });
  const full = { ...capacity, free: 0, prefetch: 20 };

  test("claims a skipped job as soon as a slot is free, without waiting for a poll", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    strategy.wake();
    claim(strategy, 5, skippedResult, full);
    expect(strategy.nextMs(full)).toBeGreaterThan(0);
    expect(strategy.nextMs(capacity)).toBe(0);
    claim(strategy, 6, emptyScanResult);
    expect(strategy.nextMs(capacity)).toBeGreaterThan(0);
  });

  test("reports the most urgent priority among overdue skipped jobs", () => {
    const strategy = createStrategy();
    expect(strategy.starvedPriority()).toBeUndefined();
    const resultWithSkippedJob = (priority: number, needsScan: boolean) =>
      claimResult({
        hasScanned: true,
        passedOver: { position: { atUs: 1, id: 1 }, priority, needsScan },
      });
    claim(strategy, 0, resultWithSkippedJob(7, true), full);
    expect(strategy.starvedPriority()).toBe(7);
    strategy.wake();
    const plain = strategy.next(1, full);
    expect(plain?.scan).toBeUndefined();
    strategy.onResult(plain ?? claimRequest(), resultWithSkippedJob(3, false), 2);
    expect(strategy.starvedPriority()).toBe(3);
  });
});

test("a queue whose retry needs a slot keeps its turn until a claim has one", () => {
  const strategy = createStrategy(["busy", "retries"]);
  const passedOver = { priority: 5, needsScan: false, position: { atUs: 0, id: 1 } };
  const firstQueues = [0, 0, 1, 0, 0, 1, 1].map((free, nowMs) => {
    const request = strategy.next(nowMs, { ...capacity, free, prefetch: 5 }) ?? claimRequest();
    const queue = request.queueCursors[0]?.queue;
    const result = { isFull: true, jobs: [claimedJob({ queue: "busy" })] };
    strategy.onResult(
      request,
      claimResult({ ...result, ...(queue === "retries" && { passedOver }) }),
      nowMs,
    );
    return queue;
  });
  expect(firstQueues.join(" ")).toBe("retries retries retries busy retries retries busy");
});
