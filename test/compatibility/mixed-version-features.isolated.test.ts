import { drizzle } from "drizzle-orm/node-postgres";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { BACKDATE_SQL, PAST_YEARS_CRON } from "../features/schedules/user-schedules-fixture.js";
import { createEventSpy } from "../support/events.js";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, printReleasedSql } from "./releases.js";
import {
  CREATE_BOOKINGS_SQL,
  createExternalState,
  createShop,
  type ExternalState,
  sequentialLog,
  startShop,
} from "./shop.js";

vi.setConfig({ testTimeout: 120_000 });

const previous = await importRelease(PREVIOUS_VERSION);
const both = [previous, currentRelease];
const LONG_TIMEOUT = { timeout: 30_000 };

let database: ReleasedTables;
let world: ExternalState;
beforeEach(async () => {
  database = await createReleasedTables(PREVIOUS_VERSION);
  await database.pool.query(CREATE_BOOKINGS_SQL);
  await upgradeTables(database);
  world = createExternalState();
});
afterEach(() => database.drop());

const count = async (from: string) => (await database.pool.query(`select from ${from}`)).rowCount;
const filterLog = (start: string) => world.log.filter((line) => line.startsWith(start));

describe.each([
  { title: "the previous release and the current one", one: previous, other: currentRelease },
  { title: "the current release and the previous one", one: currentRelease, other: previous },
])("with mixed versions ($title)", ({ one, other }) => {
  const admin = other.admin.createAdmin({ queue: createShop(other) });

  test("a multi-step job runs each step once when old and new workers take turns running it", async () => {
    const { db } = database;
    const { id } = await createShop(other).enqueueNow(db, "order", "does all");
    const runUntil = async (
      release: typeof one,
      type: "job.waits" | "attempt.errored" | "job.done",
    ) => {
      await using deployed = await startShop(release, db, world);
      await deployed.spy.next(type, ({ jobId }) => jobId === id, LONG_TIMEOUT.timeout);
    };
    await runUntil(one, "job.waits");
    await admin.runNow(db, id);
    await runUntil(other, "job.waits");
    await db.transaction((tx) => createShop(other).send(tx, "approved", "does all", "yes"));
    await runUntil(one, "job.waits");
    await admin.runNowMany(db, await admin.listOpenChildren(db, [id]));
    world.isBroken = true;
    await runUntil(other, "attempt.errored");
    await admin.runNow(db, id);
    world.isBroken = false;
    await runUntil(one, "job.done");

    expect(await admin.getJob(db, id)).toMatchObject({ result: ["yes", "packed quick"] });
    expect([await count("bookings"), await count("queue_jobs")]).toEqual([1, 2]);
    expect(world.payments).toEqual([expect.anything(), world.payments[0]]);
  });

  test("one release can requeue jobs that failed under the other", async () => {
    const { db } = database;
    const shop = createShop(one);
    world.isBroken = true;
    await using deployed = await startShop(one, db, world);
    const parent = await shop.enqueueNow(db, "order", "has a failed child");
    const failed = await shop.enqueueNow(db, "order", "fails");
    const holder = await shop.enqueueNow(db, "post", { key: "a", n: 1 });
    const held = await createShop(other).enqueueNow(db, "post", { key: "a", n: 2 });
    const until = async (type: "job.failed" | "job.done", jobs: readonly { id: number }[]) => {
      for (const { id } of jobs)
        await deployed.spy.next(type, ({ jobId }) => jobId === id, LONG_TIMEOUT.timeout);
    };
    await until("job.failed", [parent, failed, holder]);
    world.isBroken = false;
    await admin.requeue(db, parent.id);
    await admin.requeue(db, holder.id);
    await admin.requeue(db, failed.id, { fromStart: true });
    await until("job.done", [parent, failed, held]);

    expect(await count("queue_jobs where name = 'pack'")).toBe(1);
    expect(await count("bookings where booking = 'fails'")).toBe(2);
    expect(new Set(world.payments.map(({ key }) => key)).size).toBe(3);
    expect(world.log).toEqual(sequentialLog("post a 1", "post a 2"));
  });

  test("an enqueue is deduplicated or debounced against a job that the other release enqueued", async () => {
    const { db } = database;
    const charge = await createShop(one).enqueueNow(db, "charge", { key: "a", n: 19.9 });
    const again = await createShop(other).enqueueNow(db, "charge", { key: "a", n: 19.9 });
    expect(again).toMatchObject({ id: charge.id, created: false });
    const { id } = await createShop(one).enqueueNow(db, "index", { key: "a", n: 1 });
    await createShop(other).enqueueNow(db, "index", { key: "a", n: 2 });
    expect(await admin.getJob(db, id)).toMatchObject({ payload: { n: 2 } });
  });
});

