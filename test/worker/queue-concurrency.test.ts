import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, forEveryJob, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.object({ n: z.number() });
const range = (length: number): number[] => Array.from({ length }, (_, n) => n);
const items = <N extends string>(names: readonly N[], each: number) =>
  names.flatMap((name) => range(each).map((n) => ({ name, payload: { n } })));
const count = async (status: string): Promise<number> =>
  (await fixture.rows("select from queue_jobs where status = $1", [status])).length;
const waitForCount = (status: string, jobs: number) =>
  waitUntil(`${jobs} jobs are ${status}`, async () => (await count(status)) === jobs);

/** Records the peak number of concurrent calls for each name. Calls block until `open`. */
function createMeter() {
  const { open, opened } = createGate();
  const running: Record<string, number> = {};
  const peaks: Record<string, number> = {};
  async function run(name: string, until = opened): Promise<void> {
    running[name] = (running[name] ?? 0) + 1;
    peaks[name] = Math.max(peaks[name] ?? 0, running[name]);
    await until;
    await sleep(1);
    running[name] -= 1;
  }
  const reach = (expected: Record<string, number>) =>
    waitUntil("every slot is in use", () => {
      expect(peaks).toEqual(expected);
      return true;
    });
  return { run, open, peaks, reach };
}

const media = createQueue({
  jobs: {
    video: defineJob({ payload, queue: "video" }),
    email: defineJob({ payload, queue: "email" }),
  },
});

test("27 queues reach but never exceed their numbers, and drain while the most urgent is blocked", async () => {
  const { db } = fixture;
  const names = range(27).map((n) => `q${n}`);
  const jobs = Object.fromEntries(
    names.map((name, n) => [name, defineJob({ payload, queue: name, priority: n === 0 ? 0 : 5 })]),
  );
  const queue = createQueue({ jobs });
  const queueConcurrency = Object.fromEntries(names.map((name, n) => [name, 1 + (n % 12)]));
  const [meter, blocked] = [createMeter(), createGate()];
  const handlers = Object.fromEntries(
    names.map((name, n) => [name, () => meter.run(name, n === 0 ? blocked.opened : undefined)]),
  );
  await db.transaction((tx) => queue.enqueueMany(tx, items(names, 60)));
  const worker = createWorker({ queue, db, handlers, queueConcurrency });
  await worker.start();
  await meter.reach(queueConcurrency);
  expect(worker.health()).toMatchObject({ isReady: true, runningHandlers: 162 });
  meter.open();
  await waitForCount("done", 26 * 60);
  // The blocked queue has neither prefetched nor released a job.
  expect(
    await fixture.rows("select from queue_jobs where queue = 'q0' and lease_version > 0"),
  ).toHaveLength(1);
  const connections = await fixture.rows(
    "select from pg_stat_activity where datname = current_database() and application_name like 'drizzle-queue %'",
  );
  expect([2, 3]).toContain(connections.length);
  blocked.open();
  await waitForCount("done", 27 * 60);
  expect(meter.peaks).toEqual(queueConcurrency);
  await worker.stop();
});

test("applies alongside limits, ordering keys, batches and unlisted queues", async () => {
  const { db } = fixture;
  const queue = createQueue({
    jobs: {
      loose: defineJob({ payload, queue: "loose" }),
      tight: defineJob({ payload, queue: "tight" }),
      keyed: defineJob({ payload, queue: "keyed", limitKey: ({ n }) => `${n % 5}` }),
      ordered: defineJob({ payload, queue: "ordered", orderingKey: ({ n }) => `${n % 3}` }),
      batched: defineJob({ payload, queue: "batched" }),
      one: defineJob({ payload }),
      other: defineJob({ payload, queue: "other" }),
    },
    limits: { loose: { running: 9 }, tight: { running: 1 }, keyed: { perKey: { running: 1 } } },
  });
  const names = Object.keys(queue.jobs) as (keyof typeof queue.jobs)[];
  await db.transaction((tx) => queue.enqueueMany(tx, items(names, 15)));
  const meter = createMeter();
  const order: number[] = [];
  const batchSizes: number[] = [];
  const queueConcurrency = { loose: 2, tight: 2, keyed: 3, ordered: 2, batched: 2 };
  const worker = createWorker({
    queue,
    db,
    concurrency: 4,
    queueConcurrency,
    handlers: {
      ...forEveryJob(queue, () => meter.run("shared")),
      loose: () => meter.run("loose"),
      tight: () => meter.run("tight"),
      keyed: () => meter.run("keyed"),
      ordered({ payload: { n } }) {
        order.push(n);
        return meter.run("ordered");
      },
      batched: {
        batch: { max: 5 },
        run({ jobs }) {
          batchSizes.push(jobs.length);
          return meter.run("batched");
        },
      },
    },
  });
  await worker.start();
  const expected = { ...queueConcurrency, tight: 1, shared: 4 };
  await meter.reach(expected);
  expect(batchSizes).toEqual([5, 5]);
  meter.open();
  await waitForCount("done", names.length * 15);
  expect(meter.peaks).toEqual(expected);
  const byKey = (a: number, b: number): number => (a % 3) - (b % 3);
  expect(order.toSorted(byKey)).toEqual(range(15).toSorted(byKey));
  await worker.stop();
});

