import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";
import { queue } from "./processes/jobs.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterEach(() => database.pool.query("truncate queue_jobs, queue_processed_keys"));
afterAll(() => database.drop());

const enqueue = (count: number) =>
  drizzle(database.pool).transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: count }, (_, n) => ({ name: "work" as const, payload: { n } })),
    ),
  );

const countDone = async () => {
  const { rows } = await database.pool.query("select from queue_jobs where status = 'done'");
  return rows.length;
};

test("a row lock on one running job does not block lease renewal or completion of the others", async () => {
  const spy = createEventSpy();
  let finish = (): void => {};
  const finished = new Promise<void>((resolve) => {
    finish = resolve;
  });
  const jobs = await enqueue(100);
  await using worker = createWorker({
    queue,
    db: drizzle(database.pool),
    only: ["work"],
    concurrency: 100,
    instrumentation: spy.listener,
    handlers: { work: () => finished },
  });
  await worker.start();
  for (const _ of jobs) await spy.next("job.started");

  const locker = new pg.Client(database.url);
  await locker.connect();
  await locker.query("begin");
  await locker.query("select from queue_jobs where id = $1 for update", [jobs[50]?.id]);
  await spy.next("leases.renewed", ({ count, busy }) => count === 99 && busy === 1);
  finish();
  await waitUntil("the other 99 jobs are done", async () => (await countDone()) === 99);
  await locker.query("commit");
  await locker.end();
  await waitUntil("the unlocked job is done", async () => (await countDone()) === 100);

  const { rows } = await database.pool.query(
    "select distinct attempts, lease_version from queue_jobs",
  );
  expect(rows).toEqual([{ attempts: 1, lease_version: 1 }]);
  expect(spy.all("lease.lost")).toEqual([]);
});

test("other jobs still run while step.commit calls blocked on a row lock exhaust the app's pool", async () => {
  const pool = new pg.Pool({ connectionString: database.url, max: 2 });
  onTestFinished(() => pool.end());
  const locker = new pg.Client(database.url);
  await locker.connect();
  onTestFinished(() => locker.end());
  const effects: string[] = [];
  await enqueue(1);
  await using worker = createWorker({
    queue,
    db: drizzle(pool),
    only: ["work", "quick"],
    concurrency: 2,
    handlers: {
      async work({ step }) {
        await step("load", () => null);
        await locker.query("begin; select from queue_jobs for update");
        await Promise.all(
          ["a", "b", "c"].map((name) => step.commit(name, () => effects.push(name))),
        );
      },
      quick: ({ step }) => step("one", () => {}),
    },
  });
  await worker.start();
  await waitUntil("the pool is exhausted", () => effects.length === 2 && pool.waitingCount === 1);
  await queue.enqueueNow(drizzle(database.pool), "quick", {});
  await waitUntil("the other job is done", async () => (await countDone()) === 1);
  expect(effects).toHaveLength(2);
  await locker.query("commit");
  await waitUntil("the locked job is done too", async () => (await countDone()) === 2);
  expect(effects.toSorted()).toEqual(["a", "b", "c"]);
});
