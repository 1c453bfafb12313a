import { createQueue, defineJob, defineJobs, type PgDatabase, SnoozeJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const payload = z.object({});
const backoff = { milliseconds: HOUR_MS };
const queue = createQueue({
  jobs: defineJobs({
    main: defineJob({ payload, backoff }),
    other: defineJob({ payload, backoff }),
  }),
  messages: { paid: z.boolean() },
});
type Main = HandlerFor<typeof queue, "main", PgDatabase>;
type Other = HandlerFor<typeof queue, "other", PgDatabase>;

let fixture: Fixture;
let observed: unknown[] = [];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  observed = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

const hours = (ms: number): number => Math.round(ms / HOUR_MS) + 0;
/**
 * Returns a function that reports the elapsed hours. Inside a handler, it sees the simulated clock.
 */
function stopwatch(): () => number {
  const beganMs = Date.now();
  return () => hours(Date.now() - beganMs);
}

async function drain(main: Main, other: Other = () => undefined) {
  const { db } = fixture;
  const handlers = { main, other };
  const report = await drainJobs({ queue, db, handlers, runsScheduled: true });
  expect([report.failed, report.lost]).toEqual([[], []]);
  return report;
}
const start = () => queue.enqueueNow(fixture.db, "main", {});
const pay = () => fixture.db.transaction((tx) => queue.send(tx, "paid", "a", true));

test("sleeps, runAt times and backoffs advance Date inside handlers, but not in the test", async () => {
  const before = Date;
  const elapsedHours = stopwatch();
  await start();
  await drain(
    async ({ step, job }) => {
      await step.sleep("a day", { days: 1 });
      await step("slept", () => void observed.push(elapsedHours()));
      await step.sleep("until", new Date(Date.now() + DAY_MS));
      await step("age", () => void observed.push(hours(+new Date() - +job.createdAt)));
      await step.job("other", {}, { runAt: new Date(Date.now() + DAY_MS) });
      observed.push(elapsedHours());
    },
    ({ job }) => {
      observed.push({ at: elapsedHours(), age: hours(Date.now() - job.createdAt.getTime()) });
      if (job.attempt === 1) throw new Error("Not yet.");
    },
  );
  expect(observed).toEqual([24, 48, { at: 72, age: 24 }, { at: 73, age: 25 }, 73]);
  expect(elapsedHours()).toBe(0);
  expect([Date, new Date().constructor]).toEqual([before, before]);
});

const waitsAWeek: Main = async ({ step }) => {
  observed.push(await step.waitFor("paid", "a", { days: 7 }));
};

test.for([
  { delayMs: 3_000, paid: true },
  { delayMs: 8 * DAY_MS, paid: undefined },
])(
  "a job delayed by $delayMs ms and a one-week wait timeout fire in chronological order",
  async ({ delayMs, paid }) => {
    await start();
    await queue.enqueueNow(fixture.db, "other", {}, { delay: { milliseconds: delayMs } });
    await drain(waitsAWeek, () => pay().then(() => undefined));
    expect(observed).toEqual([paid]);
  },
);

test("drainJobs runs a job snoozed for an hour before it expires another job's one-week timeout", async () => {
  const elapsedHours = stopwatch();
  await start();
  await drain(
    async (context) => {
      const later = { delay: { seconds: 3 } };
      await context.step.commit("ask", async (tx) => {
        await queue.enqueue(tx, "other", {}, later);
      });
      await waitsAWeek(context);
    },
    async () => {
      if (elapsedHours() < 2) throw new SnoozeJob({ delay: { milliseconds: HOUR_MS } });
      await pay();
    },
  );
  expect(observed).toEqual([true]);
});

test("in drainJobs, a five-minute step.sleep ends before a child job's longer retry delay does", async () => {
  await start();
  await drain(
    async ({ step }) => {
      const child = step.job("other", {}).then(() => "child");
      observed.push(
        await Promise.race([child, step.sleep("limit", { minutes: 5 }).then(() => "late")]),
      );
    },
    ({ job }) => {
      if (job.attempt === 1) throw new Error("Not yet.");
    },
  );
  expect(observed).toEqual(["late"]);
});

test("a later drainJobs call keeps the advanced clock for suspended jobs, but gives new jobs the real time", async () => {
  const elapsedHours = stopwatch();
  const main: Main = async ({ step, job }) => {
    await step.sleep("trial", { days: 1 });
    await step.waitFor("paid", "a");
    observed.push(elapsedHours(), hours(Date.now() - job.createdAt.getTime()));
  };
  await start();
  await drain(main);
  expect((await drain(main)).waiting).toHaveLength(1);
  await pay();
  await drainJobs({ queue, db: fixture.db, handlers: { main }, only: ["main"] });
  await queue.enqueueNow(fixture.db, "other", {});
  await drain(main, () => void observed.push(elapsedHours()));
  expect(observed).toEqual([24, 24, 0]);
});

test("a job enqueued after the simulated clock has advanced keeps its runAt, and runs at that time", async () => {
  const elapsedHours = stopwatch();
  const runAt = new Date(Date.now() + 2 * DAY_MS);
  await start();
  const main: Main = async ({ step }) => {
    await step.sleep("a day", { days: 1 });
    await step("now", () => queue.enqueueNow(fixture.db, "other", {}, { runAt: new Date() }));
    await step("later", () => queue.enqueueNow(fixture.db, "other", {}, { runAt }));
  };
  const other = (): void => void observed.push(elapsedHours());
  await drain(main, other);
  expect(await fixture.rows("select available_at from queue_jobs where status = 'queued'")).toEqual(
    [{ available_at: runAt }],
  );
  await drain(main, other);
  expect(observed).toEqual([24, 48]);
});

test("drainJobs fast-forwards to the first 20 delayed jobs one by one, then past all others at once", async () => {
  const elapsedHours = stopwatch();
  for (let hour = 1; hour <= 30; hour += 1)
    await queue.enqueueNow(fixture.db, "other", {}, { delay: { milliseconds: hour * HOUR_MS } });
  await drain(waitsAWeek, () => void observed.push(elapsedHours()));
  expect(observed).toEqual(Array.from({ length: 30 }, (_, nth) => (nth < 20 ? nth + 1 : 30)));
});
