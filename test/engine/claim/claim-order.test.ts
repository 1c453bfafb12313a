import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const jobs = defineJobs({ note: defineJob({ payload: z.object({ n: z.number() }) }) });

let fixture: Fixture;
let worker: Worker | undefined;

beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await worker?.stop({ gracePeriod: { seconds: 0 } });
  await fixture.clear();
});
afterAll(() => fixture.close());

test("jobs start in priority order, then in enqueue order", async () => {
  const { spy } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const priorities = [9, 0, 5, 3, 5, 0, 9, 1, 5, 0];
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      priorities.map((priority, n) => ({
        name: "note" as const,
        payload: { n },
        options: { priority },
      })),
    ),
  );
  const started: number[] = [];
  worker = createWorker({
    queue,
    db: fixture.db,
    concurrency: 1,
    handlers: { note: ({ payload: { n } }) => void started.push(n) },
  });
  await worker.start();
  await waitUntil("all jobs have started", () => started.length === priorities.length);
  expect(started).toEqual([1, 5, 9, 7, 3, 2, 4, 8, 0, 6]);
});

test("queues of equal priority share a worker's slots regardless of how many jobs each has waiting", async () => {
  const { spy } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const fill = (name: string, count: number) =>
    fixture.db.transaction((tx) =>
      queue.enqueueMany(
        tx,
        Array.from({ length: count }, (_, n) => ({
          name: "note" as const,
          payload: { n },
          options: { queue: name },
        })),
      ),
    );
  await fill("long", 2_000);
  await fill("short", 60);
  await fill("other", 60);
  const started: string[] = [];
  worker = createWorker({
    queue,
    db: fixture.db,
    queues: ["long", "short", "other"],
    concurrency: 10,
    handlers: {
      async note({ job }) {
        started.push(job.queue);
        await new Promise((resolve) => setTimeout(resolve, 5));
      },
    },
  });
  await worker.start();
  await waitUntil(
    "all jobs of both short queues have started",
    () => started.filter((name) => name !== "long").length === 120,
  );
  // Perfect sharing would give 180 starts. Running the long queue first would give 2,120.
  expect(started.length).toBeLessThan(700);
});

test("a new high-priority job starts before the lower-priority jobs that are already waiting", async () => {
  const { spy } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const started: number[] = [];
  const backlog = Array.from({ length: 500 }, (_, n) => ({
    name: "note" as const,
    payload: { n },
  }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, backlog));
  worker = createWorker({
    queue,
    db: fixture.db,
    concurrency: 5,
    handlers: {
      async note({ payload: { n } }) {
        started.push(n);
        if (started.length === 50) {
          await queue.enqueueNow(fixture.db, "note", { n: -1 }, { priority: 0 });
        }
        await new Promise((resolve) => setTimeout(resolve, 10));
      },
    },
  });
  await worker.start();
  await waitUntil("the high-priority job has started", () => started.includes(-1));
  expect(started.length).toBeLessThan(250);
});
