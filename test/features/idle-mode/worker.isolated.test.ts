import { describe, expect, test } from "vitest";
import { createGate } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { expectDoneWithoutPoll, useIdleWorkers } from "./fixture.js";

const suite = useIdleWorkers();

describe("a worker with letDatabaseSleep", () => {
  test("sends no statements in idle mode, and runs its background tasks at each poll", async () => {
    const worker = await suite.start({ letDatabaseSleep: { seconds: 2 } });
    let sentBeforeIdle = 0;
    for (let round = 0; round < 3; round += 1) {
      await suite.fixture.spy.next("worker.resting", ({ workerId }) => workerId === worker.id);
      const statements = suite.sent.slice(sentBeforeIdle);
      // The poll and the scan both search the whole index for due jobs and expired leases. The poll
      // replaces the scan once the queue is known to be empty.
      expect(statements).toContainEqual(expect.stringMatching(/^drizzle_queue_(poll|scan)$/));
      expect(statements).toContain("drizzle_queue_find_old_processed_keys");
      sentBeforeIdle = suite.sent.length;
      expect(await suite.fixture.spy.next("worker.awake")).toMatchObject({ by: "time" });
      expect(suite.sent.length).toBe(sentBeforeIdle);
    }
  });

  test("wakes on an enqueue from another process that runs the previous release", async () => {
    await suite.startIdle();
    await suite.otherProcess.enqueueNow(suite.fixture.db, "note", { n: 1 });
    expect(await suite.fixture.spy.next("worker.awake")).toMatchObject({ by: "notification" });
    await expectDoneWithoutPoll(suite.fixture.spy);
    await suite.fixture.spy.next("worker.resting");
  });

  test("starts a delayed job on time if it is enqueued during idle mode", async () => {
    await suite.startIdle();
    const { id } = await suite.otherProcess.enqueueNow(
      suite.fixture.db,
      "note",
      { n: 1 },
      { delay: { seconds: 4 } },
    );
    expect(await suite.fixture.spy.next("worker.awake")).toMatchObject({ by: "notification" });
    const { forMs } = await suite.fixture.spy.next("worker.resting");
    // The worker must wake for the job, not at its next poll ten seconds later.
    const isDone = suite.fixture.spy.all("job.done").length > 0;
    expect(isDone || forMs <= 4_000, `it rests for ${forMs} ms`).toBe(true);
    await suite.fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  });

  test("wakes for the end of a step's sleep", async () => {
    await suite.queue.enqueueNow(suite.fixture.db, "nap", { n: 1 });
    await suite.start();
    await suite.fixture.spy.next("job.waits");
    const { forMs } = await suite.fixture.spy.next("worker.resting");
    // Its next poll is ten seconds away.
    expect(forMs).toBeLessThan(8_000);
  });

  test("schedules an early wake-up only for upcoming work that this worker can run", async () => {
    const job = "insert into queue_jobs (queue, name, payload";
    const lease = "status, attempts, lease_version, locked_by, started_at, lease_until";
    await suite.startIdle();
    for (const [label, insert, shouldWake] of [
      [
        "a job",
        `${job}, available_at) values ('default', 'note', '{}', now() + interval '8 seconds')`,
        true,
      ],
      [
        "the end of a dead worker's lease",
        `${job}, ${lease}) values ('default', 'note', '{}', 'running', 1, 1, 'dead', now(), now() + interval '8 seconds')`,
        true,
      ],
      [
        "a schedule",
        "insert into queue_schedules (name, last_due_at, next_due_at) values ('nightly', now(), now() + interval '8 seconds')",
        true,
      ],
      [
        "a schedule that nobody runs any more",
        "insert into queue_schedules (name, last_due_at, next_due_at) values ('old', now(), now() - interval '1 day')",
        false,
      ],
      ["a job that it does not know", `${job}) values ('default', 'unknown', '{}')`, false],
      ["a job of another queue", `${job}) values ('other', 'note', '{}')`, false],
    ] as const) {
      await suite.fixture.pool.query(insert);
      await suite.fixture.pool.query("select pg_notify($1, 'controls')", [
        suite.queue.tables.channel,
      ]);
      const { forMs } = await suite.fixture.spy.next("worker.resting");
      expect([label, forMs < 8_000]).toEqual([label, shouldWake]);
      await suite.fixture.pool.query("truncate queue_jobs, queue_schedules cascade");
    }
  });

  test("stays awake while an open transaction may have enqueued a job without a notification", async () => {
    const gate = createGate();
    const enqueuing = suite.fixture.db.transaction(async (tx) => {
      await suite.otherProcess.enqueue(tx, "note", { n: 1 });
      await gate.opened;
    });
    const worker = await suite.start();
    await waitUntil(
      "the worker has tried to enter idle mode",
      () => suite.sent.filter((name) => name === "drizzle_queue_read_active_xid_range").length > 1,
    );
    expect(suite.fixture.spy.all("worker.resting")).toEqual([]);
    gate.open();
    await enqueuing;
    await expectDoneWithoutPoll(suite.fixture.spy);
    await suite.fixture.spy.next("worker.resting", ({ workerId }) => workerId === worker.id);
  });

  test("behind a pooler, does not enter idle mode until an open enqueue transaction has ended", async () => {
    await suite.startIdle({ throughPooler: true });
    const tries = () => suite.sent.filter((name) => name.includes("pg_current_snapshot")).length;
    const before = tries();
    await suite.fixture.db.transaction(async (tx) => {
      await suite.queue.enqueue(tx, "note", { n: 1 });
      await waitUntil(
        "the worker is idle or has tried twice to enter idle mode",
        () => tries() > before + 1 || suite.fixture.spy.all("worker.resting").length > 1,
      );
      expect(suite.fixture.spy.all("worker.resting")).toHaveLength(1);
    });
    await expectDoneWithoutPoll(suite.fixture.spy);
  });

  test("unblocks an ordered job at the next wake-up if its predecessor was deleted manually", async () => {
    const [ahead, behind] = await suite.fixture.db.transaction((tx) =>
      suite.otherProcess.enqueueMany(tx, [
        { name: "ordered", payload: { n: 1 }, options: { delay: { minutes: 1 } } },
        { name: "ordered", payload: { n: 2 } },
      ]),
    );
    await suite.startIdle();
    await suite.fixture.pool.query("delete from queue_jobs where id = $1", [ahead?.id]);
    await suite.otherProcess.enqueueNow(suite.fixture.db, "note", { n: 3 });
    const done = await expectDoneWithoutPoll(
      suite.fixture.spy,
      ({ jobName }) => jobName === "ordered",
    );
    expect(done.jobId).toBe(behind?.id);
  });
});
