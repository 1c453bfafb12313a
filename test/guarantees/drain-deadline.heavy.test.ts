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

const queue = createQueue({ jobs: defineJobs({ long: defineJob({ payload: z.null() }) }) });
/** Runs until aborted. */
const handlers = defineHandlers(queue, {
  long: async ({ signal }) => {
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

test("drain.now() returns within maxDuration even if the database stops responding", async () => {
  await queue.enqueueNow(fixture.db, "long", null);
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
  await queue.enqueueNow(fixture.db, "long", null);
  expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: expect.any(Date) });
  await queue.enqueueNow(fixture.db, "long", null);
  expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: null });
  proxy.cut();
  await pool.end();
  await proxy.close();
});
