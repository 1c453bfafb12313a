import { drizzle } from "drizzle-orm/node-postgres";
import type { Worker } from "drizzle-queue/worker";
import pg from "pg";
import { describe, expect, test } from "vitest";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";
import { useWaitingWorkers } from "../../support/waiting-workers.js";

const suite = useWaitingWorkers();
const listenSessionFilter =
  "datname = current_database() and application_name = 'drizzle-queue listen'";

describe("a worker's LISTEN session", () => {
  test("keeps no transaction open, so PostgreSQL can clean up its notification queue", async () => {
    const worker = await suite.startWaiting();
    const states = new Set<string>();
    const sampleStates = async () => {
      const { rows } = await suite.fixture.pool.query<{ state: string; start: Date | null }>(
        `select state, xact_start as start from pg_stat_activity where ${listenSessionFilter} and state <> 'active'`,
      );
      for (const { state } of rows) states.add(state);
      return rows;
    };
    for (let n = 0; n < 100; n += 1) {
      await suite.fixture.db.transaction(async (tx) => {
        await suite.queue.enqueue(tx, "note", { n });
        await sampleStates();
      });
      await sampleStates();
    }
    await waitUntil("all jobs are done", () => suite.fixture.spy.all("job.done").length === 100);
    await suite.waitUntilIdle(worker);
    expect([...states]).toEqual(["idle"]);
    // An idle session briefly opens a transaction to read its notifications.
    await waitUntil("the session has no open transaction", async () => {
      const rows = await sampleStates();
      return rows.length === 1 && rows[0]?.start === null;
    });
  });

  test("reconnects after being terminated, and checks for jobs enqueued while it was disconnected", async () => {
    await suite.startWaiting();
    await suite.fixture.pool.query(
      `select pg_terminate_backend(pid) from pg_stat_activity where ${listenSessionFilter}`,
    );
    // No session is listening, so this job's notification is lost.
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
    await suite.fixture.spy.next("job.started");
    expect(await suite.fixture.spy.next("connection.lost")).toMatchObject({ role: "listen" });
    expect(await suite.fixture.spy.next("connection.restored")).toMatchObject({ role: "listen" });
    await waitUntil("one session listens", async () => {
      const { rowCount } = await suite.fixture.pool.query(
        `select from pg_stat_activity where ${listenSessionFilter}`,
      );
      return rowCount === 1;
    });
  });

  test("after ten terminations, exactly one session remains and receives notifications", async () => {
    const worker = await suite.startWaiting();
    for (let round = 1; round <= 10; round += 1) {
      const { rows } = await suite.fixture.pool.query<{ now: string }>(
        "select clock_timestamp()::text as now",
      );
      await suite.fixture.pool.query(
        `select pg_terminate_backend(pid) from pg_stat_activity where ${listenSessionFilter}`,
      );
      await waitForHeartbeatAfter(worker, rows[0]?.now);
    }
    const { rowCount } = await suite.fixture.pool.query(
      `select from pg_stat_activity where ${listenSessionFilter}`,
    );
    expect(rowCount).toBe(1);
    await suite.waitUntilIdle(worker);
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
    await suite.fixture.spy.next("job.done");
  });

  test("runs LISTEN again after an UNLISTEN, and checks for jobs enqueued in between", async () => {
    setTiming({ checkEveryMs: 1_000 });
    const worker = await suite.startWaiting();
    // Simulates a server-side reset of the session.
    await suite.listeners.at(-1)?.query("unlisten *");
    await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
    await suite.fixture.spy.next(
      "statement.errored",
      ({ statement }) => statement === "listen",
      15_000,
    );
    await suite.fixture.spy.next("job.started");
    await suite.waitUntilIdle(worker);
    const { id } = await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 2 });
    expect((await suite.fixture.spy.next("job.started")).jobId).toBe(id);
  });

  test("replaces a half-open connection within 30 s", {
    timeout: 60_000,
  }, async () => {
    const proxy = await createTcpProxy(suite.fixture.url);
    const proxiedPool = new pg.Pool({ connectionString: proxy.url });
    let listenConnectionId: number | undefined;
    let isDropping = false;
    proxy.intercept((chunk, direction, connection) => {
      if (direction === "toServer" && chunk.includes('listen "'))
        listenConnectionId ??= connection.id;
      return isDropping && connection.id === listenConnectionId ? "drop" : "pass";
    });
    const worker = await suite.startWaiting(undefined, { db: drizzle(proxiedPool) });
    isDropping = true;
    const { id } = await suite.queue.enqueueNow(suite.fixture.db, "note", { n: 1 });
    expect((await suite.fixture.spy.next("job.started", undefined, 30_000)).jobId).toBe(id);
    expect(await suite.fixture.spy.next("connection.lost")).toMatchObject({ role: "listen" });
    await worker.stop({ gracePeriod: { seconds: 0 } });
    await proxiedPool.end();
    await proxy.close();
  });
});

/**
 * Waits until the worker updates its row after `instant`. Only the LISTEN session writes that row,
 * so the update proves that it has reconnected.
 */
async function waitForHeartbeatAfter(worker: Worker, instant: string | undefined): Promise<void> {
  await waitUntil("the worker is listening again", async () => {
    const sql = "select from queue_workers where id = $1 and seen_at > $2::text::timestamptz";
    return (await suite.fixture.pool.query(sql, [worker.id, instant])).rowCount === 1;
  });
}
