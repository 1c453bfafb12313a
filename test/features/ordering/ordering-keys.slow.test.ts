import { FailJob } from "drizzle-queue";
import { describe, expect, test } from "vitest";
import { createGate } from "../../support/fixture.js";
import { random } from "../../support/seed.js";
import { NEVER_MS } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";
import { createRunLog, pause, queue, useOrderingFixture } from "./fixture.js";

const suite = useOrderingFixture();

describe("ordering keys", () => {
  test("runs a key's jobs one at a time in enqueue order, across job names", async () => {
    const log = createRunLog(({ n }) => pause(n % 3));
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    for (let n = 0; n < 20; n += 1) {
      await suite.fixture.db.transaction(async (tx) => {
        if (n % 2 === 0) await queue.enqueue(tx, "move", { account: "a", n });
        else await queue.enqueue(tx, "note", { account: "a", n });
        await queue.enqueue(tx, "move", { account: "b", n });
      });
    }
    await suite.waitForDone(40);
    expect(log.overlaps).toEqual([]);
    expect(log.startedFor("a")).toEqual(Array.from({ length: 20 }, (_, n) => n));
    expect(log.startedFor("b")).toEqual(Array.from({ length: 20 }, (_, n) => n));
  });

  test("keeps the order within an enqueueMany that mixes several keys", async () => {
    const log = createRunLog(() => pause(1));
    const items = Array.from({ length: 300 }, (_, n) => ({
      name: n % 3 === 0 ? ("note" as const) : ("move" as const),
      payload: { account: ["a", "b", "c", null][n % 4] ?? null, n },
    }));
    const enqueued = await suite.fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    expect(enqueued.every(({ created }) => created)).toBe(true);
    expect(new Set(enqueued.map(({ id }) => id)).size).toBe(300);
    await using worker = suite.createWorker(log.handlers);
    await using other = suite.createWorker(log.handlers);
    await worker.start();
    await other.start();
    await suite.waitForDone(300);
    expect(log.overlaps).toEqual([]);
    for (const [index, account] of ["a", "b", "c"].entries())
      expect(log.startedFor(account)).toEqual(Array.from({ length: 75 }, (_, n) => n * 4 + index));
  });

  test("keeps the order with two workers and concurrent short and long transactions", {
    timeout: 30_000,
  }, async () => {
    const log = createRunLog(({ n }) => pause(n % 4));
    await using worker = suite.createWorker(log.handlers, 100);
    await using other = suite.createWorker(log.handlers, 100);
    await worker.start();
    await other.start();
    const accounts = Array.from({ length: 12 }, (_, n) => `account ${n % 6}`);
    let sent = 0;
    const produce = async (account: string, producer: number): Promise<void> => {
      for (let n = 0; n < 30; n += 1) {
        await suite.fixture.db.transaction(async (tx) => {
          await queue.enqueue(tx, "move", { account, n: n * 100 + producer });
          await pause(random() < 0.1 ? 300 : random() * 5);
        });
        sent += 1;
      }
    };
    await Promise.all(accounts.map(produce));
    await suite.waitForDone(sent, 20_000);
    expect(log.overlaps).toEqual([]);
    // Two producers share an account; each one's jobs keep their order.
    for (const [producer, account] of accounts.entries())
      expect(log.startedFor(account).filter((n) => n % 100 === producer)).toEqual(
        Array.from({ length: 30 }, (_, n) => n * 100 + producer),
      );
  });

  test("a key's next job starts only after the previous, failing job has used up its retries", async () => {
    const log = createRunLog(async ({ n }) => {
      if (n === 1) throw new Error("not yet");
      if (n === 2) throw new FailJob("never");
    });
    await suite.move("a", 1);
    await suite.move("a", 2);
    await suite.move("a", 3);
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await suite.waitForDone(1);
    expect(log.startedFor("a")).toEqual([1, 1, 1, 2, 3]);
    expect(suite.fixture.spy.all("job.failed").length).toBe(2);
  });

  test("runs a key's next job after the previous job's lease expires on its last attempt", async () => {
    const log = createRunLog();
    await suite.move("a", 1);
    await suite.move("a", 2);
    await suite.fixture.rows(
      `update queue_jobs set status = 'running', attempts = max_attempts, lease_version = 1, locked_by = 'gone',
        lease_until = now() - interval '1 second' where blockers = 0`,
    );
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await suite.waitForDone(1);
    expect(log.startedFor("a")).toEqual([2]);
  });

  test("runs a key's next job even if the previous job's row was deleted mid-run", async () => {
    const gate = createGate();
    const log = createRunLog(({ n }) => (n === 1 ? gate.opened : Promise.resolve()));
    const { id } = await suite.move("a", 1);
    await suite.move("a", 2);
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await waitUntil("the first job is running", () => log.started.length === 1);
    await suite.fixture.rows("delete from queue_jobs where id = $1", [id]);
    gate.open();
    await suite.waitForDone(1, 4_000);
    expect(log.startedFor("a")).toEqual([1, 2]);
  });

  test("later jobs wait for a delayed job, regardless of their own due time and priority", async () => {
    const log = createRunLog();
    await suite.move("a", 1, { delay: { milliseconds: 700 } });
    await suite.move("a", 2);
    await suite.move("a", 3, { priority: 0 });
    await suite.move("b", 4);
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await suite.waitForDone(4);
    expect(log.started.map(({ n }) => n)).toEqual([4, 1, 2, 3]);
  });

  test("a job that waited for its ordering key does not move to the end of a long queue", async () => {
    const log = createRunLog(() => pause(5));
    const sinceMs = Date.now() - 600_000;
    const items = Array.from({ length: 3_000 }, (_, n) => ({
      name: "move" as const,
      // Only the first five jobs have an ordering key.
      payload: { account: n < 5 ? "a" : null, n },
      options: { runAt: new Date(sinceMs + n * 100) },
    }));
    await suite.fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await suite.waitForDone(3_000);
    expect(log.startedFor("a")).toEqual([0, 1, 2, 3, 4]);
    expect(log.started.findIndex(({ n }) => n === 4)).toBeLessThan(2_500);
  });

  test("does not block jobs with another key or no key", async () => {
    const gate = createGate();
    const log = createRunLog(({ account }) => (account === "a" ? gate.opened : Promise.resolve()));
    await suite.move("a", 1);
    await suite.move("a", 2);
    await suite.move("b", 3);
    await suite.move(null, 4);
    await suite.move(null, 5);
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await suite.waitForDone(3);
    expect(log.started.map(({ n }) => n).toSorted((a, b) => a - b)).toEqual([1, 3, 4, 5]);
    gate.open();
    await suite.waitForDone(5);
    expect(log.startedFor("a")).toEqual([1, 2]);
  });

  test("a handler can enqueue the next job of its own ordering key in commit()", async () => {
    await using worker = suite.createWorker(
      {
        move: async ({ payload: { account, n }, commit }) => {
          await commit(async (tx) => {
            if (n < 5) await queue.enqueue(tx, "move", { account, n: n + 1 });
          });
        },
        note: () => undefined,
      },
      NEVER_MS,
    );
    await worker.start();
    await suite.waitForListener();
    await suite.move("a", 1);
    // The periodic search only runs every ten polls, so it cannot be what unblocks these jobs.
    await suite.waitForDone(5);
    expect(await suite.blockers()).toEqual([0, 0, 0, 0, 0]);
  });

  test("a slow statement that unblocks a key's next job does not delay unrelated jobs", async () => {
    // Simulates the slowdown from dead index entries that an old snapshot retains.
    await suite.fixture.rows(`
      create function take_long() returns trigger language plpgsql as
        'begin perform pg_catalog.pg_sleep(1); return new; end'`);
    await suite.fixture.rows(
      "create trigger take_long before update of blockers on queue_jobs for each row execute function take_long()",
    );
    const log = createRunLog();
    {
      await using worker = suite.createWorker(log.handlers, 50);
      await worker.start();
      await suite.waitForListener();
      await suite.fixture.db.transaction(async (tx) => {
        for (const n of [0, 1, 2]) await queue.enqueue(tx, "move", { account: "a", n });
      });
      await suite.waitForDone(2);
      await waitUntil("the next job is being unblocked", async () => {
        const rows = await suite.fixture.rows(
          "select from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'",
        );
        return rows.length === 1;
      });
      await suite.move(null, 3);
      await suite.waitForDone(4);
    }
    expect(log.started.map(({ n }) => n)).toEqual([0, 1, 3, 2]);
    await suite.fixture.rows("drop function take_long cascade");
  });
});
