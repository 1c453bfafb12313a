import { describe, expect, test } from "vitest";
import { claimedJob, claimResult } from "../../support/claims.js";
import { capacity, claim, claimById, createStrategy, notifiedJob } from "./strategy-fixture.js";

const oneJobResult = claimResult({ jobs: [claimedJob()] });

describe("an idle claim strategy", () => {
  test("claims notified jobs by id, without prefetching or scanning", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    expect(
      strategy.nextClaimById([notifiedJob(7), notifiedJob(8)], 61, { ...capacity, prefetch: 4 }),
    ).toMatchObject({
      ids: [7, 8],
      scan: undefined,
      free: 2,
      prefetch: 0,
    });
  });

  test("does not claim by id if notified jobs outnumber free slots, so priorities apply", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    expect(
      strategy.nextClaimById([notifiedJob(7), notifiedJob(8)], 61, { ...capacity, free: 1 }),
    ).toBeUndefined();
  });

  test("sends no further claim until the next poll after claiming a job by id", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    claimById(strategy, 61, oneJobResult);
    expect(strategy.nextMs(capacity)).toBeGreaterThanOrEqual(60_000);
  });

  test("claiming a notified job by id does not postpone an overdue periodic claim", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    expect(strategy.nextClaimById([notifiedJob(7)], 100_000, capacity)).toMatchObject({ ids: [7] });
    claimById(strategy, 100_000, oneJobResult);
    expect(strategy.nextMs(capacity)).toBeLessThan(100_000);
  });

  test("schedules a scan of the whole queue if the job named in a notification cannot be claimed by id", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    const request = strategy.nextClaimById([notifiedJob(7), notifiedJob(8)], 61, capacity);
    if (request) strategy.onResult(request, { ...oneJobResult, needsAnotherClaim: true }, 62);
    expect(claim(strategy, 62)).toBe(10_000);
    expect(strategy.nextMs(capacity)).toBeLessThan(200);
    expect(claim(strategy, 200)).toBeNull();
    claimById(strategy, 300, oneJobResult);
    expect(strategy.nextMs(capacity)).toBeGreaterThanOrEqual(60_000);
  });

  test("keeps searching for a job that was announced during a claim by id if the next claim misses it", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    const request = strategy.nextClaimById([notifiedJob(7)], 61, capacity);
    strategy.wake();
    if (request) strategy.onResult(request, oneJobResult, 62);
    expect(claim(strategy, 62)).toBe(10_000);
    expect(strategy.nextMs(capacity)).toBeLessThan(200);
  });
});

describe("fallback to regular claims", () => {
  test.each([
    ["no slot is free", { ...capacity, free: 0, prefetch: 4 }, 5, {}],
    ["there is a backlog", capacity, 5, { jobs: [claimedJob()], isFull: true }],
    ["jobs are known to wait for a slot", capacity, 5, { needsAnotherClaim: true }],
  ])("does not claim by id if %s", (_, available, nowMs, result) => {
    const strategy = createStrategy();
    claim(strategy, 0, claimResult(result));
    expect(strategy.nextClaimById([notifiedJob(7)], nowMs, available)).toBeUndefined();
  });

  test.each([
    ["the worker is polling rapidly", { needsFastPolling: () => true }],
    [
      "a queue is paused, since the result would not report a resume",
      { hasPausedQueues: () => true },
    ],
  ])("does not claim by id if %s", (_, overrides) => {
    const strategy = createStrategy(["default"], true, overrides);
    claim(strategy, 0);
    expect(strategy.nextClaimById([notifiedJob(7)], 5, capacity)).toBeUndefined();
  });

  test("after a notification without job ids, claims in queue order once before claiming by id again", () => {
    const strategy = createStrategy();
    claim(strategy, 0);
    strategy.wake();
    expect(strategy.nextClaimById([notifiedJob(7)], 5, capacity)).toBeUndefined();
    claim(strategy, 5);
    expect(strategy.nextClaimById([notifiedJob(7)], 6, capacity)).toBeDefined();
  });
});
