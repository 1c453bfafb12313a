import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { expect, test } from "vitest";
import { z } from "zod";
import { defineJob } from "../../../src/define/define-job.js";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { Slots } from "../../../src/engine/lease/slots.js";
import { claimedJob } from "../../support/claims.js";

const definition = defineJob({ payload: z.object({}) });
const nextTick = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** Creates slots whose handlers run until the test calls `endAll`. */
function createTestSlots(
  concurrency: number,
  starvedPriority: () => number | undefined = () => undefined,
) {
  const started: number[] = [];
  const resolvers: (() => void)[] = [];
  const slots = new Slots({
    concurrency,
    run(leasedJob) {
      leasedJob.start(performance.now());
      started.push(leasedJob.job.id);
      return new Promise((resolve) => resolvers.push(resolve));
    },
    starvedPriority,
    onStuck: () => undefined,
    onStartDenied: () => undefined,
    onSlotFree: () => undefined,
    emit: undefined,
  });
  const endAll = async (): Promise<void> => {
    for (const end of resolvers.splice(0)) end();
    await nextTick();
  };
  return { slots, started, endAll };
}

const leasedJob = (id: number, overrides: Partial<ClaimedJob> = {}): LeasedJob =>
  new LeasedJob(claimedJob({ id, ...overrides }), definition, performance.now());
const retriedJob = (id: number, priority = 5) => leasedJob(id, { attempts: 2, priority });

test("starts jobs that were claimed for free slots even if a more urgent job is still unclaimed", () => {
  const { slots, started } = createTestSlots(2, () => 0);
  slots.startOrQueue([leasedJob(1), retriedJob(2), leasedJob(3)], 2);
  expect(started).toEqual([1, 2]);
  expect(slots.waiting()).toBe(1);
});

test("gives free slots to retries first, then to other jobs in claim order", () => {
  const { slots, started } = createTestSlots(2, () => 0);
  slots.startOrQueue([leasedJob(1), leasedJob(2), retriedJob(3)], 2);
  expect(started).toEqual([1, 3]);
});

test("releases prefetched jobs once the oldest has waited for a second", async () => {
  const { slots, started, endAll } = createTestSlots(2);
  const atMs = performance.now();
  slots.startOrQueue([leasedJob(1), leasedJob(2), leasedJob(3), leasedJob(4), leasedJob(5)], 2);
  const idsAfter = (ms: number) => slots.takeStalledJobs(atMs + ms).map(({ job }) => job.id);
  // Other prefetched jobs keep starting in the meantime.
  await endAll();
  expect(started).toEqual([1, 2, 3, 4]);
  expect(idsAfter(999)).toEqual([]);
  expect(idsAfter(60_000)).toEqual([5]);
  expect(slots.waiting()).toBe(0);
});

test("jobs claimed for free slots start before prefetched jobs", async () => {
  const { slots, started, endAll } = createTestSlots(3);
  slots.startOrQueue(
    [leasedJob(1), leasedJob(2), leasedJob(3), leasedJob(4), leasedJob(5), leasedJob(6)],
    3,
  );
  expect(started).toEqual([1, 2, 3]);
  slots.startOrQueue([retriedJob(7), retriedJob(8), retriedJob(9)], 3);
  await endAll();
  expect(started).toEqual([1, 2, 3, 7, 8, 9]);
});

test("reserves a free slot for an overdue unclaimed job, unless a prefetched job is more urgent", async () => {
  let skippedPriority: number | undefined;
  const { slots, started, endAll } = createTestSlots(1, () => skippedPriority);
  slots.startOrQueue(
    [leasedJob(1), leasedJob(2, { priority: 4 }), leasedJob(3, { priority: 5 }), leasedJob(4)],
    1,
  );
  skippedPriority = 5;
  await endAll();
  expect(started).toEqual([1, 2]);
  expect(slots.free()).toBe(0);
  await endAll();
  expect(started).toEqual([1, 2]);
  expect(slots.free()).toBe(1);
  skippedPriority = undefined;
  slots.startOrQueue([], 0);
  expect(started).toEqual([1, 2, 3]);
});

test("finished jobs are garbage collected even if the prefetch buffer never empties", async () => {
  setFlagsFromString("--expose-gc");
  const collectGarbage = runInNewContext("gc") as () => void;
  const jobs: WeakRef<LeasedJob>[] = [];
  const { slots, started, endAll } = createTestSlots(50);
  const total = 20_000;
  for (let id = 1; id <= total; ) {
    // Refill the buffer before it empties.
    for (const until = id + 50; id < until; id += 1) {
      const job = leasedJob(id);
      jobs.push(new WeakRef(job));
      slots.startOrQueue([job], id === 1 ? 50 : 0);
    }
    if (slots.waiting() > 200) await endAll();
  }
  expect(slots.waiting()).toBeGreaterThan(100);
  expect(started.length).toBeGreaterThan(total / 2);
  // A new WeakRef keeps its target alive until the current tick ends.
  await nextTick();
  collectGarbage();
  expect(jobs.filter((job) => job.deref() !== undefined).length).toBeLessThan(2_000);
});
