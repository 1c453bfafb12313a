import { describe, expect, test } from "vitest";
import { createGate } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { useWaitingWorkers } from "../../support/waiting-workers.js";

const suite = useWaitingWorkers();

describe("a worker with a long poll interval", () => {
  test("wakes up when an enqueue commits", async () => {
    await suite.startWaiting();
    await suite.fixture.db.transaction(async (tx) => {
      await suite.queue.enqueue(tx, "note", { n: 1 });
      expect(suite.fixture.spy.all("job.started")).toEqual([]);
    });
    expect(await suite.fixture.spy.next("job.started")).toMatchObject({ attempt: 1 });
  });

  test("wakes up for each of ten consecutive enqueues", async () => {
    await suite.startWaiting();
    for (let n = 0; n < 10; n += 1) {
      await suite.fixture.db.transaction((tx) => suite.queue.enqueue(tx, "note", { n }));
      await suite.fixture.spy.next("job.done");
    }
    expect(suite.fixture.spy.all("job.started")).toHaveLength(10);
  });

  test("promptly claims a job enqueued just after all its slots were busy", async () => {
    const finished = createGate();
    const worker = await suite.startWaiting((n) => (n === 1 ? finished.opened : undefined), {
      concurrency: 1,
    });
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
    await suite.fixture.spy.next("job.started");
    await waitUntil("the worker has cleared its waiting flag", async () => {
      const { rows } = await suite.fixture.pool.query<{ waiting: boolean }>(
        "select waiting from queue_workers where id = $1",
        [worker.id],
      );
      return rows[0]?.waiting === false;
    });
    finished.open();
    await suite.fixture.spy.next("job.done");
    // The worker claims immediately and finds nothing. Enqueues do not notify it until it sets its
    // waiting flag again.
    const { id } = await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 2 });
    expect((await suite.fixture.spy.next("job.done")).jobId).toBe(id);
  });

  test("finds a job whose enqueue sent no notification because the worker had only just become idle", async () => {
    for (let round = 0; round < 3; round += 1) {
      const worker = await suite.start();
      const isWorkerWaiting = async () => {
        // Keep enqueueing, so that the cached "no worker is waiting" result is as fresh as
        // possible.
        await suite.fixture.db.transaction((tx) => suite.queue.enqueue(tx, "note", { n: 1 }));
        const { rowCount } = await suite.fixture.pool.query(
          "select from queue_workers where waiting",
        );
        return rowCount === 1;
      };
      await waitUntil("the worker is waiting for notifications", isWorkerWaiting);
      const { id } = await suite.fixture.db.transaction(async (tx) => {
        const enqueued = await suite.queue.enqueue(tx, "note", { n: 2 });
        await tx.execute("select pg_sleep(0.5)");
        return enqueued;
      });
      const done = await suite.fixture.spy.next("job.done", ({ jobId }) => jobId === id);
      expect(done.by).toBe("handler");
      await worker.stop();
    }
  });

  test("starts a transaction's highest-priority job first if only one slot is free", async () => {
    await suite.startWaiting(undefined, { concurrency: 1 });
    const [, urgent] = await suite.fixture.db.transaction(async (tx) => [
      await suite.queue.enqueue(tx, "note", { n: 1 }, { priority: 9 }),
      await suite.queue.enqueue(tx, "note", { n: 2 }, { priority: 0 }),
    ]);
    expect((await suite.fixture.spy.next("job.started")).jobId).toBe(urgent?.id);
  });

  test("claims no new jobs while stopping", async () => {
    const finished = createGate();
    const worker = await suite.startWaiting(() => finished.opened);
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
    await suite.fixture.spy.next("job.started");
    await suite.waitUntilIdle(worker);
    const stopping = worker.stop();
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 2 });
    // Allow enough time for a notification and a claim.
    await new Promise((resolve) => setTimeout(resolve, 300));
    finished.open();
    expect(await stopping).toEqual({ released: 0, abandoned: [] });
    expect(suite.fixture.spy.all("job.claimed")).toHaveLength(1);
  });

  test("starts a job whose enqueue commits after the worker's claims have moved past its due time", async () => {
    await suite.startWaiting();
    const gate = createGate();
    const enqueued = createGate();
    const late = suite.fixture.db.transaction(async (tx) => {
      await suite.queue.enqueue(tx, "note", { n: 1 });
      enqueued.open();
      await gate.opened;
    });
    await enqueued.opened;
    const enqueuedAt = performance.now();
    await waitUntil("the cursor's one-second margin has passed", () => {
      return performance.now() - enqueuedAt > 1_500;
    });
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 2 });
    await suite.fixture.spy.next("job.started");
    gate.open();
    await late;
    expect(await suite.fixture.spy.next("job.started")).toMatchObject({ attempt: 1 });
  });

  test("one enqueueMany of 1,000 jobs wakes all five workers", async () => {
    const started = new Set<number>();
    const finished = createGate();
    const handler = (job: number) => {
      started.add(job);
      return finished.opened;
    };
    await Promise.all(Array.from({ length: 5 }, () => suite.startWaiting(handler)));
    const batch = Array.from({ length: 1_000 }, (_, n) => ({
      name: "note" as const,
      payload: { n },
    }));
    await suite.fixture.db.transaction((tx) => suite.queue.enqueueMany(tx, batch));
    await waitUntil("all fifty slots are taken", () => started.size === 50);
    expect(new Set(suite.fixture.spy.all("job.claimed").map(({ workerId }) => workerId)).size).toBe(
      5,
    );
    finished.open();
    await waitUntil("all jobs are done", () => suite.fixture.spy.all("job.done").length === 1_000);
  });
});
