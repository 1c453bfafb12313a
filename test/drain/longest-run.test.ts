/** The option's validation. `scenarios/` has what it does to a call. */

import { createQueue, defineJob, type QueueEvent } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { WORKER_OPTIONS } from "../../src/base/app-options.js";
import { openFixture } from "../support/fixture.js";
import { createSkippableClock } from "../support/timing.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const settings = { payload: z.number(), lease: { days: 1 }, timeout: null };
const queue = createQueue({
  jobs: { post: defineJob({ ...settings, earlierNames: ["send"] }), other: defineJob(settings) },
});
const options = { queue, db, handlers: { post() {}, other() {} }, maxDuration: { seconds: 50 } };

test.each([
  [{ psot: { seconds: 1 } }, "UNKNOWN_JOB", /longestRun: job "psot"/],
  [{ send: { seconds: 1 } }, "UNKNOWN_JOB", /longestRun: job "send"/],
  [{ toString: { seconds: 1 } }, "UNKNOWN_JOB", /longestRun: job "toString"/],
  [{ post: { seconds: 47 } }, "INVALID_OPTION", /is 47 s, .* less than 47 s\. Raise maxDuration/],
  [{ post: 15_000 }, "INVALID_OPTION", /longestRun\.post must be a duration/],
  [{ post: { seconds: -1 } }, "INVALID_OPTION", /longestRun\.post/],
  [new Map([["post", { seconds: 1 }]]), "INVALID_OPTION", /a plain object/],
  [null, "INVALID_OPTION", /a plain object/],
])("refuses %o", (longestRun, code, message) => {
  const create = () => createDrain({ ...options, longestRun: longestRun as never });
  expect(create).toThrow(
    expect.objectContaining({ code, message: expect.stringMatching(message) }),
  );
});

test("accepts undefined, and a job that another drain serves", async () => {
  await queue.enqueueNow(db, "post", 0);
  const longestRun = { post: undefined, other: { seconds: 46 } };
  expect(await createDrain({ ...options, only: ["post"], longestRun }).now()).toMatchObject({
    done: 1,
  });
});

test("the commands worker and dev get options that a worker accepts", () => {
  const drain = createDrain({ ...options, longestRun: { post: { seconds: 15 } } });
  expect(createWorker(Reflect.get(drain, WORKER_OPTIONS)).health().status).toBe("new");
});

test.each([
  ["leaves a job that might not finish", { post: { minutes: 30 } }, 1],
  ["without the option starts that job", {}, 2],
])("a new drain %s", async (_, longestRun, done) => {
  const clock = createSkippableClock(fixture.spy);
  for (const minutes of [25, 1]) await queue.enqueueNow(db, "post", minutes);
  const drain = createDrain({
    ...options,
    handlers: { ...options.handlers, post: ({ payload }) => clock.skip(payload * 60_000) },
    concurrency: 1,
    maxDuration: { minutes: 50 },
    longestRun,
    instrumentation: fixture.spy.listener,
  });
  expect(await drain.now()).toMatchObject({ done, cutOff: 0 });
});

test("a job that was claimed in time, but gets its slot too late, is left for the next call", async () => {
  const clock = createSkippableClock(fixture.spy);
  const { id } = await queue.enqueueNow(db, "post", 0);
  const drain = createDrain({
    ...options,
    maxDuration: { minutes: 50 },
    longestRun: { post: { minutes: 30 } },
    instrumentation: [
      fixture.spy.listener,
      { event: ({ type }) => void (type === "job.claimed" && clock.skip(25 * 60_000)) },
    ],
  });
  expect(await drain.now()).toMatchObject({ done: 0, cutOff: 0 });
  expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
});

test.each(["job.claimed", "job.started"])(
  "a job that runs out of time after %s in every call is late, without a word of an abort",
  async (type) => {
    const clock = createSkippableClock(fixture.spy);
    await queue.enqueueNow(db, "post", 0);
    let steps = 0;
    const skip = (event: QueueEvent): void => {
      if (event.type === type && "jobName" in event && event.jobName === "post")
        clock.skip(25 * 60_000);
    };
    const drain = createDrain({
      ...options,
      // The urgent job uses up the first second of the call.
      handlers: { other: () => clock.skip(60_000), post: ({ step }) => step("a", () => steps++) },
      concurrency: 1,
      maxDuration: { minutes: 50 },
      longestRun: { post: { minutes: 30 } },
      instrumentation: [fixture.spy.listener, { event: skip }],
    });
    for (let calls = 0; calls < 2; calls += 1) {
      await queue.enqueueNow(db, "other", 0, { priority: 0 });
      expect(await drain.now()).toEqual(expect.not.objectContaining({ advice: expect.anything() }));
      const columns = ["created_at", "available_at", "started_at", "released_at", "cut_off_at"];
      const moved = columns.map((column) => `${column} = ${column} - interval '10 minutes'`);
      await fixture.rows(`update queue_jobs set ${moved.join()}`);
    }
    expect(steps).toBe(0);
    expect(await createAdmin({ queue }).listProblems(db)).toMatchObject([
      { kind: "late", jobName: "post" },
    ]);
  },
);
