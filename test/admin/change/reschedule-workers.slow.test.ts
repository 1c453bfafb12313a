import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { z } from "zod";
import { forEveryJob } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { useWaitingWorkers } from "../../support/waiting-workers.js";

const suite = useWaitingWorkers();
const payload = z.number();
const queue = createQueue({
  jobs: {
    plain: defineJob({ payload }),
    ordered: defineJob({ payload, orderingKey: (n) => String(n % 10) }),
    limited: defineJob({ payload, queue: "limited", limitKey: (n) => String(n % 10) }),
  },
  limits: { limited: { perKey: { running: 2 } } },
});
const admin = createAdmin({ queue });
const NOW = { delay: { seconds: 0 } };
const TOMORROW = { delay: { days: 1 } };

const startWorker = (): Promise<unknown> =>
  createWorker({
    queue,
    db: suite.fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: suite.fixture.spy.listener,
    handlers: forEveryJob(queue, () => undefined),
  }).start();
const waitUntilDone = (id: number): Promise<unknown> =>
  suite.fixture.spy.next("job.done", ({ jobId }) => jobId === id);

test("an earlier time wakes a worker that does not poll, even behind its scan cursor", async () => {
  const { db } = suite.fixture;
  const enqueue = async (options = {}) =>
    (await suite.queue.enqueueNow(db, "note", { n: 1 }, options)).id;
  const [past, soon, late] = [
    await enqueue(TOMORROW),
    await enqueue(TOMORROW),
    await enqueue(TOMORROW),
  ];
  const worker = await suite.startWaiting();
  await admin.reschedule(db, past, { runAt: new Date(0) });
  await waitUntilDone(past);
  await admin.reschedule(db, soon, { delay: { milliseconds: 200 } });
  await waitUntilDone(soon);
  await db.transaction(async (tx) => {
    await admin.reschedule(tx, late, NOW);
    // As if the transaction stayed open for a minute, which is beyond a near scan.
    await tx.execute(
      sql`update queue_jobs set available_at = available_at - interval '1 minute' where id = ${late}`,
    );
    await waitUntilDone(await enqueue());
    await suite.waitUntilIdle(worker);
  });
  await waitUntilDone(late);
  expect(suite.fixture.spy.all("job.started")).toHaveLength(4);
});

test.for(["plain", "ordered", "limited"] as const)(
  "in a race with claims, a %s job either moves or runs",
  async (name) => {
    const { db, spy, rows } = suite.fixture;
    await startWorker();
    const items = Array.from({ length: 60 }, (_, payload) => ({ name, payload }));
    const ids = (await db.transaction((tx) => queue.enqueueMany(tx, items))).map(({ id }) => id);
    const results = await Promise.all(ids.map((id) => admin.reschedule(db, id, TOMORROW)));
    const moved = ids.filter((_, index) => results[index] === "rescheduled");
    const due =
      "select from queue_jobs where finished_at is null and blockers = 0 and available_at <= now()";
    await waitUntil("no job is due", async () => (await rows(due)).length === 0);
    expect(spy.all("job.started").filter(({ jobId }) => moved.includes(jobId))).toEqual([]);
    expect(
      await rows("select id::int from queue_jobs where available_at > now() order by id"),
    ).toEqual(moved.map((id) => ({ id })));
  },
);

test("a blocked job that is being moved while its head finishes is not overtaken", async () => {
  const { db, spy } = suite.fixture;
  const enqueue = async () => (await queue.enqueueNow(db, "ordered", 1)).id;
  const [head, second, third] = [await enqueue(), await enqueue(), await enqueue()];
  await db.transaction(async (tx) => {
    await admin.reschedule(tx, second, NOW);
    await startWorker();
    await waitUntilDone(head);
  });
  await waitUntilDone(third);
  expect(spy.all("job.started").map(({ jobId }) => jobId)).toEqual([head, second, third]);
});

test("a parked job is unparked, and waits for its new time", async () => {
  const { db, rows, job } = suite.fixture;
  const { id } = await queue.enqueueNow(db, "limited", 1);
  await rows("update queue_jobs set line_checked_at = 'infinity'");
  await admin.reschedule(db, id, TOMORROW);
  expect(await rows("select from queue_jobs where available_at > line_checked_at")).toHaveLength(1);
  await startWorker();
  await waitUntilDone((await queue.enqueueNow(db, "limited", 1)).id);
  expect(await job(id)).toMatchObject({ status: "queued", leaseVersion: 0 });
  await admin.reschedule(db, id, { runAt: new Date(0) });
  await waitUntilDone(id);
});
