import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const pay = defineJob({
  payload: z.object({ account: z.string(), n: z.number() }),
  idempotencyKey: ({ account, n }) => [account, n],
  keepKey: "always",
  orderingKey: ({ account }) => account,
});
const queue = createQueue({ jobs: { pay, refund: pay } });
const admin = createAdmin({ queue });

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const account = `o'"{a},%`;
const enqueue = async (n: number, accountId = account, queueName = "default"): Promise<number> =>
  (
    await queue.enqueueNow(
      db,
      "pay",
      { account: accountId, n },
      { delay: { minutes: 10 }, queue: queueName },
    )
  ).id;

test("findJob, runNow, cancel and requeue accept a job name and idempotency key", async () => {
  const id = await enqueue(1);
  const key = { name: "pay", idempotencyKey: [account, 1] };
  expect(await admin.findJob(db, { ...key, name: "refund" })).toBeUndefined();
  expect(await admin.cancel(db, { ...key, name: "refund" })).toBe("missing");
  expect(await admin.runNow(db, key)).toBe("due");
  expect(await db.transaction((tx) => admin.cancel(tx, key))).toBe("cancelled");
  expect(await admin.findJob(db, key)).toMatchObject({ id, status: "cancelled" });
  expect(await admin.requeue(db, key, { fromStart: true })).toBe("requeued");
});

test("an unawaited cancel by key has no effect after its transaction rolls back", async () => {
  const id = await enqueue(1);
  let answer: Promise<unknown> | undefined;
  const rolledBack = db.transaction(async (tx) => {
    answer = admin
      .cancel(tx, { name: "pay", idempotencyKey: [account, 1] })
      .catch((error: unknown) => error);
    tx.rollback();
  });
  await expect(rolledBack).rejects.toThrow("Rollback");
  expect(await answer).toMatchObject({ code: "NOT_A_TRANSACTION" });
  expect(await fixture.job(id)).toMatchObject({ status: "queued" });
});

test("an ordering key filter lists and changes only the jobs with that key and queue", async () => {
  const [running, failed, blocked] = [await enqueue(1), await enqueue(2), await enqueue(3)];
  await enqueue(4, "another");
  await enqueue(5, account, "elsewhere");
  const updateJob = (id: number, assignments: string) =>
    fixture.rows(`update queue_jobs set ${assignments} where id = ${id}`);
  await updateJob(running, "status = 'running', lease_until = now() + interval '1 hour'");
  await updateJob(
    failed,
    "status = 'failed', outcome = 'failed', finished_at = now(), blockers = 0",
  );
  const key = { queue: "default", orderingKey: account };
  expect(await admin.findJobs(db, key, { limit: 2 })).toMatchObject([
    { id: running },
    { id: failed },
  ]);
  expect(await admin.findJobs(db, key, { afterId: failed })).toMatchObject([{ id: blocked }]);
  expect(await admin.runNowMany(db, key)).toEqual([{ id: blocked, answer: "blocked" }]);
  expect(await admin.cancelMany(db, key)).toEqual([
    { id: running, answer: "requested" },
    { id: blocked, answer: "cancelled" },
  ]);
  expect(await admin.requeueMany(db, key)).toEqual([{ id: failed, answer: "requeued" }]);
  expect(await admin.requeueMany(db, { ...key, status: "cancelled" })).toEqual([
    { id: blocked, answer: "requeued" },
  ]);
  expect(await admin.requeueMany(db, key)).toEqual([]);
});

test("skip and cancel can select, by key, a failed job that blocks later jobs with its ordering key", async () => {
  const [failed, blocking, blocked] = [await enqueue(1), await enqueue(2), await enqueue(3)];
  const failAndBlockKey = () =>
    fixture.rows(`update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now(),
      blockers = 0, holds_key = (id = ${blocking}) where id in (${failed}, ${blocking})`);
  const key = { queue: "default", orderingKey: account };
  await failAndBlockKey();
  expect(await admin.skip(db, { name: "pay", idempotencyKey: [account, 1] })).toBe("not_holding");
  expect(await admin.skip(db, { name: "pay", idempotencyKey: [account, 2] })).toBe("skipped");
  expect(await admin.skipMany(db, key)).toEqual([]);
  await failAndBlockKey();
  expect(await admin.skipMany(db, key)).toEqual([{ id: blocking, answer: "skipped" }]);
  await failAndBlockKey();
  expect(await admin.cancelMany(db, { ...key, status: "running" })).toEqual([]);
  expect(await admin.cancelMany(db, key)).toEqual(
    [blocking, blocked].map((id) => ({ id, answer: "cancelled" })),
  );
});

test.each([
  ["cancel", { name: "pay", idempotencyKey: undefined }, "idempotencyKey must be"],
  ["cancel", { idempotencyKey: "k" }, "name must be"],
  ["cancel", { queue: "default", orderingKey: "k" }, "unknown option"],
  ["cancelMany", { queue: "default", orderingKey: null }, "orderingKey must be"],
  ["cancelMany", { orderingKey: "k" }, "queue must be"],
  ["findJobs", { queue: "default", orderingKey: "k", status: "open" }, "status must be"],
  ["findJob", { name: "pay", idempotencyKey: "\0" }, "cannot be stored"],
] as const)("%s rejects the invalid key %j", async (call, key, message) => {
  await expect(admin[call](db, key as never)).rejects.toThrow(message);
});
