import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createEventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";
import { appSchedules, createDatabase010, type Database010 } from "./database-0.1.0.js";
import { upgradeTables } from "./released-tables.js";
import { createApp, currentRelease } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const app = createApp(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue: app });

let database: Database010;
beforeAll(async () => {
  database = await createDatabase010();
  await upgradeTables(database);
});
afterAll(() => database.drop());

const getStatus = async (id: number) => (await admin.getJob(database.db, id))?.status;

/** These tests share one database and must run in order. */
describe("upgrade of a database populated by 0.1.0", () => {
  test("reports the status of every existing job", async () => {
    const { ids } = database;
    const states = Object.entries(ids).map(async ([left, id]) => [left, await getStatus(id)]);
    expect(Object.fromEntries(await Promise.all(states))).toEqual({
      done: "done",
      limited: "done",
      failed: "failed",
      cancelled: "cancelled",
      abandoned: "running",
      cancelling: "running",
      retrying: "queued",
      due: "queued",
      later: "queued",
      head: "queued",
      blocked: "queued",
      latest: "queued",
      paused: "queued",
    });
    const { jobs } = await admin.listJobs(database.db, { status: "failed" });
    expect(jobs.map(({ id }) => id)).toEqual([ids.failed]);
  });

  test("an enqueue with a pre-upgrade idempotency key is deduplicated, or rejected if its payload differs", async () => {
    const { db, ids } = database;
    const again = await app.enqueueNow(db, "keyed", { key: "done", n: 7 });
    expect(again).toMatchObject({ id: ids.done, created: false, status: "done" });
    await database.pool.query("delete from queue_jobs where id = $1", [ids.done]);
    expect(await app.enqueueNow(db, "keyed", { key: "done", n: 7 })).toMatchObject(again);
    const other = app.enqueueNow(db, "keyed", { key: "done", n: 8 });
    await expect(other).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
  });

  test("waitForJob suggests a nullable result schema if the completed job's result was not kept", async () => {
    const { db, pool } = database;
    await pool.query("update queue_processed_keys set result = null");
    const again = await app.enqueueNow(db, "keyed", { key: "done", n: 7 });
    await expect(app.waitForJob(db, again)).rejects.toThrow("Let the schema take null");
  });

  test("an enqueue replaces the payload of a debounced job that was queued before the upgrade", async () => {
    const { db, ids } = database;
    const later = await app.enqueueNow(db, "latest", { key: "a", n: 3 });
    expect(later).toMatchObject({ id: ids.latest, created: false });
    expect(await admin.getJob(db, ids.latest)).toMatchObject({ payload: { key: "a", n: 3 } });
  });

  test("enqueues each schedule occurrence once and skips the paused schedule", async () => {
    const { db, pool } = database;
    const spy = createEventSpy();
    await using scheduler = currentRelease.scheduler.createScheduler({
      queue: app,
      db,
      schedules: appSchedules,
      instrumentation: spy.listener,
    });
    await scheduler.start();
    for (const _ of [1, 2]) await spy.next("schedule.enqueued");
    await scheduler.stop();
    const { rows } = await pool.query<{ key: string }>(
      "select payload ->> 'key' as key from queue_jobs where payload ->> 'key' ~ 'scheduled|never'",
    );
    expect(rows.length).toBeGreaterThanOrEqual(3);
    expect(new Set(rows.map(({ key }) => key)).size).toBe(rows.length);
    expect(rows).not.toContainEqual({ key: "never" });
  });

  test("runs the remaining jobs in order, respecting the limit and the paused queue", async () => {
    const { db, ids, pool } = database;
    const ran: unknown[] = [];
    const worker = currentRelease.worker.createWorker({
      queue: app,
      db,
      pollIntervalMs: 50,
      instrumentation: [],
      handlers: {
        plain: ({ job }) => void ran.push(job.id),
        keyed: ({ payload: { n } }) => ({ n }),
        ordered: ({ job }) => void ran.push(job.id),
        latest: ({ payload }) => void ran.push(payload.n),
        limited: () => undefined,
        paused: () => undefined,
      },
    });
    const { id: limited } = await app.enqueueNow(db, "limited", { key: "third" });
    // Expire the dead worker's leases.
    await pool.query("update queue_jobs set lease_until = now() where lease_until is not null");
    await worker.start();
    for (const id of [ids.retrying, ids.latest]) await admin.runNow(db, id);
    expect(await admin.requeue(db, ids.failed)).toBe("requeued");
    const toRun = [ids.due, ids.abandoned, ids.retrying, ids.failed, ids.blocked, ids.latest];
    for (const id of toRun) {
      await waitUntil(`job ${id} is done`, async () => (await getStatus(id)) === "done");
    }
    await waitUntil(
      "the job with a cancel request is cancelled",
      async () => (await getStatus(ids.cancelling)) === "cancelled",
    );
    expect(ran).toContain(3);
    expect(ran.indexOf(ids.head)).toBeLessThan(ran.indexOf(ids.blocked));
    expect(ran).not.toContain(ids.cancelling);
    expect(await admin.explainJob(db, limited)).toContainEqual(
      expect.objectContaining({ reason: "limited" }),
    );
    expect([await getStatus(ids.later), await getStatus(ids.paused)]).toEqual(["queued", "queued"]);
    await admin.resumeQueue(db, "paused");
    await waitUntil(
      "the resumed queue's job is done",
      async () => (await getStatus(ids.paused)) === "done",
    );
    await worker.stop();
  });

  test("archives old finished jobs in the journal table", async () => {
    const { db, ids, pool } = database;
    await pool.query(
      "update queue_jobs set finished_at = now() - interval '31 days' where finished_at is not null",
    );
    const handlers = { plain: () => undefined };
    const retention = { done: "journal" } as const;
    await using worker = currentRelease.worker.createWorker({
      queue: app,
      db,
      only: ["plain"],
      handlers,
      retention,
    });
    await worker.start();
    await waitUntil(
      "the cancelled job is pruned",
      async () => (await getStatus(ids.cancelled)) === undefined,
    );
    await waitUntil("the done job is pruned", async () => (await getStatus(ids.due)) === undefined);
    expect(await getStatus(ids.later)).toBe("queued");
    const { entries } = await admin.listJournal(db, { id: ids.cancelled });
    expect(entries).toMatchObject([{ outcome: "cancelled", worker: null }]);
  });
});
