/** drizzle-kit and `drizzle()` inspect every export of a schema file. */
import { createRequire } from "node:module";
import type * as DrizzleKit from "drizzle-kit/api";
import * as lib from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker, defineHandlers, defineWorker, handlersFor } from "drizzle-queue/worker";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";

// Its ES module build calls `require`.
const kit: typeof DrizzleKit = createRequire(import.meta.url)("drizzle-kit/api");
const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

const NAMES = ["constructor", "toString", "__proto__"] as const;
const byName = <T>(value: T): Record<string, T> =>
  Object.fromEntries(NAMES.map((name) => [name, value]));
const job = lib.defineJob({ payload: z.null() });
const jobs = lib.defineJobs(byName(job));
const queue = lib.createQueue({ jobs: lib.combine(jobs), messages: { paid: z.null() } });
const handlers = defineHandlers(
  queue,
  byName(() => {}),
);
const setup = defineWorker({ queue, db });
const schedules = lib.combine({ daily: { job: "toString", cron: "0 8 * * *", payload: null } });

test.each(
  Object.entries({
    defineJob: job,
    defineJobs: jobs,
    combine: schedules,
    createQueue: queue,
    ...Object.fromEntries(Object.entries(queue).map(([name, part]) => [`queue.${name}`, part])),
    defineHandlers: handlers,
    defineWorker: setup,
    handlersFor: handlersFor(
      setup,
      byName(() => {}),
    ),
    createWorker: createWorker({ ...setup, handlers, schedules }),
    createDrain: createDrain({ ...setup, handlers, schedules, maxDuration: { seconds: 50 } }),
    createScheduler: createScheduler({ queue, db, schedules }),
    createAdmin: createAdmin({ queue }),
    createDashboard: createDashboard({ queue, db, basePath: "/jobs", authorize: () => false }),
  }),
)("a schema file may export %s", (_, exported) => {
  expect(kit.generateDrizzleJson({ exported }).tables).toEqual({});
});

test("a job may be named after a property of all objects, and none is inherited", async () => {
  for (const map of [jobs, queue.jobs, handlers, lib.combine(handlers)]) {
    expect(Object.keys(map)).toEqual(NAMES);
    expect("valueOf" in map).toBe(false);
  }
  for (const name of NAMES) await queue.enqueueNow(db, name, null);
  const drain = createDrain({ ...setup, handlers, maxDuration: { seconds: 50 } });
  expect(await drain.now()).toMatchObject({ done: 3 });
});