test("per-key limits, ordering and archiving of completed jobs work with workers of two releases running", async () => {
  const { db } = database;
  const numbers = Array.from({ length: 20 }, (_, n) => n);
  const settings = { concurrency: 1, retention: { done: "journal" } } as const;
  const deployed = await Promise.all(
    both.map((release) => startShop(release, db, world, settings)),
  );
  await db.transaction(async (tx) => {
    for (const n of numbers) {
      const shop = createShop(n % 2 === 0 ? previous : currentRelease);
      await shop.enqueue(tx, "sync", { key: "a", n });
      await shop.enqueue(tx, "apply", { key: "b", n: 19 - n });
      await shop.enqueue(tx, "charge", { key: `c${n}` });
    }
  });
  await expect.poll(() => count("queue_jobs"), LONG_TIMEOUT).toBe(0);
  await Promise.all(deployed.map(({ worker }) => worker.stop()));

  expect(deployed.every(({ spy }) => spy.all("job.done").length > 0)).toBe(true);
  expect(filterLog("sync")).toEqual(sequentialLog(...numbers.map((n) => `sync a ${n}`)));
  expect(filterLog("apply")).toEqual(sequentialLog(...numbers.map((n) => `apply b ${n}`)));
  expect(await count("queue_journal")).toBe(60);
});

test("a schedule created at run time fires once per occurrence when schedulers of two releases are running", async () => {
  const { db, pool } = database;
  for (const [index, release] of both.entries()) {
    const options = { key: `user ${index}`, cron: PAST_YEARS_CRON, missed: "all" } as const;
    await db.transaction((tx) => createShop(release).schedule(tx, "digest", { key: "a" }, options));
  }
  const spy = createEventSpy();
  const schedulers = both.map((release) =>
    release.scheduler.createScheduler({
      queue: createShop(release),
      db,
      userSchedules: true,
      instrumentation: spy.listener,
    }),
  );
  await pool.query(BACKDATE_SQL);
  await Promise.all(schedulers.map((scheduler) => scheduler.start()));
  await expect
    .poll(() => count("queue_user_schedules where next_due_at is null"), LONG_TIMEOUT)
    .toBe(2);
  await Promise.all(schedulers.map((scheduler) => scheduler.stop()));
  expect(await count("queue_jobs")).toBe(10);
  expect(spy.all("schedule.errored")).toEqual([]);
});

test("a scheduler of the previous release skips a paused schedule that was created at run time", async () => {
  const { db, pool } = database;
  const shop = createShop(currentRelease);
  for (const key of ["paused", "other"])
    await db.transaction((tx) =>
      shop.schedule(tx, "digest", { key }, { key, cron: PAST_YEARS_CRON }),
    );
  await pool.query(BACKDATE_SQL);
  await db.transaction((tx) => shop.pauseSchedule(tx, "digest", { key: "paused" }));
  const queue = createShop(previous);
  const scheduler = previous.scheduler.createScheduler({ queue, db, userSchedules: true });
  await scheduler.start();
  await scheduler.stop();
  const { rows } = await pool.query("select payload from queue_jobs");
  expect(rows).toEqual([{ payload: { key: "other", n: 0 } }]);
});

