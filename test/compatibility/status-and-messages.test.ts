import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { importRelease, PREVIOUS_VERSION } from "./releases.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test(`a worker of ${PREVIOUS_VERSION} runs the subscriber of sendNow, and statusOf shows that`, async () => {
  const { db } = fixture;
  const previous = await importRelease(PREVIOUS_VERSION);
  const define = (library: { createQueue: typeof createQueue; defineJob: typeof defineJob }) =>
    library.createQueue({
      messages: { paid: z.string() },
      jobs: { ship: library.defineJob({ payload: z.string(), on: "paid" }) },
    });
  const queue = define({ createQueue, defineJob });
  const read = () => db.select({ status: queue.statusOf(sql`id`) }).from(sql`queue_jobs`);
  await queue.sendNow(db, "paid", "A7", "A7");
  expect(await read()).toEqual([{ status: "queued" }]);
  await previous.testing.drainJobs({ queue: define(previous.queue), db, handlers: { ship() {} } });
  expect(await read()).toEqual([{ status: "done" }]);
});
