import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createEventSpy } from "../support/events.js";
import { createDatabase020, type Database020 } from "./database-0.2.0.js";
import { dumpTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, listWriters, type Release } from "./releases.js";
import { createShop, type Order, sequentialLog, startShop } from "./shop.js";

vi.setConfig({ testTimeout: 120_000 });

const shop = createShop(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue: shop });
const LONG_TIMEOUT = { timeout: 30_000 };

let database: Database020;

const getJobId = (order: Order): number => database.orders.get(order) ?? 0;
const filterLog = (name: string) => database.world.log.filter((line) => line.startsWith(name));

/** Reads the database through the given release's admin API. */
async function readAdminState(release: Release) {
  const { db, pool } = database;
  const releaseAdmin = release.admin.createAdmin({ queue: createShop(release) });
  const { rows } = await pool.query<{ id: number }>("select id::int from queue_jobs order by id");
  const ran = await releaseAdmin.activity(db, { period: "day" });
  return {
    jobs: await Promise.all(rows.map(({ id }) => releaseAdmin.getJob(db, id))),
    steps: await Promise.all(rows.map(({ id }) => releaseAdmin.listSteps(db, id))),
    journal: await releaseAdmin.listJournal(db),
    failures: await releaseAdmin.listFailures(db),
    heldUpKeys: await releaseAdmin.listHeldUpKeys(db),
    schedules: await releaseAdmin.listSchedules(db),
    userSchedules: await releaseAdmin.listUserSchedules(db),
    activity: ran.map(({ name, done, failed, retried }) => ({ name, done, failed, retried })),
  };
}

