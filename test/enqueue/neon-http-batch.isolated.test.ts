import type { drizzle as drizzleNeonHttp } from "drizzle-orm/neon-http";
import { pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, forEveryJob, openFixture } from "../support/fixture.js";
import { NEON_HTTP_FIXTURES, openNeonHttp } from "../support/neon-http.js";

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload }),
    keyed: defineJob({ payload, idempotencyKey: () => "one" }),
    ordered: defineJob({ payload, orderingKey: () => "one" }),
    latest: defineJob({
      payload,
      orderingKey: () => "one",
      debounce: { delay: { milliseconds: 1 }, maxDelay: { milliseconds: 1 } },
    }),
    limited: defineJob({ payload, queue: "limited", limitKey: () => "one" }),
  }),
  limits: { limited: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });
const schedules = { tick: { job: "plain", payload: { n: 1 }, cron: "0 8 * * *" } } as const;
const notes = pgTable("notes", { text: text().notNull() });

describe.each(NEON_HTTP_FIXTURES)("enqueuing over HTTP on %s", (driverFixture) => {
  let fixture: Fixture;
  let close: () => Promise<void>;
  let db: ReturnType<typeof drizzleNeonHttp>;
  beforeAll(async () => {
    fixture = await openFixture();
    await fixture.rows("create table notes (text text not null)");
    ({ db, close } = await openNeonHttp(driverFixture, fixture.url));
  });
  beforeEach(async () => {
    await fixture.clear();
    await fixture.rows("truncate notes");
  });
  afterAll(async () => {
    await close();
    await fixture.close();
  });

  const jobs = () => fixture.rows<{ id: string; name: string }>("select id, name from queue_jobs");
  const countNotes = async () => (await fixture.rows("select from notes")).length;

  test("enqueueNow adds a job", async () => {
    const { id, created } = await queue.enqueueNow(db, "keyed", { n: 1 });
    expect(created).toBe(true);
    expect(await queue.enqueueNow(db, "keyed", { n: 1 })).toMatchObject({ id, created: false });
  });

  test("db.batch() inserts jobs together with the app's own row", async () => {
    const results = await db.batch([
      db.insert(notes).values({ text: "a" }),
      queue.enqueueInBatch(db, "plain", { n: 1 }),
      queue.enqueueInBatch(db, "plain", { n: 2 }, { delay: { minutes: 1 } }),
      queue.enqueueInBatch(db, "keyed", { n: 3 }),
      queue.enqueueInBatch(db, "ordered", { n: 4 }),
      queue.enqueueInBatch(db, "ordered", { n: 5 }),
    ]);
    const found = await jobs();
    expect(found.map(({ name }) => name)).toEqual([
      "plain",
      "plain",
      "keyed",
      "ordered",
      "ordered",
    ]);
    expect(results[1].rows).toEqual([{ id: found[0]?.id, created: true }]);
    expect(await countNotes()).toBe(1);
  });

  test("enqueueInBatch deduplicates by idempotency key, and fails the batch on a different payload", async () => {
    const { id } = await queue.enqueueNow(db, "keyed", { n: 1 });
    const [, { rows }] = await db.batch([
      db.insert(notes).values({ text: "a" }),
      queue.enqueueInBatch(db, "keyed", { n: 1 }),
    ]);
    expect(rows).toEqual([{ id: String(id), created: false }]);
    const conflicting = db.batch([
      db.insert(notes).values({ text: "b" }),
      queue.enqueueInBatch(db, "keyed", { n: 2 }),
    ]);
    await expect(conflicting).rejects.toThrow(/IDEMPOTENCY_CONFLICT/);
    expect(await countNotes()).toBe(1);
  });

  test("enqueueInBatch supports the debounce and limitKey options", async () => {
    const [first, second] = await db.batch([
      queue.enqueueInBatch(db, "latest", { n: 1 }),
      queue.enqueueInBatch(db, "latest", { n: 2 }),
      queue.enqueueInBatch(db, "limited", { n: 3 }),
    ]);
    expect(first.rows).toEqual([{ id: expect.any(String), created: true }]);
    expect(second.rows).toEqual([{ ...first.rows[0], created: false }]);
    expect(
      await fixture.rows(
        "select payload, fair_key is not null as has_key from queue_jobs order by id",
      ),
    ).toEqual([
      { payload: { n: 2 }, has_key: false },
      { payload: { n: 3 }, has_key: true },
    ]);
  });

  test("a schedule can be stored, paused, resumed and removed", async () => {
    const key = "daily";
    const list = () => admin.listUserSchedules(db);
    await queue.schedule(db, "plain", { n: 1 }, { key, cron: "0 8 * * *" });
    expect(await queue.pauseSchedule(db, "plain", { key })).toBe("paused");
    expect(await queue.resumeSchedule(db, "plain", { key })).toBe("resumed");
    expect(await list()).toMatchObject([{ key, cron: "0 8 * * *" }]);
    expect(await queue.unschedule(db, "plain", { key })).toBe(true);
    expect(await list()).toEqual([]);
  });

  const handlers = forEveryJob(queue, () => {});

  test.each<[string, () => unknown]>([
    ["enqueue", () => queue.enqueue(db as never, "plain", { n: 1 })],
    ["enqueueMany", () => queue.enqueueMany(db as never, [])],
    ["send", () => queue.send(db as never, "none" as never, "a", null as never)],
    ["createWorker", () => createWorker({ queue, db, handlers })],
    ["createDrain", () => createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } }).now()],
    ["createScheduler", () => createScheduler({ queue, db, userSchedules: true })],
    ["cancel with children", () => admin.cancel(db, 1, { withChildren: true })],
    ["runSchedule", () => admin.runSchedule(db as never, "tick", { schedules })],
    [
      "runUserSchedule",
      async () => {
        await queue.schedule(db, "plain", { n: 1 }, { key: "a", cron: "0 8 * * *" });
        return admin.runUserSchedule(db as never, { name: "plain", key: "a" });
      },
    ],
  ])("%s names the driver that it needs", async (_, call) => {
    await expect(async () => call()).rejects.toThrow('"drizzle-orm/neon-serverless"');
  });

  test("enqueueInBatch throws on an invalid payload or database before sending anything", () => {
    const errorWithCode = (code: string) => expect.objectContaining({ code });
    expect(() => queue.enqueueInBatch(db, "plain", { n: "1" } as never)).toThrow(
      errorWithCode("INVALID_PAYLOAD"),
    );
    expect(() => queue.enqueueInBatch(fixture.db as never, "plain", { n: 1 })).toThrow(
      /has batch\(\)/,
    );
  });
});
