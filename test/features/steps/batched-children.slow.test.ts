import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

const PAYLOADS = Array.from({ length: 40 }, (_, index) => index);
const job = { payload: z.number(), result: z.number(), maxAttempts: 1 };
const queue = createQueue({ jobs: { parent: defineJob(job), child: defineJob(job) } });

const role = uniqueRole("worker");
let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(async () => {
  await fixture.close();
  await dropRoles(role);
});

/**
 * Runs parents that start together and each wait for one child. Asserts that each child is enqueued
 * once and returns its result to the right parent.
 *
 * @returns The number of batched enqueue statements and of per-parent transactions.
 */
async function runParents({ db = fixture.db, losesAnswer = false } = {}) {
  const counts = { shared: 0, transactions: 0 };
  const originalQuery = pg.Client.prototype.query as (...args: unknown[]) => Promise<unknown>;
  using _query = vi.spyOn(pg.Client.prototype, "query").mockImplementation(function (
    this: pg.Client,
    ...args: unknown[]
  ) {
    const response = originalQuery.apply(this, args);
    const { name, text = "" } = args[0] as Partial<pg.QueryConfig>;
    if (text.includes("adopted as")) counts.transactions += 1;
    if (name !== "drizzle_queue_enqueue_children") return response;
    const isLost = ++counts.shared === 1 && losesAnswer;
    return isLost
      ? response.then(() => Promise.reject(new Error("Connection terminated")))
      : response;
  } as never);

  const parents = PAYLOADS.map((payload) => ({ name: "parent" as const, payload }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, parents));
  const allStarted = createGate();
  let runs = 0;
  await using worker = createWorker({
    queue,
    db,
    concurrency: 2 * PAYLOADS.length,
    instrumentation: fixture.spy.listener,
    handlers: {
      async parent({ payload, step }) {
        if (++runs === PAYLOADS.length) allStarted.open();
        await allStarted.opened;
        return step.job("child", payload);
      },
      child: ({ payload }) => 2 * payload,
    },
  });
  await worker.start();
  for (const _no of PAYLOADS)
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "parent");
  expect(await fixture.rows("select name, result from queue_jobs order by payload, id")).toEqual(
    PAYLOADS.flatMap((index) => ["parent", "child"].map((name) => ({ name, result: 2 * index }))),
  );
  const enqueued = fixture.spy.all("job.enqueued").map(({ jobId }) => ({ id: jobId }));
  expect(
    await fixture.rows("select id::int from queue_jobs where name = 'child' order by id"),
  ).toEqual(enqueued.toSorted((a, b) => a.id - b.id));
  return counts;
}

test("40 concurrent parents enqueue their children in one statement", async () => {
  expect(await runParents()).toEqual({ shared: 1, transactions: 0 });
});

test("enqueues each child once even if the response to the batched insert is lost", async () => {
  const { shared, transactions } = await runParents({ losesAnswer: true });
  expect([shared > 1, transactions]).toEqual([true, 0]);
});

test("child jobs are enqueued in one transaction per parent if the role cannot use the job id sequence", async () => {
  await fixture.rows(`create role ${role}; grant all on all tables in schema public to ${role}`);
  const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${role}` });
  onTestFinished(() => pool.end());
  expect((await runParents({ db: drizzle(pool) })).transactions).toBe(PAYLOADS.length);
});

test("child jobs are enqueued in one transaction per parent if a trigger fails on the worker's connection", async () => {
  await fixture.rows(`
    create function audit() returns trigger language plpgsql as 'begin insert into missing values (new.id); return new; end';
    create trigger audit after insert on queue_jobs for each row
      when (current_setting('application_name') = 'drizzle-queue main') execute function audit()`);
  onTestFinished(async () => void (await fixture.rows("drop function audit cascade")));
  expect((await runParents()).transactions).toBe(PAYLOADS.length);
});