/** SQL that creates a role with the grants that the previous release prints. */
const createPrintedRoleSql = (grants: string, role: string): string =>
  `create role ${role} login password 'test';
  ${printReleasedSql(PREVIOUS_VERSION, "--grants", grants, "--to", role)}`;

describe(`a worker and an app with the grants that ${PREVIOUS_VERSION} prints`, () => {
  /** Creates the roles of the release under unique names, and connects as each. */
  async function connectRoles() {
    const { name, pool, url } = database;
    await pool.query(createPrintedRoleSql("worker", `${name}_worker`));
    await pool.query(createPrintedRoleSql("app", `${name}_web`));
    await pool.query(`grant insert on bookings to ${name}_worker`);
    const connect = (role: string) =>
      drizzle(Object.assign(new URL(url), { username: `${name}_${role}`, password: "test" }).href);
    const [worker, web] = [connect("worker"), connect("web")];
    const roles = `${name}_worker, ${name}_web`;
    return {
      worker,
      web,
      async [Symbol.asyncDispose]() {
        await Promise.all([worker.$client.end(), web.$client.end()]);
        await pool.query(`drop owned by ${roles}; drop role ${roles}`);
      },
    };
  }

  test("can still run jobs, and enqueue them from TypeScript or through that release's SQL function", async () => {
    await database.pool.query(printReleasedSql(PREVIOUS_VERSION, "--enqueue"));
    await using roles = await connectRoles();
    const shop = createShop(currentRelease);
    await roles.web.$client.query(
      `select queue_enqueue('apply', '{"key": "a"}', idempotency_key => 'a', ordering_key => 'a')`,
    );
    const limits = { default: { waiting: { jobs: 1 } } };
    const limited = currentRelease.queue.createQueue({
      jobs: { digest: shop.jobs.digest },
      limits,
    });
    await expect(limited.enqueueNow(roles.web, "digest", { key: "a" })).rejects.toMatchObject({
      code: "BACKLOG_FULL",
    });
    await shop.enqueueNow(roles.web, "order", "fans out");
    const payload = { key: "a" };
    for (const _time of [1, 2]) await shop.enqueueNow(roles.web, "charge", payload);
    const items = (["sync", "post", "apply"] as const).map((name) => ({ name, payload }));
    await roles.web.transaction((tx) => shop.enqueueMany(tx, items));

    const retention = { done: "journal" } as const;
    await using deployed = await startShop(currentRelease, roles.worker, world, { retention });
    await expect.poll(() => deployed.spy.all("job.done"), LONG_TIMEOUT).toHaveLength(8);
    // Pruning moves the two children to the journal later.
    await expect.poll(() => count("queue_journal where name <> 'pack'"), LONG_TIMEOUT).toBe(6);
    expect(deployed.spy.all().filter((event) => "error" in event)).toEqual([]);
  });

  test("a worker needs grants on the journal table only if it archives finished jobs there", async () => {
    await using roles = await connectRoles();
    await database.pool.query(`revoke all on queue_journal from ${database.name}_worker`);
    const withJournal = startShop(currentRelease, roles.worker, world, {
      retention: { done: "journal" },
    });
    await expect(withJournal).rejects.toMatchObject({
      code: "TABLES_MISSING",
      message: expect.stringContaining("This role may not write the journal."),
    });
    await using deployed = await startShop(currentRelease, roles.worker, world, {
      retention: { done: 0 },
    });
    await createShop(currentRelease).enqueueNow(roles.web, "digest", { key: "a" });
    await deployed.spy.next("job.done");
    expect(await count("queue_jobs")).toBe(0);
  });
});

