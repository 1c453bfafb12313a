import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../../support/fixture.js";

const payload = z.object({ userId: z.string().default("ada") });
const backoff = { minutes: 1 };
const queue = createQueue({
  jobs: defineJobs({
    trial: defineJob({ payload, result: z.string() }),
    race: defineJob({ payload, result: z.array(z.string()) }),
    parent: defineJob({ payload, result: z.number() }),
    child: defineJob({ payload, result: z.number(), backoff, maxAttempts: 3 }),
    poller: defineJob({ payload }),
  }),
  messages: { approved: z.object({ by: z.string() }) },
});

let fixture: Fixture;
const log: string[] = [];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  log.length = 0;
  await fixture.clear();
});
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  async trial({ payload: { userId }, step }) {
    await step.sleep("trial", { days: 14 });
    const approval = await step.waitFor("approved", userId, { days: 7 });
    await step.sleep("rest", { days: 365 });
    return approval?.by ?? "nobody";
  },
  async race({ step }) {
    const sleep = async (name: string, days: number) => {
      await step.sleep(name, { days });
      log.push(name);
      return name;
    };
    const first = await Promise.race([sleep("seven", 7), sleep("three", 3)]);
    // Three days have already passed, so these sleeps end on days 10 and 11.
    return [first, await Promise.race([sleep("ten", 7), sleep("eleven", 8)])];
  },
  async parent({ step }) {
    const later = await step.job("child", {}, { delay: { hours: 1 } });
    const outcomes = await step.jobs("child", [{}, {}], { as: "more" });
    return later + outcomes.length;
  },
  async child({ step, job }) {
    await step("work", () => {
      if (job.attempt < 3) throw new Error("Not yet.");
    });
    await step.sleep("nap", { hours: 1 });
    return 1;
  },
  poller() {
    throw new SnoozeJob({ delay: { minutes: 1 } });
  },
});
const drain = (overrides: object = {}) =>
  drainJobs({ queue, db: fixture.db, handlers, runsScheduled: true, ...overrides });

test("drainJobs fast-forwards through sleeps and timeouts of any length", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "trial", {});
  const report = await drain();
  expect(report.done).toMatchObject([{ id }]);
  expect(report.waiting).toBeUndefined();
  expect((await fixture.job(id))?.result).toBe("nobody");
});

test("drainJobs ends a job's parallel sleeps in due order", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "race", {});
  expect(await drain()).toMatchObject({ done: [{ id }] });
  expect((await fixture.job(id))?.result).toEqual(["three", "ten"]);
});

test("drainJobs delivers a message that was sent before the wait", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "trial", {});
  await fixture.db.transaction((tx) => queue.send(tx, "approved", "ada", { by: "bob" }));
  await drain();
  expect((await fixture.job(id))?.result).toBe("bob");
});

test("drainJobs runs child jobs through their delays, retries and sleeps", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "parent", {});
  const { done, errors } = await drain();
  expect(done.map(({ name }) => name)).toEqual(["child", "child", "child", "parent"]);
  expect(errors).toHaveLength(6);
  expect((await fixture.job(id))?.result).toBe(3);
});

test("without runsScheduled, drainJobs reports a sleeping job as waiting", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "trial", {});
  const { waiting = [] } = await drain({ runsScheduled: false });
  expect(waiting).toEqual([
    { id, name: "trial", queue: "default", attempt: 1, dueInMs: expect.any(Number) },
  ]);
  expect(Math.round((waiting[0]?.dueInMs ?? 0) / 86_400_000)).toBe(14);
});

test("drainJobs leaves a job waiting for a message without a timeout, and resumes it after the send", async () => {
  const approval = {
    ...handlers,
    trial: async ({ step }: Parameters<typeof handlers.trial>[0]) =>
      (await step.waitFor("approved", ["ada", 1])).by,
  };
  const { id } = await queue.enqueueNow(fixture.db, "trial", {});
  const report = await drain({ handlers: approval });
  expect(report).toMatchObject({ done: [], waiting: [{ id, dueInMs: null }] });
  await fixture.db.transaction((tx) => queue.send(tx, "approved", ["ada", 1], { by: "bob" }));
  expect(await drain({ handlers: approval, runsScheduled: false })).toMatchObject({
    done: [{ id }],
  });
});

test("drainJobs leaves a snoozed job snoozed while it fast-forwards other jobs", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "poller", {});
  await queue.enqueueNow(fixture.db, "trial", {});
  expect(await drain()).toMatchObject({ done: [{ name: "trial" }], snoozed: [{ id }] });
});
