/**
 * Tests the duration options that need a database. The others are in
 * test/base/duration.test.ts.
 */
import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    work: defineJob({
      payload: z.object({}),
      backoff: (attempt) => ({ hours: attempt }),
      limitKey: () => "key",
    }),
  }),
  limits: { default: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });
const handlers = { work: () => undefined };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueue = () => queue.enqueueNow(fixture.db, "work", {});

describe.each<[where: string, name: string, use: (options: object) => Promise<unknown>]>([
  [
    "createDrain",
    "maxDuration",
    async (options) => createDrain({ queue, db: fixture.db, handlers, ...options } as never).now(),
  ],
  ["drainJobs", "timeout", (options) => drainJobs({ queue, db: fixture.db, handlers, ...options })],
  [
    "waitForJob",
    "timeout",
    async (options) => {
      const job = await enqueue();
      await admin.cancel(fixture.db, job.id);
      return queue.waitForJob(fixture.db, job, options);
    },
  ],
])("%s: %s", (_, name, use) => {
  test("a time option accepts a duration object", async () => {
    await expect(use({ [name]: { seconds: 20 } })).resolves.toBeDefined();
  });

  test("a duration option rejects a bare number, an unknown unit, zero, or milliseconds under another name", async () => {
    await expect(use({ [name]: 20_000 })).rejects.toThrow(`${name} must be a duration, such as`);
    await expect(use({ [name]: { second: 20 } })).rejects.toThrow(
      `${name}: unknown option "second"`,
    );
    await expect(use({ [name]: { seconds: 0 } })).rejects.toThrow(
      `${name} must be a duration from`,
    );
    await expect(use({ [name]: { seconds: 20 }, [`${name}Ms`]: 20_000 })).rejects.toThrow(
      `unknown option "${name}Ms"`,
    );
  });
});

test("createDrain names maxDuration in its error if no time limit is given", () => {
  expect(() => createDrain({ queue, db: fixture.db, handlers } as never)).toThrow(
    "maxDuration must be a duration",
  );
});

test("waitForJob returns undefined after its timeout", async () => {
  const timeout = { milliseconds: 50 };
  expect(await queue.waitForJob(fixture.db, await enqueue(), { timeout })).toBeUndefined();
});

test("delay, snooze and backoff postpone a job by a duration object", async () => {
  await queue.enqueueNow(fixture.db, "work", {}, { delay: { hours: 3 } });
  for (const thrown of [new SnoozeJob({ delay: { hours: 2 } }), new Error("not yet")]) {
    await enqueue();
    await drainJobs({ queue, db: fixture.db, handlers: { work: () => Promise.reject(thrown) } });
  }
  const due = await fixture.rows(
    "select round(extract(epoch from available_at - now()) / 3600)::int as hours from queue_jobs order by id",
  );
  expect(due).toEqual([{ hours: 3 }, { hours: 2 }, { hours: 1 }]);
});

test("a limit override is stored and listed in milliseconds, so that older workers can read it", async () => {
  const starts = { count: 5, per: { minutes: 1 } };
  await admin.setLimit(fixture.db, { queue: "default" }, { starts, perKey: { starts } });
  const stored = { count: 5, perMs: 60_000 };
  const limit = { starts: stored, perKey: { starts: stored } };
  expect((await admin.listOverrides(fixture.db)).map((each) => each.limit)).toEqual([limit]);
  expect(await admin.setLimit(fixture.db, { queue: "default" }, limit)).toBe(false);
});

test("a user schedule's maxLate is stored in milliseconds", async () => {
  const options = { key: "ada", cron: "@daily", maxLate: { minutes: 10 } };
  await fixture.db.transaction((tx) => queue.schedule(tx, "work", {}, options));
  expect(await fixture.rows("select settings from queue_user_schedules")).toEqual([
    { settings: { maxLateMs: 600_000 } },
  ]);
});
