import { expect, test } from "vitest";
import { NO_CAPACITY } from "../../../src/engine/claim/request.js";
import { BatchCapacity } from "../../../src/engine/lease/capacity.js";
import { createPrefetchLimiter } from "../../../src/features/limits/strategy.js";
import { claimedJob, claimResult } from "../../support/claims.js";

const limit = { queue: "sync", running: 200, starts: null, perMs: null };
const batchSizes = new Map([["embed", 50]]);
const fullClaimResult = (name: string) =>
  claimResult({ jobs: [claimedJob({ name })], isFull: true });
/** The claim capacity of a worker whose handlers are fast enough to prefetch. */
const capacityWith = (free: number) => ({ ...NO_CAPACITY, free, prefetch: 500 });

test("a queue with a limit still claims whole batches while many jobs wait in another queue", () => {
  const batches = new BatchCapacity(batchSizes);
  const limited = createPrefetchLimiter(limit);
  batches.onClaimResult(fullClaimResult("other"));
  limited.onResult(fullClaimResult("embed"));
  expect(limited.restrict(batches.expandForBatches(capacityWith(2)))).toMatchObject({
    prefetch: 98,
    batchSizes,
  });
  expect(limited.restrict(batches.expandForBatches(capacityWith(0)))).toMatchObject({
    prefetch: 50,
    batchSizes,
  });
  expect(limited.restrict(batches.expandForBatches(NO_CAPACITY))).toMatchObject({
    free: 0,
    prefetch: 0,
  });
});

test("stops claiming whole batches from a limited queue whose due jobs have no batch handler", () => {
  const limited = createPrefetchLimiter(limit);
  limited.onResult(fullClaimResult("other"));
  const capacity = new BatchCapacity(batchSizes).expandForBatches(capacityWith(0));
  expect(limited.restrict(capacity)).toEqual({ ...NO_CAPACITY, prefetch: 1 });
});

test.each([
  ["10% of the running limit with a per-key limit", { perKey: 3 }, 20],
  ["nothing with a rate limit", { perKey: 3, starts: 5, perMs: 1_000 }, 0],
  ["nothing without a per-key limit", {}, 0],
])(
  "after a claim gets all the jobs it requested, the next one prefetches %s",
  (_, change, expected) => {
    const limited = createPrefetchLimiter({ ...limit, ...change });
    expect(limited.restrict(capacityWith(2)).prefetch).toBe(0);
    limited.onResult(fullClaimResult("sync"));
    expect(limited.restrict(capacityWith(2)).prefetch).toBe(expected);
    expect(limited.restrict({ ...NO_CAPACITY, free: 2 }).prefetch).toBe(0);
  },
);
