import { expect, test } from "vitest";
import { z } from "zod";
import { defineJob } from "../../../src/define/define-job.js";
import { NO_CAPACITY } from "../../../src/engine/claim/request.js";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import { BatchCapacity } from "../../../src/engine/lease/capacity.js";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { Slots } from "../../../src/engine/lease/slots.js";
import { claimedJob, claimResult } from "../../support/claims.js";

const definition = defineJob({ payload: z.object({}) });
const leasedJob = (id: number, change: Partial<ClaimedJob> = {}): LeasedJob =>
  new LeasedJob(claimedJob({ id, name: "embed", ...change }), definition, performance.now());
const nextTick = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** Creates worker slots that run "embed" jobs in batches of up to three. */
function createTestSlots(concurrency: number) {
  const calls: number[][] = [];
  const ends: (() => void)[] = [];
  const stuck: number[] = [];
  const slots = new Slots({
    concurrency,
    run(first, batch) {
      const jobs = batch?.jobs ?? [first];
      for (const job of jobs) job.start(0);
      calls.push(jobs.map(({ job }) => job.id));
      return new Promise((resolve) => ends.push(resolve));
    },
    getMaxBatchSize: ({ job }) => (job.name === "embed" ? 3 : undefined),
    starvedPriority: () => undefined,
    onStuck: ({ job }) => void stuck.push(job.id),
    onStartDenied: () => undefined,
    onSlotFree: () => undefined,
    emit: undefined,
  });
  const endAll = async (): Promise<void> => {
    for (const end of ends.splice(0)) end();
    await nextTick();
  };
  return { slots, calls, stuck, endAll };
}

test("waiting jobs of the same name run as one batch in a single concurrency slot", () => {
  const { slots, calls } = createTestSlots(2);
  slots.startOrQueue(
    [leasedJob(1), leasedJob(2, { name: "other" }), leasedJob(3), leasedJob(4), leasedJob(5)],
    2,
  );
  expect(calls).toEqual([[1, 3, 4], [2]]);
  expect(slots.waiting()).toBe(1);
  expect(slots.running().map(({ job }) => job.id)).toEqual([1, 3, 4, 2]);
});

test("does not batch a job that has errored before, has lost a lease or allows only one attempt", async () => {
  const { slots, calls, endAll } = createTestSlots(1);
  const bad = [
    leasedJob(2, { hasErrored: true }),
    leasedJob(3, { expiredLeases: 1 }),
    leasedJob(4, { attempts: 2 }),
    leasedJob(5, { maxAttempts: 1 }),
  ];
  slots.startOrQueue([leasedJob(1), ...bad, leasedJob(6)], 6);
  for (let call = 0; call < 5; call += 1) await endAll();
  expect(calls).toEqual([[1, 6], [2], [3], [4], [5]]);
});

test("frees a hanging batch handler's slot only after all of its jobs have been aborted", () => {
  const { slots, stuck } = createTestSlots(1);
  const jobs = [leasedJob(1), leasedJob(2)];
  slots.startOrQueue(jobs, 1);
  jobs[0]?.abort("JOB_CANCELLED", "it was cancelled.");
  slots.freeStuckSlots(0);
  slots.freeStuckSlots(60_000);
  expect(stuck).toEqual([]);
  jobs[1]?.abort("ATTEMPT_TIMED_OUT", "it took too long.");
  slots.freeStuckSlots(60_000);
  slots.freeStuckSlots(120_000);
  expect(stuck).toEqual([1, 2]);
  expect(slots.free()).toBe(1);
});

test("a worker claims extra jobs to fill batches, but stops if a full claim returns only non-batch jobs", () => {
  const batchSizes = new Map([["embed", 100]]);
  const batchCapacity = new BatchCapacity(batchSizes);
  const prefetchFor = (free: number, prefetch = 0) => {
    const chosen = batchCapacity.expandForBatches({ ...NO_CAPACITY, free, prefetch });
    return [chosen.prefetch, chosen.batchSizes];
  };
  expect(prefetchFor(2)).toEqual([198, batchSizes]);
  // 498 prefetched jobs plus two for the free slots make five full batches.
  expect(prefetchFor(2, 500)).toEqual([498, undefined]);
  expect(prefetchFor(50)).toEqual([1_200, batchSizes]);
  batchCapacity.onClaimResult(claimResult({ jobs: [claimedJob({ name: "other" })], isFull: true }));
  expect(prefetchFor(2)).toEqual([0, undefined]);
  batchCapacity.onClaimResult(claimResult({ jobs: [claimedJob({ name: "embed" })], isFull: true }));
  expect(prefetchFor(2)).toEqual([198, batchSizes]);
});

test("claims no extra jobs if the worker has no batch handlers", () => {
  const free = { ...NO_CAPACITY, free: 10 };
  expect(new BatchCapacity(new Map()).expandForBatches(free)).toBe(free);
});
