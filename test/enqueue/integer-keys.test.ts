import { createQueue, defineJob, type KeyInput } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const payload = z.void();
const delay = { minutes: 1 };
const createApp = (key: KeyInput) =>
  createQueue({
    jobs: {
      keyed: defineJob({
        payload,
        queue: "limited",
        idempotencyKey: () => key,
        keepKey: "always",
        orderingKey: () => key,
        limitKey: () => key,
      }),
      debounced: defineJob({ payload, debounce: { key: () => key, delay, maxDelay: delay } }),
      plain: defineJob({ payload, result: z.string().nullable() }),
      parent: defineJob({ payload, result: z.string().nullable() }),
    },
    messages: { paid: z.string() },
    limits: { limited: { perKey: { running: 1 } } },
  });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

// Zero is falsy, and the bigint does not fit a number.
describe.each([0, 2n ** 63n - 1n])("the key %s equals its string", (key) => {
  const text = String(key);
  const queue = createApp(key);
  const admin = createAdmin({ queue });
  const options = { idempotencyKey: key };
  const handlers = defineHandlers(queue, {
    keyed() {},
    debounced() {},
    plain: ({ job }) => job.idempotencyKey,
    async parent({ step }) {
      await step.waitFor("paid", key);
      return step.job("plain", undefined, options);
    },
  });

  test.for(["keyed", "debounced"] as const)("in the key function of a %s job", async (name) => {
    const enqueue = (app: typeof queue) =>
      fixture.db.transaction((tx) => app.enqueueMany(tx, [{ name, payload: undefined }]));
    const [first] = await enqueue(queue);
    expect(await enqueue(createApp(text))).toMatchObject([{ id: first?.id, created: false }]);
  });

  test("in enqueue options", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "plain", undefined, { idempotencyKey: text });
    await fixture.db.transaction(async (tx) => {
      expect(await queue.enqueue(tx, "plain", undefined, options)).toMatchObject({ id });
      const items = [{ name: "plain", payload: undefined, options }] as const;
      expect(await queue.enqueueMany(tx, items)).toMatchObject([{ id }]);
    });
  });

  test("in the admin API", async () => {
    const { db } = fixture;
    const { id } = await queue.enqueueNow(db, "keyed", undefined);
    const byKey = { name: "keyed", idempotencyKey: key };
    const job = { id, idempotencyKey: text, orderingKey: text, limitKey: text };
    expect(await admin.findJob(db, byKey)).toMatchObject(job);
    expect(await admin.findJobs(db, { queue: "limited", orderingKey: key })).toMatchObject([
      { id },
    ]);
    expect(await admin.listJobIds(db, { status: "queued", limitKey: key })).toEqual([id]);
    await admin.setLimit(db, { queue: "limited", limitKey: key }, { running: 2 });
    expect(await admin.listOverrides(db, { limitKey: key })).toMatchObject([{ limitKey: text }]);
    expect(await admin.cancel(db, byKey)).toBe("cancelled");
    expect(await admin.listJournal(db, byKey)).toMatchObject({ entries: [{ id }] });
  });

  test("in messages, waits and child jobs", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "parent", undefined);
    await fixture.db.transaction(async (tx) => {
      await queue.send(tx, "paid", text, "", { idempotencyKey: text });
      expect(await queue.send(tx, "paid", key, "", options)).toEqual({ created: false });
    });
    await drainJobs({ queue, db: fixture.db, handlers });
    expect(await fixture.job(id)).toMatchObject({ status: "done", result: text });
  });

  test("in user schedules", async () => {
    await fixture.db.transaction(async (tx) => {
      await queue.schedule(tx, "plain", undefined, { key, cron: "@daily" });
      await queue.schedule(tx, "plain", undefined, { key: "other", cron: "@daily" });
      expect(await admin.listUserSchedules(tx, { key })).toMatchObject([{ key: text }]);
      expect(await admin.pauseUserSchedule(tx, { name: "plain", key })).toBe("paused");
      expect(await queue.resumeSchedule(tx, "plain", { key })).toBe("resumed");
      expect(await queue.unschedule(tx, "plain", { key })).toBe(true);
    });
  });

  test("in the test kit", async () => {
    const run = { queue, handlers, payload: undefined };
    expect(await runHandler({ ...run, name: "plain", options })).toMatchObject({ result: text });
    const steps = createTestSteps(queue);
    steps.send("paid", key, "");
    await runHandler({ ...run, name: "parent", steps });
    expect(steps.jobs).toHaveLength(1);
  });
});