describe(`a role with the grants that ${PREVIOUS_VERSION} prints`, () => {
  const shop = createShop(currentRelease);
  const admin = currentRelease.admin.createAdmin({ queue: shop });
  const payload = { key: "a" };

  async function connectAs(grants: string) {
    const { name, pool, url } = database;
    const username = `${name}_${grants}`;
    await pool.query(createPrintedRoleSql(grants, username));
    const db = drizzle(Object.assign(new URL(url), { username, password: "test" }).href);
    return {
      db,
      async [Symbol.asyncDispose]() {
        await db.$client.end();
        await pool.query(`drop owned by ${username}; drop role ${username}`);
      },
    };
  }

  test("enqueue: adds jobs with keys, and finds their duplicates", async () => {
    await using role = await connectAs("enqueue");
    const { id } = await shop.enqueueNow(role.db, "charge", payload);
    const items = (["charge", "sync", "post"] as const).map((name) => ({ name, payload }));
    expect(await role.db.transaction((tx) => shop.enqueueMany(tx, items))).toMatchObject([
      { id, created: false },
      { created: true },
      { created: true },
    ]);
  });

  test("app: debounces, sends, schedules, cancels, waits and requeues", async () => {
    await using role = await connectAs("app");
    const job = await shop.enqueueNow(role.db, "index", payload);
    await role.db.transaction(async (tx) => {
      expect(await shop.enqueue(tx, "index", payload)).toMatchObject({ id: job.id });
      await shop.send(tx, "approved", "a", "yes");
      await shop.schedule(tx, "digest", payload, { key: "a", cron: "0 8 * * *" });
    });
    expect(await admin.cancel(role.db, job.id)).toBe("cancelled");
    expect(await shop.waitForJob(role.db, job)).toMatchObject({ status: "cancelled" });
    expect(await admin.requeue(role.db, job.id)).toBe("requeued");
  });

  test("worker: runs a schedule, also after its pattern has changed", async () => {
    await using role = await connectAs("worker");
    for (const cron of ["* * * * * *", "0/1 * * * * *"]) {
      const spy = createEventSpy();
      await using scheduler = currentRelease.scheduler.createScheduler({
        queue: shop,
        db: role.db,
        schedules: { tick: { job: "digest", payload, cron } },
        userSchedules: true,
        instrumentation: spy.listener,
      });
      await scheduler.start();
      await spy.next("schedule.enqueued");
      expect(spy.all("schedule.errored")).toEqual([]);
    }
  });

  test("viewer: opens the dashboard's pages", async () => {
    await using role = await connectAs("viewer");
    const { id } = await shop.enqueueNow(database.db, "charge", payload);
    const dashboard = currentRelease.dashboard.createDashboard({
      queue: shop,
      db: role.db,
      basePath: "/q",
      authorize: () => true,
    });
    for (const path of ["", `/jobs/${id}`, "/recent", "/schedules", "/search?q=a"]) {
      const { status } = await dashboard(new Request(`https://app.example/q${path}`));
      expect([path, status]).toEqual([path, 200]);
    }
  });

  test("operator: pauses a queue, changes a limit and deletes a job", async () => {
    await using role = await connectAs("operator");
    const { id } = await shop.enqueueNow(role.db, "charge", payload);
    expect(await admin.pauseQueue(role.db, "default")).toBe("paused");
    await admin.setLimit(role.db, { queue: "fair", limitKey: "a" }, { running: 2 });
    await admin.cancel(role.db, id);
    expect(await admin.deleteJob(role.db, id, { freeKey: true })).toBe("deleted");
  });

  test("operator: updates a job, runs a schedule, and removes it", async () => {
    await using role = await connectAs("operator");
    const { id } = await shop.enqueueNow(role.db, "charge", payload);
    expect(await admin.updateJob(role.db, id, { payload: { ...payload, n: 2 } })).toBe("updated");
    const startAt = new Date("2060-01-01Z");
    const schedules = { tick: { job: "digest", payload, every: { days: 1 }, startAt } } as const;
    const scheduler = previous.scheduler.createScheduler({
      queue: createShop(previous),
      db: database.db,
      schedules,
    });
    await scheduler.start();
    await scheduler.stop();
    expect(await admin.runSchedule(role.db, "tick", { schedules })).toMatchObject({
      outcome: "enqueued",
    });
    expect(await admin.removeSchedule(role.db, "tick")).toBe("removed");
  });
});
