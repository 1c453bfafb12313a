import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { defineJob } from "../../../src/define/define-job.js";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { Slots, type SlotsOptions } from "../../../src/engine/lease/slots.js";
import { claimedJob } from "../../support/claims.js";

const definition = defineJob({ payload: z.object({}) });
const nextTick = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** Creates slots whose handlers run until the test calls `endAll`. */
function createTestSlots(
  concurrency: number,
  starvedPriority: () => number | undefined = () => undefined,
  overrides: Partial<SlotsOptions> = {},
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
    ...overrides,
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

/** Stops the monotonic clock at `atMs`, until the next call or the end of the test. */
function setClock(atMs: number): void {
  const spy = vi.spyOn(performance, "now").mockReturnValue(atMs);
  onTestFinished(() => spy.mockRestore());
}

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
  const atMs = 5_000;
  setClock(atMs);
  slots.startOrQueue([leasedJob(1), leasedJob(2), leasedJob(3), leasedJob(4), leasedJob(5)], 2);
  const idsAfter = (ms: number) => slots.takeStalledJobs(atMs + ms).map(({ job }) => job.id);
  // Other prefetched jobs keep starting in the meantime.
  await endAll();
  expect(started).toEqual([1, 2, 3, 4]);
  expect(idsAfter(999)).toEqual([]);
  expect(idsAfter(1_000)).toEqual([5]);
  expect(slots.waiting()).toBe(0);
});

test("does not start a prefetched job that has waited for a second", async () => {
  const { slots, started, endAll } = createTestSlots(1);
  setClock(5_000);
  slots.startOrQueue([leasedJob(1), leasedJob(2), leasedJob(3)], 1);
  setClock(5_999);
  await endAll();
  setClock(6_000);
  await endAll();
  expect(started).toEqual([1, 2]);
  expect(slots.takeStalledJobs(6_000).map(({ job }) => job.id)).toEqual([3]);
  expect(slots.free()).toBe(1);
  slots.startOrQueue([leasedJob(3)], 0);
  expect(started).toEqual([1, 2, 3]);
});

test("jobs claimed for free slots start after any wait, but take no stalled job into their batch", async () => {
  const { slots, endAll } = createTestSlots(1, undefined, { getMaxBatchSize: () => 10 });
  setClock(5_000);
  slots.startOrQueue([retriedJob(1), leasedJob(2), leasedJob(3), leasedJob(4)], 3);
  setClock(6_000);
  await endAll();
  expect(slots.running().map(({ job }) => job.id)).toEqual([2, 3]);
  expect(slots.takeStalledJobs(6_000).map(({ job }) => job.id)).toEqual([4]);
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
  // On a busy machine, the jobs could stall.
  setClock(5_000);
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

test("never treats a retry or a single-attempt job as prefetched", () => {
  const { slots } = createTestSlots(1);
  slots.startOrQueue(
    [retriedJob(1), leasedJob(2), leasedJob(3), leasedJob(4, { maxAttempts: 1 })],
    3,
  );
  expect(slots.takeStalledJobs(Infinity).map(({ job }) => job.id)).toEqual([3]);
  expect(slots.takeUnstarted(() => true).map(({ job }) => job.id)).toEqual([2, 4]);
});

test.for([
  [2, 120, [50, 100, 120]],
  [60, 60, [60, 120, 120]],
  [2, 0, [50, 100, 120]],
] as const)(
  "%i slots with %i jobs owed a slot let the event loop run after %j fast handlers",
  async ([concurrency, owed, counts]) => {
    const run = vi.fn<() => Promise<void>>(async () => undefined);
    const { slots } = createTestSlots(concurrency, undefined, { run });
    slots.startOrQueue(
      Array.from({ length: 120 }, (_, id) => leasedJob(id)),
      owed,
    );
    for (const count of counts) {
      await slots.idle();
      expect(run).toHaveBeenCalledTimes(count);
      expect([slots.hasJobs(), slots.free()]).toEqual(
        count < 120 ? [true, 0] : [false, concurrency],
      );
      await nextTick();
    }
  },
);

test("asks for a claim only once no job is waiting for the free slot", async () => {
  const onSlotFree = vi.fn<() => void>();
  const { slots, endAll } = createTestSlots(1, undefined, { onSlotFree });
  slots.startOrQueue([leasedJob(1), leasedJob(2)], 1);
  await endAll();
  expect(onSlotFree).not.toHaveBeenCalled();
  await endAll();
  expect(onSlotFree).toHaveBeenCalledOnce();
});

test("a stuck handler gives up its slot, but counts as running until it returns", async () => {
  const [emit, onSlotFree, onIdle] = [
    vi.fn<() => void>(),
    vi.fn<() => void>(),
    vi.fn<() => void>(),
  ];
  const { slots, started, endAll } = createTestSlots(1, undefined, { emit, onSlotFree });
  const [stuck, next] = [leasedJob(1), leasedJob(2)];
  slots.startOrQueue([stuck, next], 1);
  stuck.loseLease();
  for (const nowMs of [1_000, 5_999]) slots.freeStuckSlots(nowMs);
  expect(started).toEqual([1]);
  slots.freeStuckSlots(6_000);
  expect(slots.running().map(({ job }) => job.id)).toEqual([2, 1]);
  expect(emit.mock.calls).toMatchObject([[{ type: "handler.stuck", jobId: 1, stuck: 1 }]]);
  expect(onSlotFree).toHaveBeenCalledOnce();
  void slots.idle().then(onIdle);
  slots.vacate(next);
  await nextTick();
  expect(onIdle).not.toHaveBeenCalled();
  await endAll();
  expect(onIdle).toHaveBeenCalledOnce();
});

test("a batch omits jobs that have another batch key, have ended or may not start", () => {
  const { slots } = createTestSlots(1, undefined, {
    getMaxBatchSize: () => 10,
    getBatchKey: ({ job }) => String(job.id === 2),
  });
  const jobs = [1, 2, 3, 4, 5].map((id) => leasedJob(id));
  jobs[2]?.end();
  jobs[3]?.throttle();
  slots.startOrQueue(jobs, 1);
  expect(slots.running().map(({ job }) => job.id)).toEqual([1, 5]);
});

test("a job that must run alone takes no others into its batch", () => {
  const { slots } = createTestSlots(1, undefined, { getMaxBatchSize: () => 10 });
  slots.startOrQueue([retriedJob(1), leasedJob(2)], 1);
  expect(slots.running()).toHaveLength(1);
});