/** These tests share one database and must run in order. */
describe.for(listWriters("0.2.0"))("upgrade of a database populated by %s", (version) => {
  beforeAll(async () => {
    database = await createDatabase020(version);
  });
  afterAll(() => database.drop());

  test("preserves every row and returns the same admin results as the old release", async () => {
    const [rows, read] = [
      await dumpTables(database),
      await readAdminState(await importRelease(version)),
    ];
    const empty = Object.keys(rows).filter((name) => rows[name]?.length === 0);
    expect(empty.sort()).toEqual(
      version === "0.2.0" ? ["queue_workers"] : ["queue_output", "queue_workers"],
    );
    await upgradeTables(database);
    expect(await dumpTables(database)).toMatchObject(rows);
    // A parent's progress is its child count; 0.2.0 reported no progress.
    const counted = new Map([
      [getJobId("has a child"), { done: 0, of: 1 }],
      [getJobId("fans out"), { done: 1, of: 2 }],
    ]);
    const jobs = read.jobs
      .filter((job) => job !== undefined)
      .map((job) => ({
        ...job,
        progress: job.progress ?? counted.get(job.id) ?? null,
        // 0.2.0 reported a wait without a timeout as due in 100 years, and set `hasSteps` for any
        // job with a limit key.
        availableAt: counted.has(job.id) ? new Date(8.64e15) : job.availableAt,
        hasSteps: job.hasSteps && job.name !== "sync",
      }));
    expect(await readAdminState(currentRelease)).toMatchObject({ ...read, jobs });
    const abandoned = await admin.getJob(database.db, getJobId("is abandoned"));
    expect(abandoned).toMatchObject({ status: "running", progress: { done: 1, of: 2 } });
  });

  test("an enqueue from the app or from SQL is deduplicated against an archived job's idempotency key", async () => {
    const { db, ids, pool } = database;
    const again = await shop.enqueueNow(db, "charge", { key: "app", n: 19.9 });
    expect(again).toMatchObject({ id: ids.charged, created: false, status: "done" });
    expect(await shop.waitForJob(db, again)).toMatchObject({ status: "done", result: 19.9 });
    const other = shop.enqueueNow(db, "charge", { key: "app", n: 20 });
    await expect(other).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
    const { rows } = await pool.query(
      `select queue_enqueue('charge', '{"key": "sql", "n": 19.90}', idempotency_key => 'sql')::int as id`,
    );
    expect(rows).toEqual([{ id: ids.chargedFromSql }]);
  });

  test("resumes every multi-step job without changing its steps' idempotency keys", async () => {
    const { db, pool, orders, world } = database;
    world.isBroken = false;
    // Expire the dead worker's lease.
    await pool.query("update queue_jobs set lease_until = now() where lease_until is not null");
    await using _deployed = await startShop(currentRelease, db, world);
    const children = await admin.listOpenChildren(db, [...orders.values()]);
    const asleep = [getJobId("sleeps"), getJobId("has its message"), getJobId("retries")];
    await admin.runNowMany(db, [...asleep, ...children]);
    await admin.requeueMany(db, [getJobId("fails"), getJobId("has a failed child")]);
    await db.transaction((tx) => shop.send(tx, "approved", "waits", "late"));

    const results: Partial<Record<Order, unknown>> = {};
    for (const [order, id] of orders) {
      const end = await shop.waitForJob(db, { id, name: "order" }, { timeoutMs: 30_000 });
      results[order] = end?.status === "done" ? end.result : end;
    }
    expect(results).toEqual({
      sleeps: [],
      waits: ["late"],
      "has its message": ["early"],
      "has a child": ["packed quick"],
      "has a failed child": ["packed broken"],
      "fans out": ["packed quick", "packed slow"],
      "is abandoned": [],
      retries: [],
      fails: [],
    });
    // The "fails" order was requeued with `anew`, so it booked twice.
    const { rows } = await pool.query<{ booking: string }>("select booking from bookings");
    expect(rows.map(({ booking }) => booking).sort()).toEqual([...orders.keys(), "fails"].sort());
    expect((await pool.query("select from queue_jobs where name = 'pack'")).rowCount).toBe(4);
    const keysOf = (order: Order) =>
      world.payments.filter((payment) => payment.order === order).map(({ key }) => key);
    for (const order of ["is abandoned", "retries"] as const)
      expect(keysOf(order)).toEqual([expect.any(String), keysOf(order)[0]]);
    const [beforeAnew, afterAnew] = keysOf("fails");
    expect(keysOf("fails")).toEqual([beforeAnew, afterAnew, afterAnew]);
    expect(afterAnew).not.toBe(beforeAnew);
  });

  test("jobs enqueued before the upgrade still obey their ordering, per-key limits and debouncing", async () => {
    const { db, ids, world } = database;
    await using _deployed = await startShop(currentRelease, db, world);
    await expect
      .poll(() => filterLog("apply"), LONG_TIMEOUT)
      .toEqual(sequentialLog("apply b 1", "apply b 2", "apply b 3"));
    await expect
      .poll(() => filterLog("digest"), LONG_TIMEOUT)
      .toEqual(sequentialLog("digest sql 0"));
    expect([...filterLog("post"), ...filterLog("sync"), ...filterLog("index")]).toEqual([]);

    expect(await admin.requeue(db, ids.holder)).toBe("requeued");
    await admin.resumeQueue(db, "fair");
    const latest = await shop.enqueueNow(db, "index", { key: "c", n: 3 });
    expect(latest).toMatchObject({ id: ids.debounced, created: false });
    await admin.runNow(db, ids.debounced);
    await expect
      .poll(() => filterLog("post"), LONG_TIMEOUT)
      .toEqual(sequentialLog("post a 1", "post a 2"));
    await expect
      .poll(() => filterLog("sync"), LONG_TIMEOUT)
      .toEqual(sequentialLog("sync a 1", "sync a 2", "sync a 3"));
    await expect.poll(() => filterLog("index"), LONG_TIMEOUT).toEqual(sequentialLog("index c 3"));
  });

  test("a schedule created at run time before the upgrade keeps firing with its stored settings", async () => {
    const spy = createEventSpy();
    await using scheduler = currentRelease.scheduler.createScheduler({
      queue: shop,
      db: database.db,
      userSchedules: true,
      instrumentation: spy.listener,
    });
    await scheduler.start();
    await spy.next("schedule.enqueued", ({ dueAt }) => dueAt.getUTCFullYear() === 2024);
    const years = spy.all("schedule.enqueued").map(({ dueAt }) => dueAt.getUTCFullYear());
    expect(years).toEqual([2022, 2023, 2024]);
  });

  test("keeps the existing archived jobs and activity statistics, and adds new ones", async () => {
    const { db, ids, world } = database;
    const { worker, spy } = await startShop(currentRelease, db, world, {
      retention: { done: "journal" },
    });
    const { id } = await shop.enqueueNow(db, "charge", { key: "new" });
    await spy.next("job.done", ({ jobId }) => jobId === id);
    await expect.poll(() => admin.getJob(db, id), LONG_TIMEOUT).toBeUndefined();
    await worker.stop();
    const { entries } = await admin.listJournal(db, { name: "charge" });
    expect(entries.map((entry) => entry.id).sort((a, b) => a - b)).toEqual([
      ids.charged,
      ids.chargedFromSql,
      id,
    ]);
    const ran = await admin.activity(db, { period: "day" });
    expect(ran.find(({ name }) => name === "charge")).toMatchObject({ done: 3 });
  });
});
