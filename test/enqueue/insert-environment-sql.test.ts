import { sql } from "drizzle-orm";
import { afterAll, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { createQueue } from "../../src/index.js";
import { createEventSpy } from "../support/events.js";
import { type Fixture, jobs, openFixture, queue } from "./insert-jobs-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());
beforeEach(() =>
  fixture.database.pool.query("truncate queue_jobs, queue_processed_keys, queue_workers"),
);

test("timestamps a job with the statement time, not the transaction start", async () => {
  await fixture.db.transaction(async (tx) => {
    await tx.execute(sql`select pg_sleep(0.3)`);
    await queue.enqueue(tx, "report", { id: "a" });
    await queue.enqueueMany(tx, [{ name: "report", payload: { id: "b" } }]);
    const { rows } = await tx.execute<{ late: boolean }>(
      sql`select created_at > now() + interval '0.25 s' and available_at = created_at as late from queue_jobs`,
    );
    expect(rows.map(({ late }) => late)).toEqual([true, true]);
  });
});

test.each(["America/St_Johns", "Asia/Kolkata", "Pacific/Kiritimati"])(
  "runAt does not depend on the session time zone: %s",
  async (zone) => {
    const runAt = new Date("2030-06-01T00:30:00Z");
    await fixture.db.transaction(async (tx) => {
      await tx.execute(sql`select set_config('timezone', ${zone}, true)`);
      await queue.enqueue(tx, "report", { id: "a" }, { runAt });
      await queue.enqueueMany(tx, [{ name: "report", payload: { id: "b" }, options: { runAt } }]);
    });
    expect((await fixture.rows()).map((row) => row["available_ms"])).toEqual([
      runAt.getTime(),
      runAt.getTime(),
    ]);
  },
);

test("supports a schema and table prefix that look like SQL parameters", async () => {
  const customQueue = createQueue({ jobs, tables: { schema: "my 'own' $2", prefix: "$1_{jobs}" } });
  const { pool } = fixture.database;
  await pool.query("create schema \"my 'own' $2\"");
  for (const table of ["jobs", "processed_keys", "workers"]) {
    await pool.query(
      `create table "my 'own' $2"."$1_{jobs}${table}" (like queue_${table} including all)`,
    );
  }
  await fixture.db.transaction(async (tx) => {
    await customQueue.enqueue(tx, "report", { id: "a" });
    const first = await customQueue.enqueue(tx, "keyed", { id: "b" });
    const many = await customQueue.enqueueMany(tx, [
      { name: "keyed", payload: { id: "b" } },
      { name: "report", payload: { id: "c" } },
    ]);
    expect(many.map(({ created }) => created)).toEqual([false, true]);
    expect(many[0]?.id).toBe(first.id);
  });
  expect(await fixture.rows()).toEqual([]);
  await pool.query("drop schema \"my 'own' $2\" cascade");
});

test("emits job.enqueued for each job, without its payload", async () => {
  const spy = createEventSpy();
  const observed = createQueue({ jobs, instrumentation: spy.listener });
  const results = await fixture.db.transaction(async (tx) => [
    await observed.enqueue(tx, "keyed", { id: "secret" }),
    ...(await observed.enqueueMany(tx, [
      { name: "keyed", payload: { id: "secret" } },
      { name: "anything", payload: "secret" },
    ])),
  ]);
  expect(spy.all()).toEqual([
    {
      type: "job.enqueued",
      jobId: results[0]?.id,
      jobName: "keyed",
      queue: "default",
      created: true,
    },
    {
      type: "job.enqueued",
      jobId: results[0]?.id,
      jobName: "keyed",
      queue: "default",
      created: false,
    },
    {
      type: "job.enqueued",
      jobId: results[2]?.id,
      jobName: "anything",
      queue: "misc",
      created: true,
    },
  ]);
});

test("an event listener that throws does not fail the enqueue", async () => {
  const warn = vi.spyOn(console, "warn").mockReturnValue(undefined);
  const event = () => {
    throw new Error("listener");
  };
  const observed = createQueue({ jobs, instrumentation: { event } });
  await fixture.db.transaction(async (tx) => {
    await observed.enqueue(tx, "report", { id: "a" });
    await observed.enqueue(tx, "report", { id: "b" });
  });
  expect(await fixture.rows()).toHaveLength(2);
  expect(warn).toHaveBeenCalledTimes(1);
  warn.mockRestore();
});

test("accepts a payload of exactly the maximum size", async () => {
  const payload = "x".repeat(2 ** 20 - 2);
  await fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "anything", payload);
    await expect(queue.enqueue(tx, "anything", `${payload}x`)).rejects.toMatchObject({
      code: "INVALID_PAYLOAD",
    });
    await queue.enqueueMany(tx, [{ name: "anything", payload }]);
  });
  expect(await fixture.rows()).toHaveLength(2);
});

test("enqueueInBatch recognizes duplicates if bytea_output prints commas in their hashes", async () => {
  await fixture.db.transaction(async (tx) => {
    await tx.execute(sql`set local bytea_output = 'escape'`);
    const item = { id: "3" };
    const { id } = await queue.enqueue(tx, "keyed", item);
    const db = Object.assign(tx, { batch: () => Promise.resolve([]) });
    const { rows } = await queue.enqueueInBatch(db, "keyed", item);
    expect(rows).toEqual([{ id: String(id), created: false }]);
  });
});
