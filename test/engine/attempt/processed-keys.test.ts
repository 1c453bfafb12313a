import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    charge: defineJob({
      payload: z.object({ orderId: z.string() }),
      idempotencyKey: ({ orderId }) => orderId,
      maxAttempts: 2,
      backoff: { seconds: 0 },
    }),
    plain: defineJob({ payload: z.object({}) }),
  }),
});
type ChargeHandler = HandlerFor<typeof queue, "charge", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (job_id bigint)");
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

const createTestWorker = (charge: ChargeHandler, done: "keep" | 0 = "keep") =>
  createWorker({
    queue,
    db: fixture.db,
    handlers: { charge, plain: () => {} },
    pollInterval: { milliseconds: 50 },
    retention: { done },
    instrumentation: fixture.spy.listener,
  });

const readProcessedKeys = () =>
  fixture.rows("select name, idempotency_key as key, job_id::int as job from queue_processed_keys");

test("skips the handler and reports already_processed if the idempotency key was processed before", async () => {
  let runs = 0;
  await using worker = createTestWorker(() => {
    runs += 1;
  });
  const { id } = await queue.enqueueNow(fixture.db, "charge", { orderId: "o1" });
  await fixture.rows(
    "insert into queue_processed_keys (name, idempotency_key, job_id) values ('charge', 'o1', 4711)",
  );
  await worker.start();

  const event = await fixture.spy.next("job.done");

  expect(event).toMatchObject({ jobId: id, by: "already_processed" });
  expect(runs).toBe(0);
  expect(fixture.spy.all("job.started")).toEqual([]);
  expect(await fixture.job(id)).toMatchObject({ status: "done", outcome: "done" });
  expect(await readProcessedKeys()).toEqual([{ name: "charge", key: "o1", job: 4711 }]);
});

test("runs the job and replaces the processed key if that key has expired", async () => {
  await using worker = createTestWorker(() => {});
  const { id } = await queue.enqueueNow(fixture.db, "charge", { orderId: "o1" });
  await fixture.rows(
    `insert into queue_processed_keys (name, idempotency_key, job_id, expires_at)
     values ('charge', 'o1', 4711, now() - interval '1 second')`,
  );
  await worker.start();
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id, by: "handler" });
  expect(await readProcessedKeys()).toEqual([{ name: "charge", key: "o1", job: id }]);
});

test.each(["keep", 0] as const)(
  "records the idempotency key on completion even if the handler never calls commit (retention.done: %s)",
  async (done) => {
    await using worker = createTestWorker(() => {}, done);
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "charge", { orderId: "o1" });
    const { id: plainId } = await queue.enqueueNow(fixture.db, "plain", {});
    await fixture.spy.next("job.done");
    await fixture.spy.next("job.done");
    expect(await readProcessedKeys()).toEqual([{ name: "charge", key: "o1", job: id }]);
    const rows = await fixture.rows<{ id: number }>("select id::int from queue_jobs order by id");
    expect(rows.map((row) => row.id)).toEqual(done === 0 ? [] : [id, plainId]);
  },
);

test("records the idempotency key and completes the job in one transaction", async () => {
  await using worker = createTestWorker(() => {});
  await worker.start();
  await queue.enqueueNow(fixture.db, "charge", { orderId: "o1" });
  await fixture.spy.next("job.done");
  const transactions = await fixture.rows(
    "select xmin::text from queue_jobs union select xmin::text from queue_processed_keys",
  );
  expect(transactions).toHaveLength(1);
});

test("does not record the idempotency key of a failed job", async () => {
  await using worker = createTestWorker(() => {
    throw new Error("no");
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "charge", { orderId: "o1" });
  await fixture.spy.next("job.failed");
  expect(await readProcessedKeys()).toEqual([]);
  expect(await fixture.job(id)).toMatchObject({ status: "failed" });
});

test("commit rolls back and the job completes if its idempotency key was processed concurrently", async () => {
  await using worker = createTestWorker(async ({ job, payload, commit }) => {
    await fixture.rows(
      "insert into queue_processed_keys (name, idempotency_key, job_id) values ('charge', $1, 4711)",
      [payload.orderId],
    );
    await commit(async (tx) => {
      await tx.execute(sql`insert into effects values (${job.id})`);
    });
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "charge", { orderId: "o1" });

  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id, by: "already_processed" });

  expect(await fixture.rows("select * from effects")).toEqual([]);
  expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, errors: [] });
  expect(await readProcessedKeys()).toEqual([{ name: "charge", key: "o1", job: 4711 }]);
});
