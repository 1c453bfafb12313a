import { randomBytes } from "node:crypto";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createQueue, defineJob, defineJobs } from "../../src/index.js";
import { countRowsExamined, recordQueryPlans } from "../support/query-plans.js";
import { type Fixture, openFixture, queue, withStatementCounter } from "./insert-jobs-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());
beforeEach(() =>
  fixture.database.pool.query("truncate queue_jobs, queue_processed_keys, queue_workers"),
);

const keyedItem = (id: string, note?: string) =>
  ({ name: "keyed", payload: note === undefined ? { id } : { id, note } }) as const;

describe.each(["node-postgres", "postgres.js"] as const)("idempotency keys on %s", (driver) => {
  test("a duplicate enqueue returns the existing job in one statement", async () => {
    await fixture.drivers[driver].transaction(async (transaction) => {
      const { tx, sent } = withStatementCounter(transaction);
      const first = await queue.enqueue(tx, "keyed", { id: "k" });
      const second = await queue.enqueue(tx, "keyed", { id: "k" });
      const [third] = await queue.enqueueMany(tx, [keyedItem("k")]);
      expect(first.created).toBe(true);
      expect(second).toEqual({ ...first, created: false });
      expect(third).toEqual(second);
      expect(sent()).toBe(3);
    });
    expect(await fixture.rows()).toHaveLength(1);
  });

  test("the same key under a different job name creates a new job", async () => {
    await fixture.drivers[driver].transaction(async (tx) => {
      const a = await queue.enqueue(tx, "keyed", { id: "k" });
      const b = await queue.enqueue(tx, "anything", 1, { idempotencyKey: "k" });
      expect([a.created, b.created]).toEqual([true, true]);
    });
  });

  test("enqueueMany deduplicates keys within the batch and against existing jobs", async () => {
    await fixture.drivers[driver].transaction(async (tx) => {
      const stored = await queue.enqueue(tx, "keyed", { id: "stored" });
      const results = await queue.enqueueMany(tx, [
        keyedItem("z"),
        keyedItem("stored"),
        { name: "report", payload: { id: "plain" } },
        keyedItem("a"),
        ...Array.from({ length: 500 }, () => keyedItem("z")),
        keyedItem("a"),
      ]);
      expect(results).toHaveLength(505);
      expect([...results.keys()].filter((index) => results[index]?.created)).toEqual([0, 2, 3]);
      expect(results[1]).toEqual({
        id: stored.id,
        name: "keyed",
        created: false,
        status: "queued",
      });
      expect(new Set(results.slice(4, 504).map(({ id }) => id))).toEqual(new Set([results[0]?.id]));
      expect(results[504]).toEqual({ ...results[3], created: false });
      // Ids follow the order of the batch, although rows are inserted in key order.
      const fresh = [0, 2, 3].map((index) => Number(results[index]?.id));
      expect(fresh).toEqual(fresh.toSorted((a, b) => a - b));
    });
    expect(await fixture.rows()).toHaveLength(4);
  });

  test.each(["running", "done", "failed", "cancelled"] as const)(
    "a key still deduplicates when its job is %s",
    async (status) => {
      const db = fixture.drivers[driver];
      const first = await queue.enqueueNow(db, "keyed", { id: "k" });
      const isFinal = status !== "running";
      await db.execute(sql`update queue_jobs set status = ${status}, attempts = 1,
      lease_until = case when ${!isFinal}::boolean then now() + interval '1 min' end,
      outcome = case when ${isFinal}::boolean then ${status}::text end,
      finished_at = case when ${isFinal}::boolean then now() end`);
      const again = await queue.enqueueNow(db, "keyed", { id: "k" });
      const [batch] = await db.transaction((tx) => queue.enqueueMany(tx, [keyedItem("k")]));
      expect(again).toEqual({ id: first.id, name: "keyed", created: false, status });
      expect(batch).toEqual(again);
    },
  );

  test("the recorded key of a completed, deleted job prevents a duplicate until it expires", async () => {
    const db = fixture.drivers[driver];
    await db.execute(sql`insert into queue_processed_keys (name, idempotency_key, job_id, input_hash, expires_at)
      values ('keyed', 'k', 4711, sha256(convert_to('{"id":"k"}'::jsonb::text, 'UTF8')), now() + interval '1 hour')`);
    const one = await queue.enqueueNow(db, "keyed", { id: "k" });
    const [many] = await db.transaction((tx) => queue.enqueueMany(tx, [keyedItem("k")]));
    expect(one).toEqual({ id: 4711, name: "keyed", created: false, status: "done" });
    expect(many).toEqual(one);
    await expect(queue.enqueueNow(db, "keyed", { id: "k", note: "other" })).rejects.toMatchObject({
      code: "IDEMPOTENCY_CONFLICT",
    });
    expect(await fixture.rows()).toEqual([]);

    await db.execute(sql`update queue_processed_keys set expires_at = now() - interval '1 second'`);
    expect(await queue.enqueueNow(db, "keyed", { id: "k" })).toMatchObject({ created: true });
    await fixture.database.pool.query("truncate queue_jobs");
    expect(await db.transaction((tx) => queue.enqueueMany(tx, [keyedItem("k")]))).toMatchObject([
      { created: true },
    ]);
  });

  test("a completed job's key that was recorded without a payload hash deduplicates any payload", async () => {
    const db = fixture.drivers[driver];
    await db.execute(
      sql`insert into queue_processed_keys (name, idempotency_key, job_id) values ('keyed', 'k', 5)`,
    );
    expect(await queue.enqueueNow(db, "keyed", { id: "k", note: "x" })).toMatchObject({
      id: 5,
      created: false,
    });
    expect(
      await db.transaction((tx) => queue.enqueueMany(tx, [keyedItem("k", "y")])),
    ).toMatchObject([{ id: 5 }]);
  });

  test("reusing a key with a different payload throws, but does not abort the transaction", async () => {
    const { id } = await queue.enqueueNow(fixture.drivers[driver], "keyed", {
      id: "k",
      note: "first",
    });
    await fixture.drivers[driver].transaction(async (tx) => {
      await expect(queue.enqueue(tx, "keyed", { id: "k", note: "hush" })).rejects.toMatchObject({
        code: "IDEMPOTENCY_CONFLICT",
        message: expect.stringContaining(
          `(job ${id}). If this is the same work, such as a redelivered webhook or a payload with a new field, define the job with comparePayloads: false, which keeps the first payload. Use another key only for different work.`,
        ),
      });
      await queue.enqueue(tx, "report", { id: "after" });
    });
    expect(await fixture.rows()).toHaveLength(2);
  });

  test("enqueueMany inserts nothing on a conflict, and reports the index of the conflicting job", async () => {
    await queue.enqueueNow(fixture.drivers[driver], "keyed", { id: "k", note: "earlier" });
    await fixture.drivers[driver].transaction(async (tx) => {
      const conflict = queue.enqueueMany(tx, [
        { name: "report", payload: { id: "x" } },
        keyedItem("new"),
        keyedItem("k", "hush"),
        keyedItem("new"),
      ]);
      await expect(conflict).rejects.toMatchObject({
        code: "IDEMPOTENCY_CONFLICT",
        issues: [{ path: [2] }],
        message: expect.not.stringMatching(/hush|earlier/),
      });
      const inside = queue.enqueueMany(tx, [
        keyedItem("a"),
        keyedItem("b", "one"),
        keyedItem("b", "two"),
      ]);
      await expect(inside).rejects.toMatchObject({
        code: "IDEMPOTENCY_CONFLICT",
        issues: [{ path: [2] }],
      });
    });
    expect((await fixture.rows()).map((row) => row["idempotency_key"])).toEqual(["k"]);
  });

  test("compares payloads before defaults are applied, ignoring property order", async () => {
    const db = fixture.drivers[driver];
    const input = (payload: unknown) =>
      queue.enqueueNow(db, "anything", payload, { idempotencyKey: "k" });
    expect(await input({ a: 1, b: { c: 2, d: 3 } })).toMatchObject({ created: true });
    expect(await input({ b: { d: 3, c: 2 }, a: 1 })).toMatchObject({ created: false });
    await expect(input({ a: 1, b: { c: 2, d: 4 } })).rejects.toMatchObject({
      code: "IDEMPOTENCY_CONFLICT",
    });

    const report = (payload: { id: string; pages?: number }) =>
      queue.enqueueNow(db, "report", payload, { idempotencyKey: "r" });
    expect(await report({ id: "r" })).toMatchObject({ created: true });
    expect(await report({ id: "r" })).toMatchObject({ created: false });
    await expect(report({ id: "r", pages: 3 })).rejects.toMatchObject({
      code: "IDEMPOTENCY_CONFLICT",
    });
    const batch = db.transaction((tx) =>
      queue.enqueueMany(tx, [
        { name: "report", payload: { id: "r" }, options: { idempotencyKey: "r" } },
      ]),
    );
    expect(await batch).toMatchObject([{ created: false }]);
  });
});

