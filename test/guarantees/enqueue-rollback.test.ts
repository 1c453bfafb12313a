import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/jobs.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query("create table orders (n int)");
});
afterEach(() => database.pool.query("truncate orders, queue_jobs, queue_processed_keys"));
afterAll(() => database.drop());

const db = () => drizzle(database.pool);
const jobs = async () => {
  const { rows } = await database.pool.query("select payload, status from queue_jobs order by id");
  return rows;
};
const script = new URL("./processes/enqueueing-process.ts", import.meta.url);

describe("rolled back transactions", () => {
  test("leaves no job if the transaction callback throws", async () => {
    const transaction = db().transaction(async (tx) => {
      await queue.enqueue(tx, "work", { n: 1 });
      await queue.enqueueMany(tx, [{ name: "work", payload: { n: 2 } }]);
      throw new Error("changed my mind");
    });
    await expect(transaction).rejects.toThrow("changed my mind");
    expect(await jobs()).toEqual([]);
  });

  test("a running worker never claims a job whose transaction rolled back", async () => {
    const spy = createEventSpy();
    await using worker = createWorker({
      queue,
      db: db(),
      only: ["work"],
      pollInterval: { milliseconds: 20 },
      instrumentation: spy.listener,
      handlers: { work: () => {} },
    });
    await worker.start();
    let rolledBack = 0;
    await db()
      .transaction(async (tx) => {
        rolledBack = (await queue.enqueue(tx, "work", { n: 1 })).id;
        tx.rollback();
      })
      .catch(() => undefined);
    // Once a later job has run, the worker would also have found the rolled back job if it existed.
    const { id } = await queue.enqueueNow(db(), "work", { n: 2 });
    await spy.next("job.done", ({ jobId }) => jobId === id);
    expect(spy.all("job.claimed").map(({ jobId }) => jobId)).not.toContain(rolledBack);
    expect(await jobs()).toEqual([{ payload: { n: 2 }, status: "done" }]);
  });

  test("rolling back to a savepoint discards only the jobs enqueued inside it", async () => {
    await db().transaction(async (tx) => {
      await queue.enqueue(tx, "work", { n: 1 });
      await tx
        .transaction(async (inner) => {
          await queue.enqueue(inner, "work", { n: 2 });
          inner.rollback();
        })
        .catch(() => undefined);
      await queue.enqueue(tx, "work", { n: 3 });
    });
    expect(await jobs()).toEqual([
      { payload: { n: 1 }, status: "queued" },
      { payload: { n: 3 }, status: "queued" },
    ]);
  });

  test("leaves no job if the producer is killed before it commits", async () => {
    const producer = spawnWorkerProcess(script, {
      env: { DATABASE_URL: database.url, DIES: "before commit" },
    });
    await producer.waitFor("enqueued");
    producer.kill("SIGKILL");
    await producer.exit;
    await waitUntil("the server has rolled back the transaction", async () => {
      const { rows } = await database.pool.query(
        "select from pg_stat_activity where datname = current_database() and state like 'idle in transaction%'",
      );
      return rows.length === 0;
    });
    expect(await jobs()).toEqual([]);
  });
});

describe("committed transactions", () => {
  test("a handler sees the rows written by the transaction that enqueued its job", async () => {
    const spy = createEventSpy();
    await using worker = createWorker({
      queue,
      db: db(),
      only: ["work"],
      pollInterval: { milliseconds: 20 },
      instrumentation: spy.listener,
      handlers: {
        work: async ({ payload }) => {
          // With a non-transactional queue, the handler could run before the order is committed.
          const { rows } = await database.pool.query("select from orders where n = $1", [
            payload.n,
          ]);
          expect(rows).toHaveLength(1);
        },
      },
    });
    await worker.start();
    for (let n = 0; n < 20; n += 1) {
      await db().transaction(async (tx) => {
        await queue.enqueue(tx, "work", { n });
        await tx.execute(`insert into orders values (${n})`);
      });
    }
    for (let n = 0; n < 20; n += 1) await spy.next("job.done");
    expect(spy.all("attempt.errored")).toEqual([]);
    expect(await jobs()).toEqual(
      Array.from({ length: 20 }, (_, n) => ({ payload: { n }, status: "done" })),
    );
  });

  test("keeps the job if the producer is killed right after it commits", async () => {
    const producer = spawnWorkerProcess(script, { env: { DATABASE_URL: database.url } });
    await producer.waitFor("committed");
    producer.kill("SIGKILL");
    await producer.exit;
    expect(await jobs()).toEqual([{ payload: { n: 1 }, status: "queued" }]);
  });
});
