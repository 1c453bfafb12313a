import { createQueue, defineJob, type Queue, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { evaluateDocsBlock } from "./evaluate-block.js";

const RECIPES = "docs/guide/timing-recipes.md";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

test("pauseAll pauses empty queues too, and omits earlier pauses from its result", async () => {
  const { db } = fixture;
  const payload = z.string();
  const queue = createQueue({
    jobs: {
      report: defineJob({ payload }),
      mail: defineJob({ payload, queue: "mails" }),
      sync: defineJob({ payload, queue: "broken" }),
    },
  });
  const admin = createAdmin({ queue });
  await queue.enqueueNow(db, "report", "sales");
  await admin.pauseQueue(db, "broken");
  const pauseAll = evaluateDocsBlock("docs/guide/pausing.md", "pauseAll", "pauseAll", {
    queue,
    admin,
    db,
  }) as () => Promise<string[]>;

  expect(await pauseAll()).toEqual(["default", "mails"]);
  expect(await admin.listPausedQueues(db)).toMatchObject([
    { queue: "broken" },
    { queue: "default" },
    { queue: "mails" },
  ]);
});

function checkOfficeHours(timeZone: string, time: string): void {
  const name = "snoozeOutsideOfficeHours";
  const check = evaluateDocsBlock(RECIPES, name, name, { SnoozeJob });
  (check as (zone: string, now: Date) => void)(timeZone, new Date(time));
}

test.each([
  ["Europe/Berlin", "2024-01-08T09:00+01:00"],
  ["Europe/Berlin", "2024-07-08T09:00+02:00"],
  ["Europe/Berlin", "2024-01-12T16:59+01:00"],
  ["Pacific/Auckland", "2024-01-08T09:00+13:00"],
])("an office in %s sends mail at %s", (timeZone, time) => {
  expect(() => checkOfficeHours(timeZone, time)).not.toThrow();
});

test.each([
  ["Europe/Berlin", "2024-01-08T08:59+01:00"],
  ["Europe/Berlin", "2024-07-08T17:00+02:00"],
  ["Europe/Berlin", "2024-01-14T12:00+01:00"],
  ["Pacific/Auckland", "2024-01-13T09:00+13:00"],
])("an office in %s snoozes mail at %s", (timeZone, time) => {
  expect(() => checkOfficeHours(timeZone, time)).toThrow(SnoozeJob);
});

test("digests that are due together start at most 14 a second", async () => {
  const { db } = fixture;
  const queue = evaluateDocsBlock(RECIPES, '"digests"', "queue", {
    createQueue,
    defineJob,
    z,
  }) as Queue;
  for (let user = 0; user < 15; user++) await queue.enqueueNow(db, "digest", { userId: `${user}` });
  const worker = createWorker({ queue, db, concurrency: 28, handlers: { digest() {} } });
  await worker.start();
  await waitUntil(
    "all digests are done",
    async () => (await fixture.rows("select from queue_jobs where status = 'done'")).length === 15,
  );
  await worker.stop();

  expect(
    await fixture.rows(
      "select max(started_at) - min(started_at) >= interval '1 second' as spread from queue_jobs",
    ),
  ).toEqual([{ spread: true }]);
});