test("deduplicated enqueues do not consume values from the job id sequence", async () => {
  await queue.enqueueNow(fixture.db, "keyed", { id: "k" });
  const lastValue = async () =>
    (await fixture.database.pool.query(`select last_value from ${await sequence()}`))
      .rows[0] as unknown;
  const sequence = async () =>
    (await fixture.database.pool.query("select pg_get_serial_sequence('queue_jobs', 'id') as s"))
      .rows[0].s as string;
  const before = await lastValue();
  for (let round = 0; round < 50; round += 1) {
    await fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "keyed", { id: "k" });
      await queue.enqueueMany(tx, [keyedItem("k"), keyedItem("k")]);
    });
  }
  expect(await lastValue()).toEqual(before);
});

test("a batch of 10,000 duplicates does not use a quadratic query plan", async () => {
  const items = Array.from({ length: 10_000 }, (_, index) => keyedItem(`k${index}`));
  const first = await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  const client = await fixture.database.pool.connect();
  onTestFinished(() => client.release(true));
  const nodes = await recordQueryPlans(client);
  const again = await drizzle(client).transaction((tx) => queue.enqueueMany(tx, items));
  expect(again).toEqual(first.map((job) => ({ ...job, created: false })));
  // A quadratic join would process 100,000,000 rows.
  const maxRows = Math.max(...nodes.map(countRowsExamined));
  expect(maxRows).toBeGreaterThanOrEqual(items.length);
  expect(maxRows).toBeLessThan(10 * items.length);
});

test("stores idempotency keys and job names byte for byte, up to their maximum size", async () => {
  // Use incompressible values, so that the index entry must fit at its full size.
  const random = (bytes: number) => randomBytes(bytes).toString("base64url").slice(0, bytes);
  const name = random(128);
  const large = createQueue({ jobs: defineJobs({ [name]: defineJob({ payload: z.unknown() }) }) });
  const composed = "\u00fc";
  const keys = [random(512), random(512), composed, composed.normalize("NFD"), "K", "k", "k "];
  const results: { id: number; created: boolean }[] = [];
  for (const idempotencyKey of [...keys, ...keys])
    results.push(await large.enqueueNow(fixture.db, name, 1, { idempotencyKey }));
  expect(results.map(({ created }) => created)).toEqual([
    ...keys.map(() => true),
    ...keys.map(() => false),
  ]);
  expect(new Set(results.map(({ id }) => id)).size).toBe(keys.length);
  await fixture.database.pool.query(
    `insert into queue_processed_keys (name, idempotency_key, job_id, input_hash)
     select name, idempotency_key, id, input_hash from queue_jobs`,
  );
});
