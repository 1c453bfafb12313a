import { describe, expect, test } from "vitest";
import { waitUntil } from "../../support/wait-until.js";
import { expectDoneWithoutPoll, useIdleWorkers } from "./fixture.js";

const suite = useIdleWorkers();

describe("an idle worker whose database is suspended", () => {
  test("reconnects only at the next poll, then runs the jobs enqueued in the meantime", async () => {
    await suite.startIdle({ letDatabaseSleep: { seconds: 3 } });
    await suite.suspendDatabase();
    const before = suite.sent.length;
    const { id } = await suite.otherProcess.enqueueNow(suite.fixture.db, "note", { n: 1 });
    expect(await suite.fixture.spy.next("worker.awake")).toMatchObject({ by: "time" });
    expect(suite.sent.length).toBe(before);
    await expectDoneWithoutPoll(suite.fixture.spy, ({ jobId }) => jobId === id);
    expect(suite.fixture.spy.all("connection.lost")).toEqual([]);
    // After reconnecting, the worker receives notifications again.
    await suite.fixture.spy.next("worker.resting");
    await suite.otherProcess.enqueueNow(suite.fixture.db, "note", { n: 2 });
    expect(await suite.fixture.spy.next("worker.awake")).toMatchObject({ by: "notification" });
  });

  test("wakes on an enqueue in its own process, even before the commit", async () => {
    await suite.startIdle();
    await suite.suspendDatabase();
    await suite.fixture.db.transaction(async (tx) => {
      await suite.queue.enqueue(tx, "note", { n: 1 });
      expect(await suite.fixture.spy.next("worker.awake")).toMatchObject({ by: "use" });
    });
    await expectDoneWithoutPoll(suite.fixture.spy);
  });

  test("stops without waking the database", async () => {
    const worker = await suite.startIdle();
    await suite.suspendDatabase();
    const before = suite.sent.length;
    expect(await worker.stop()).toEqual({ released: 0, abandoned: [] });
    expect(suite.sent.length).toBe(before);
  });
});

test("a worker entering idle mode deletes the row of a killed idle worker", async () => {
  await suite.fixture.pool.query(
    `insert into queue_workers (id, queues, names, waiting, poll_interval_ms, seen_at)
     values ('host:1:0123456789ab', '{default}', '{note}', true, 10000, now() + interval '1 hour')`,
  );
  const workers = [await suite.startIdle(), await suite.startIdle()];
  const rows = await suite.fixture.rows<{ id: string }>("select id from queue_workers");
  expect(new Set(rows.map(({ id }) => id))).toEqual(new Set(workers.map(({ id }) => id)));
});

test("a worker behind a pooler closes its connections in idle mode", async () => {
  await suite.startIdle({ throughPooler: true });
  await waitUntil("all connections are closed", async () => (await suite.countConnections()) === 0);
  const { id } = await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
  expect(await expectDoneWithoutPoll(suite.fixture.spy)).toMatchObject({ jobId: id });
});
