import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { admin, insertJobsSql, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueueDelayed = async () =>
  (await queue.enqueueNow(fixture.db, "watched", {}, { delay: { minutes: 1 } })).id;

describe("cancelling a locked job inside a transaction", () => {
  test("retries and cancels the job once the lock is released", async () => {
    const id = await enqueueDelayed();
    const client = await fixture.pool.connect();
    await client.query("begin");
    await client.query("select from queue_jobs where id = $1 for no key update", [id]);
    const answer = fixture.db.transaction((tx) => admin.cancel(tx, id));
    await client.query("select pg_sleep(0.02)");
    await client.query("rollback");
    client.release();
    expect(await answer).toBe("cancelled");
    expect(await fixture.job(id)).toMatchObject({ status: "cancelled" });
  });

  test("stops retrying once the transaction has ended", async () => {
    const id = await enqueueDelayed();
    const single = new pg.Pool({ connectionString: fixture.url, max: 1 });
    const db = drizzle(single);
    const client = await fixture.pool.connect();
    await client.query("begin");
    await client.query("select from queue_jobs where id = $1 for no key update", [id]);
    let cancelling: Promise<unknown> = Promise.resolve();
    // Not awaited: the first statement finds the row locked, and the retry comes after the
    // rollback.
    const failing = db.transaction(async (tx) => {
      cancelling = admin.cancel(tx, id).catch((error: unknown) => error);
      throw new Error("no luck");
    });
    await expect(failing).rejects.toThrow("no luck");
    await client.query("rollback");
    client.release();
    expect(await cancelling).toMatchObject({ code: "NOT_A_TRANSACTION" });
    expect(await fixture.job(id)).toMatchObject({ status: "queued" });
    await single.end();
  });
});

describe("REPEATABLE READ as the default isolation level", () => {
  test("concurrent calls outside a transaction do not fail with serialization errors", async () => {
    const rows = await fixture.rows<{ id: number }>(insertJobsSql("queued"), [200]);
    const ids = rows.map(({ id }) => id);
    const pool = new pg.Pool({
      connectionString: fixture.url,
      options: "-c default_transaction_isolation=repeatable\\ read",
    });
    const db = drizzle(pool);
    const rounds = await Promise.all(
      Array.from({ length: 4 }, async () => {
        const cancelled = await admin.cancelMany(db, ids);
        const requeued = await admin.requeueMany(db, ids);
        return [...cancelled, ...requeued];
      }),
    );
    expect(rounds.flat()).toHaveLength(1_600);
    await pool.end();
  });
});

describe("admin.runNow", () => {
  test.each([
    ["is delayed", "queued", "due"],
    ["is running", "running", "running"],
    ["is done", "done", "ended"],
    ["failed", "failed", "ended"],
  ] as const)(
    "returns the outcome for a job that %s, and moves its due time only if it is queued",
    async (_, status, answer) => {
      const [row] = await fixture.rows<{ id: number }>(insertJobsSql(status), [1]);
      const id = row?.id ?? 0;
      await fixture.rows(
        "update queue_jobs set available_at = now() + interval '1 hour', attempts = 3",
      );
      expect(await admin.runNow(fixture.db, id)).toBe(answer);
      const job = await admin.getJob(fixture.db, id);
      expect(job).toMatchObject({ status, attempts: 3 });
      const isDue = Number(job?.availableAt) <= Date.now() + 10_000;
      expect(isDue).toBe(answer === "due");
    },
  );

  test("keeps the due time of a job that is already due, and returns 'missing' for an unknown id", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "watched", {}, { runAt: new Date(0) });
    expect(await admin.runNowMany(fixture.db, [id, 4_711])).toEqual([
      { id, answer: "due" },
      { id: 4_711, answer: "missing" },
    ]);
    expect((await admin.getJob(fixture.db, id))?.availableAt).toEqual(new Date(0));
  });
});
