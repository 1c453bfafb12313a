import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { raceAgainstTimer } from "../support/timing.js";

const queue = createQueue({
  jobs: defineJobs({ long: defineJob({ payload: z.object({ steps: z.boolean() }) }) }),
});
/** Runs until aborted. If `payload.steps` is set, completes a new step in each run. */
const handlers = defineHandlers(queue, {
  long: async ({ payload, signal, job, step }) => {
    if (payload.steps) await step(`part ${job.createdAt.getTime()} ${Math.random()}`, () => 1);
    await new Promise((_, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
    });
  },
});
const maxDurationMs = 8_000;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("advises raising maxDuration for a job that repeatedly hits the deadline without completing a step", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "long", { steps: false });
  await queue.enqueueNow(fixture.db, "long", { steps: true });
  const instrumentation = fixture.spy.listener;
  const drain = createDrain({
    queue,
    db: fixture.db,
    handlers,
    maxDuration: { milliseconds: maxDurationMs },
    instrumentation,
  });
  const first = await drain.now();
  expect(first).toMatchObject({ done: 0, cutOff: 2 });
  expect(first).not.toHaveProperty("advice");
  const second = await drain.now();
  expect(fixture.spy.all("job.cut_off")).toMatchObject([
    { jobId: id, jobName: "long", attempt: 1, leaseVersion: 2 },
  ]);
  expect(second).toMatchObject({
    cutOff: 2,
    advice: [expect.stringMatching(/was cut off again, after [45] s\. Raise maxDuration, /)],
  });
});

test("drain.now() returns within maxDuration even if the database stops responding", async () => {
  await queue.enqueueNow(fixture.db, "long", { steps: false });
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  pool.on("error", () => undefined);
  const instrumentation = fixture.spy.listener;
  const drain = createDrain({
    queue,
    db: drizzle(pool),
    handlers,
    maxDuration: { milliseconds: maxDurationMs },
    instrumentation,
  });
  const called = raceAgainstTimer(maxDurationMs, drain.now());
  await fixture.spy.next("job.started");
  proxy.stall();
  expect(await called).toMatchObject({ done: 0, nextDueAt: expect.any(Date) });

  // On a busy machine `now()` can return before its worker has stopped, and a new call would join
  // that run.
  await fixture.spy.next("worker.stopped");
  await sleep(50);
  // The next call detects the unresponsive database and also ends in time.
  await expect(raceAgainstTimer(maxDurationMs, drain.now())).rejects.toThrow("No response after");
  await proxy.close();
  await pool.end();
});

test("a query that never gets a response does not block the next drain call", async () => {
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  pool.on("error", () => undefined);
  let isLost = false;
  const drain = createDrain({
    queue,
    db: drizzle(pool),
    handlers: { long: () => undefined },
    maxDuration: { seconds: 5 },
    instrumentation: {
      event({ type }) {
        if (type !== "job.done" || isLost) return;
        isLost = true;
        // The drain's next query will use one of these connections.
        for (const connection of proxy.connections) connection.silence();
      },
    },
  });
  await drain.now();
  await queue.enqueueNow(fixture.db, "long", { steps: false });
  expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: expect.any(Date) });
  await queue.enqueueNow(fixture.db, "long", { steps: false });
  expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: null });
  proxy.cut();
  await pool.end();
  await proxy.close();
});