test("a full queue leaves notifications on for the others, and stop aborts its handler", async () => {
  const { db } = fixture;
  await db.transaction((tx) => media.enqueueMany(tx, items(["video"], 3)));
  const worker = createWorker({
    queue: media,
    db,
    pollInterval: { hours: 1 },
    queueConcurrency: { video: 1, email: 1 },
    handlers: {
      video: ({ signal }) => sleep(3_600_000, undefined, { signal }),
      email: () => undefined,
    },
  });
  await worker.start();
  await waitForCount("running", 1);
  for (const n of [1, 2, 3]) {
    await waitUntil(
      "the worker has stopped polling",
      () => Date.now() - (worker.health().lastClaimAt?.getTime() ?? Infinity) > 200,
    );
    await db.transaction((tx) => media.enqueue(tx, "email", { n }));
    await waitForCount("done", n);
  }
  expect(await fixture.rows("select queues, waiting from queue_workers")).toEqual([
    { queues: ["video", "email"], waiting: true },
  ]);
  await worker.stop({ gracePeriod: { seconds: 0 } });
  expect(await count("queued")).toBe(3);
});

test("a drain recovers expired leases within the queue's number, and ignores unserved queues", async () => {
  const { db } = fixture;
  await db.transaction((tx) => media.enqueueMany(tx, items(["video", "email"], 6)));
  await fixture.rows(`
    update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'dead',
      started_at = now() - interval '2 minutes', lease_until = now() - interval '1 minute'`);
  const meter = createMeter();
  const drained = createDrain({
    queue: media,
    db,
    only: ["video"],
    queueConcurrency: { video: 2, email: 20 },
    maxDuration: { minutes: 1 },
    instrumentation: [],
    handlers: { video: () => meter.run("video") },
  }).now();
  await meter.reach({ video: 2 });
  meter.open();
  await drained;
  expect([meter.peaks, await count("done")]).toEqual([{ video: 2 }, 6]);
});

test("a suspended function frees its slot, in a queue that was chosen at the enqueue", async () => {
  const { db } = fixture;
  for (const n of range(3))
    await db.transaction((tx) => media.enqueue(tx, "video", { n }, { queue: "bulk" }));
  const resumed: boolean[] = [];
  await drainJobs({
    queue: media,
    db,
    only: ["video"],
    queues: ["bulk"],
    queueConcurrency: { bulk: 1 },
    runsScheduled: true,
    timeout: { minutes: 1 },
    handlers: {
      async video({ step }) {
        await step("start", () => resumed.push(false));
        await step.sleep("wait", { hours: 1 });
        resumed.push(true);
      },
    },
  });
  expect(resumed).toEqual([false, false, false, true, true, true]);
});

test("another queue's slots do not push an ordering key's next job back in its backlog", async () => {
  const { db } = fixture;
  const queue = createQueue({
    jobs: {
      ...media.jobs,
      edit: defineJob({ payload, queue: "video", orderingKey: () => "film" }),
    },
  });
  await db.transaction((tx) => queue.enqueueMany(tx, items(["edit"], 2)));
  await db.transaction((tx) => queue.enqueueMany(tx, items(["video"], 40)));
  await fixture.rows(
    "update queue_jobs set available_at = now() - interval '1 hour' + id * interval '1 ms'",
  );
  const gate = createGate();
  const worker = createWorker({
    queue,
    db,
    queueConcurrency: { video: 1, email: 100 },
    handlers: { ...forEveryJob(queue, () => undefined), video: () => gate.opened },
  });
  await worker.start();
  const waitingNames = async (): Promise<string[]> => {
    const rows = await fixture.rows<{ name: string }>(
      "select name from queue_jobs where status = 'queued' and blockers = 0 order by available_at, id",
    );
    return rows.map(({ name }) => name);
  };
  await waitForCount("done", 1);
  await waitUntil("the next edit is unblocked", async () =>
    (await waitingNames()).includes("edit"),
  );
  const position = (await waitingNames()).indexOf("edit");
  gate.open();
  await worker.stop();
  // Two claims of one job each may come first.
  expect(position).toBeLessThanOrEqual(2);
});
