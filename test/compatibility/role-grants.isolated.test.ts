import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { type BacklogOptions, createQueue, defineJob, defineJobs } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { runDoctorChecks } from "../../src/operator/doctor/run-checks.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { dropRoles, uniqueRole } from "../support/roles.js";
import { currentRelease } from "./releases.js";
import { CREATE_BOOKINGS_SQL, createExternalState, createShop, startShop } from "./shop.js";
import { createTenantApp, createTenantWorker } from "./tenant-app.js";

vi.setConfig({ testTimeout: 120_000 });

// Handwritten grants, which are narrower than those of the printed roles.
const ALL = "select, insert, update, delete";
/** Too few to run a worker. */
const PARTIAL_WORKER_GRANTS = [
  `${ALL} on queue_jobs, queue_workers, queue_processed_keys`,
  "select on queue_controls",
  "select, insert, update on queue_limits",
  "usage on sequence queue_jobs_id_seq",
  "insert on bookings",
];
const WORKER_GRANTS = [
  ...PARTIAL_WORKER_GRANTS,
  `${ALL} on queue_steps, queue_messages, queue_activity, queue_journal`,
  "delete on queue_limits",
  "select, insert, delete on queue_output",
];
const WEB_GRANTS = [
  "insert on queue_jobs",
  "select (id, queue, name, status, available_at, idempotency_key, input_hash, ordering_key, finished_at, blockers) on queue_jobs",
  "select (name, idempotency_key, job_id, input_hash, expires_at) on queue_processed_keys",
  "select on queue_workers",
  "usage on sequence queue_jobs_id_seq",
];
const DEBOUNCE_GRANTS = [
  ...WEB_GRANTS,
  "select (created_at, lease_version, priority), update (payload, priority, max_attempts, available_at, trace_context) on queue_jobs",
];
const KEYED_DEBOUNCE_GRANTS = [...DEBOUNCE_GRANTS, "update (limit_key) on queue_jobs"];
const SEND_GRANTS = [...WEB_GRANTS, "insert, select (id) on queue_messages"];
const WAIT_GRANTS = [
  ...WEB_GRANTS,
  "select (started_at, lease_version, result, last_error, error_history, progress, created_at) on queue_jobs",
  "select (result) on queue_processed_keys",
];
const USER_SCHEDULE_GRANTS = [...WEB_GRANTS, `${ALL} on queue_user_schedules`];
const SCHEDULER_GRANTS = [
  ...WEB_GRANTS,
  "select, insert, update on queue_schedules",
  "select, update on queue_user_schedules",
];
const JOURNAL_GRANTS = ["select on queue_journal, queue_jobs"];
const OPERATOR_GRANTS = [
  "select, update on queue_jobs, queue_schedules",
  `${ALL} on queue_controls, queue_steps`,
  "select on queue_workers, queue_limits, queue_activity",
];

const shop = createShop(currentRelease);
const admin = createAdmin({ queue: shop });
const FAR_FUTURE = new Date("2300-01-01T00:00:00Z");
const LONG_TIMEOUT = { timeout: 20_000 };

let database: TestDatabase;
let owner: NodePgDatabase;
let roles: { readonly name: string; readonly pool: pg.Pool }[] = [];

beforeAll(async () => {
  database = await createDatabase();
  owner = drizzle(database.pool);
  await database.pool.query(`${CREATE_BOOKINGS_SQL}; ${enqueueFunctionSql(shop.tables, 65_536)}`);
});
afterEach(async () => {
  await Promise.all(roles.map(({ pool }) => pool.end()));
  const names = roles.map(({ name }) => name);
  await database.pool.query(`drop owned by ${names.join(", ")};
    delete from queue_jobs; delete from queue_steps; delete from queue_messages; delete from queue_processed_keys`);
  await dropRoles(...names);
  roles = [];
});
afterAll(() => database.drop());

/** Creates a role with these grants, and connects as that role. */
async function createRole(grants: readonly string[]) {
  const name = uniqueRole("app");
  const statements = grants.map((grant) => `grant ${grant} to ${name};`).join(" ");
  await database.pool.query(`create role ${name} login password 'test'; ${statements}`);
  const url = Object.assign(new URL(database.url), { username: name, password: "test" });
  const pool = new pg.Pool({ connectionString: url.href });
  roles.push({ name, pool });
  return { name, db: drizzle(pool) };
}

type Role = Awaited<ReturnType<typeof createRole>>;
type Operation = (db: NodePgDatabase) => Promise<unknown>;

/** Runs the GRANT statements at the end of an error message or remedy. */
async function runGrants(text: string, { name }: Role): Promise<void> {
  const [, grants = ""] = /run: (grant .*;)/.exec(text) ?? [];
  expect(grants, text).toMatch(/^grant /);
  await database.pool.query(grants.replaceAll("<role>", name));
}

/** Expects a permission error, runs the GRANT that it suggests, and repeats the operation. */
async function expectSuggestedGrantWorks(operation: Operation, role: Role): Promise<void> {
  const rejection = await operation(role.db).catch((error: unknown) => error);
  expect(rejection).toMatchObject({ cause: { code: "42501" } });
  await runGrants((rejection as Error).message, role);
  await operation(role.db);
}

/** Returns the doctor remedies that suggest a GRANT. */
async function getDoctorGrants(db: NodePgDatabase): Promise<readonly string[]> {
  const options = { tables: shop.tables, isPooled: false };
  const { findings } = await db.transaction((tx) => runDoctorChecks(tx, options));
  return findings.flatMap(({ remedy }) => (remedy.includes("run: grant") ? [remedy] : []));
}

const enqueueAll: Operation = async (db) => {
  const names = ["digest", "charge", "sync", "post", "apply"] as const;
  for (const options of [{}, { delay: { minutes: 1 } }, { runAt: FAR_FUTURE }]) {
    const key = crypto.randomUUID();
    for (const name of [...names, ...names])
      await shop.enqueueNow(db, name as "digest", { key }, options);
    const items = [...names, ...names].map((name) => ({
      name,
      payload: { key: `${key}+` },
      options,
    }));
    await db.transaction((tx) => shop.enqueueMany(tx, items));
  }
};

const debounce =
  (limitKey?: () => string): Operation =>
  async (db) => {
    const latest = defineJob({
      payload: z.number(),
      orderingKey: () => "one",
      debounce: { delay: { minutes: 1 }, maxDelay: { minutes: 2 } },
      ...(limitKey && { limitKey }),
    });
    const limits = limitKey ? { default: { perKey: { running: 1 } } } : {};
    const queue = createQueue({ jobs: defineJobs({ latest }), limits });
    await queue.enqueueNow(db, "latest", 1);
    expect(await queue.enqueueNow(db, "latest", 2)).toMatchObject({ created: false });
    await db.transaction((tx) => queue.enqueueMany(tx, [{ name: "latest", payload: 3 }]));
  };

const debounceBesideFarJob: Operation = (db) =>
  db.transaction((tx) =>
    shop.enqueueMany(tx, [
      { name: "index", payload: { key: "a" } },
      { name: "digest", payload: { key: "a" }, options: { runAt: FAR_FUTURE } },
    ]),
  );

const send: Operation = (db) => db.transaction((tx) => shop.send(tx, "approved", "waits", "yes"));

const wait: Operation = async (db) => {
  const job = await shop.enqueueNow(owner, "charge", { key: crypto.randomUUID() });
  expect(await shop.waitForJob(db, job, { timeout: { milliseconds: 100 } })).toBeUndefined();
  await admin.cancel(owner, job.id);
  expect(await shop.waitForJob(db, job)).toMatchObject({ status: "cancelled" });
};

const storeSchedule: Operation = (db) =>
  db.transaction(async (tx) => {
    await shop.schedule(tx, "digest", { key: "a" }, { key: "a", cron: "0 8 * * *" });
    await shop.unschedule(tx, "digest", { key: "a" });
  });

const runSchedules: Operation = async (db) => {
  const schedules = { tick: { job: "digest", payload: { key: "a" }, cron: "0 8 * * *" } } as const;
  const spy = createEventSpy();
  await using scheduler = createScheduler({
    queue: shop,
    db,
    schedules,
    userSchedules: true,
    instrumentation: spy.listener,
  });
  await scheduler.start();
  expect(spy.all().filter((event) => "error" in event)).toEqual([]);
};

const work: Operation = async (db) => {
  const retention = { done: "journal" } as const;
  await using deployed = await startShop(currentRelease, db, createExternalState(), { retention });
  await shop.enqueueNow(owner, "order", "fans out");
  await shop.enqueueNow(owner, "order", "waits");
  await deployed.spy.next("job.waits");
  await send(owner);
  for (const name of ["sync", "post"] as const)
    await shop.enqueueNow(owner, name as "digest", { key: "a" });
  await expect.poll(() => deployed.spy.all("job.done"), LONG_TIMEOUT).toHaveLength(6);
  await deployed.worker.stop();
  expect(deployed.spy.all().filter((event) => "error" in event)).toEqual([]);
};

const drain: Operation = async (db) => {
  await shop.enqueueNow(owner, "digest", { key: "a" });
  const handlers = { digest: () => undefined };
  const options = { queue: shop, db, only: ["digest"] as const, handlers, instrumentation: [] };
  const { done } = await createDrain({ ...options, maxDuration: { seconds: 20 } }).now();
  expect(done).toBeGreaterThan(0);
};

/** Inspects and modifies a job of each kind, using the admin API and the dashboard. */
const operate: Operation = async (db) => {
  const world = { ...createExternalState(), isBroken: true };
  await using deployed = await startShop(currentRelease, owner, world);
  const orders = ["sleeps", "waits", "has a child", "has a failed child", "retries"] as const;
  const ids: number[] = [];
  for (const order of orders) ids.push((await shop.enqueueNow(owner, "order", order)).id);
  ids.push((await shop.enqueueNow(owner, "post", { key: "a", n: 1 })).id);
  await expect.poll(() => deployed.spy.all("job.failed"), LONG_TIMEOUT).toHaveLength(3);
  await deployed.worker.stop();
  for (const name of ["sync", "index", "charge", "post"] as const)
    ids.push((await shop.enqueueNow(owner, name as "digest", { key: "a" })).id);

  const dashboard = createDashboard({ queue: shop, db, basePath: "/q", authorize: () => true });
  for (const path of [
    "",
    "/jobs?status=queued",
    "/jobs?status=failed",
    ...ids.map((id) => `/jobs/${id}`),
  ])
    expect((await dashboard(new Request(`http://localhost/q${path}`))).status, path).toBe(200);
  for (const id of ids) expect(await admin.explainJob(db, id)).toBeDefined();
  expect(await getDoctorGrants(db)).toEqual([]);
  expect(await checkJobs({ queue: shop, db })).toMatchObject({ userSchedules: null });
  await admin.listSaturatedKeys(db);
  for (const id of ids) await admin.reschedule(db, id, { delay: { days: 1 } });
  await admin.runNowMany(db, ids);
  await admin.cancelMany(db, ids);
  await admin.requeueMany(db, [...ids, 1_000_000]);
  await admin.cancelMany(db, ids);
  await admin.requeueMany(db, ids, { fromStart: true });
  await admin.skipMany(db, ids);
  await admin.pauseQueue(db, "default");
  expect(await admin.resumeQueue(db, "default")).toBe(true);
};

describe("a role with the narrow grants of one task", () => {
  test.for<[string, readonly string[], Operation]>([
    ["enqueues every kind of job", WEB_GRANTS, enqueueAll],
    [
      "calls the SQL function",
      WEB_GRANTS,
      (db) => db.execute(`select queue_enqueue('digest', '{}', run_at => '2300-01-01')`),
    ],
    ["debounces", DEBOUNCE_GRANTS, debounce()],
    ["sends messages", SEND_GRANTS, send],
    ["waits for jobs", WAIT_GRANTS, wait],
    ["stores user schedules", USER_SCHEDULE_GRANTS, storeSchedule],
    ["runs schedules", SCHEDULER_GRANTS, runSchedules],
    ["reads the journal", JOURNAL_GRANTS, (db) => admin.listJournal(db)],
    ["runs a worker", WORKER_GRANTS, work],
    ["runs a drain", WORKER_GRANTS, drain],
    ["operates the queue", OPERATOR_GRANTS, operate],
  ])("gets no permission error when it %s", async ([, grants, operation]) => {
    await expect(operation((await createRole(grants)).db).then(() => "works")).resolves.toBe(
      "works",
    );
  });

  describe.for<[string, readonly string[], Operation]>([
    [
      "runs a worker with too few grants",
      [...PARTIAL_WORKER_GRANTS, `${ALL} on queue_journal`],
      work,
    ],
    ["runs a drain with too few grants", PARTIAL_WORKER_GRANTS, drain],
    ["debounces jobs with limit keys", KEYED_DEBOUNCE_GRANTS, debounce(() => "tenant")],
  ])("%s", ([, grants, operation]) => {
    test("succeeds after the GRANT that the error suggests", async () => {
      await expectSuggestedGrantWorks(operation, await createRole(grants));
      expect(await getDoctorGrants(owner)).toEqual([]);
    });

    test("succeeds after the GRANT that doctor suggests", async () => {
      const role = await createRole(grants);
      const remedies = await getDoctorGrants(owner);
      expect(remedies).toEqual([expect.stringContaining(`to ${role.name};`)]);
      await runGrants(remedies.join(), role);
      await operation(role.db);
    });
  });
});

describe("a role with narrow grants for tenants, keys and output", () => {
  const app = createTenantApp(currentRelease);
  const appAdmin = createAdmin({ queue: app });
  const context = { org: "acme" };
  const debounces = [
    ...DEBOUNCE_GRANTS,
    "update (fair_key, line_checked_at, unshifted_at) on queue_jobs",
  ];
  const keepsKeys = [
    ...WEB_GRANTS,
    "select (keep_key_ms, cancel_requested_at), update (idempotency_key, freed_key, ordering_key) on queue_jobs",
    "select (id, processed_at), update (idempotency_key, expires_at) on queue_processed_keys",
  ];

  test.for<[string, readonly string[], Operation]>([
    ["debounces jobs with limit keys", debounces, debounce(() => "tenant")],
    ["debounces in a batch with a far-future job", debounces, debounceBesideFarJob],
  ])("gets no permission error when it %s", async ([, grants, operation]) => {
    await expect(operation((await createRole(grants)).db).then(() => "works")).resolves.toBe(
      "works",
    );
  });

  test.for([
    ["unique", keepsKeys],
    ["newest", [...DEBOUNCE_GRANTS, "update (start_by, context, tags, tag_hashes) on queue_jobs"]],
  ] as const)(
    "can enqueue a duplicate of a tenant's job, and gets the existing id (job: %s)",
    async ([name, grants]) => {
      const { db } = await createRole(grants);
      const { id } = await app.enqueueNow(db, name as "unique", "a", { context });
      expect(await app.enqueueNow(db, name as "unique", "a", { context })).toMatchObject({
        id,
        created: false,
      });
    },
  );

  test("can enqueue a duplicate of a running job, and gets the existing id", async () => {
    const { db } = await createRole(keepsKeys);
    const { id } = await app.enqueueNow(db, "unique", "a", { context });
    await database.pool.query(
      "update queue_jobs set status = 'running', lease_until = now(), started_at = now(), locked_by = 'w'",
    );
    const again = await db.transaction((tx) => app.enqueue(tx, "unique", "a", { context }));
    expect(again).toMatchObject({ id, status: "running" });
  });

  test("can send a message with an idempotency key", async () => {
    const { db } = await createRole([
      ...SEND_GRANTS,
      "select (name, idempotency_key, input_hash) on queue_messages",
    ]);
    for (const created of [true, false])
      expect(
        await db.transaction((tx) =>
          app.send(tx, "go", "a", "yes", { context, idempotencyKey: "a" }),
        ),
      ).toEqual({ created });
  });

  test("can wait as a tenant after the GRANT that the error suggests", async () => {
    const web = createTenantApp(currentRelease, () => context);
    const job = await web.enqueueNow(owner, "flow", "retries");
    await appAdmin.cancel(owner, job.id);
    await expect(
      expectSuggestedGrantWorks((db) => web.waitForJob(db, job), await createRole(WAIT_GRANTS)),
    ).resolves.toBeUndefined();
  });

  test("can write and stream a job's output", async () => {
    const { db } = await createRole([
      ...WAIT_GRANTS,
      "select (context, tags) on queue_jobs",
      "select on queue_output",
    ]);
    const web = createTenantApp(currentRelease, () => context);
    const job = await web.enqueueNow(db, "flow", "retries");
    await using running = createTenantWorker(currentRelease, (await createRole(WORKER_GRANTS)).db, {
      isBroken: false,
      calls: [],
    });
    await running.start();
    expect(await web.waitForJob(db, job)).toMatchObject({ status: "done" });
    const chunks: string[] = [];
    for await (const { output } of web.watch(db, job, { showOutput: true }))
      chunks.push(...output.chunks);
    expect(chunks).toEqual(["first", "last"]);
  });

  test("can use the admin methods for tags and limits", async () => {
    const { id } = await app.enqueueNow(owner, "flow", "retries", { context });
    const reader = await createRole([
      "select on queue_jobs, queue_controls, queue_limits, queue_steps",
    ]);
    expect(await appAdmin.findJobs(reader.db, { tags: { tenant: "acme" } })).toMatchObject([
      { id },
    ]);
    const target = { queue: "rated", limitKey: "acme" };
    const limiter = await createRole([...WEB_GRANTS, `${ALL} on queue_controls`]);
    expect(await appAdmin.setLimit(limiter.db, target, { running: 1 })).toBe(true);
    expect(await appAdmin.setLimit(limiter.db, target, null)).toBe(true);
    expect(
      await appAdmin.clearThrottle(
        (await createRole([...WEB_GRANTS, "select, delete on queue_limits"])).db,
        target,
      ),
    ).toBe(false);
  });
});

describe("a role with narrow grants, and deleted jobs", () => {
  const app = createTenantApp(currentRelease);
  const appAdmin = createAdmin({ queue: app });
  const context = { org: "acme" };
  const deletes = [
    "select, update, delete on queue_jobs",
    "select, delete on queue_steps, queue_journal, queue_output",
  ];

  test("can delete a job", async () => {
    const { db } = await createRole([...deletes, "select, insert, update on queue_processed_keys"]);
    const { id } = await app.enqueueNow(owner, "unique", "a", { context });
    await appAdmin.cancel(owner, id);
    expect(await appAdmin.deleteJob(db, id)).toBe("deleted");
  });

  test.for([
    ["no further column", [], "done"],
    ["one of the two columns", ["select (deleted_outcome) on queue_processed_keys"], "done"],
    ["results", ["select (result) on queue_processed_keys"], "cancelled"],
    [
      "both columns",
      ["select (deleted_outcome, deleted_job_id) on queue_processed_keys"],
      "cancelled",
    ],
  ] as const)("can enqueue a deleted job's key, if it may read %s", async ([, grants, status]) => {
    const { db } = await createRole([...WEB_GRANTS, ...grants]);
    const item = { name: "charge", payload: { key: "a" } } as const;
    const { id } = await shop.enqueueNow(owner, item.name, item.payload);
    await admin.cancel(owner, id);
    await admin.deleteJob(owner, id);
    expect(await shop.enqueueNow(db, item.name, item.payload)).toMatchObject({ id, status });
    expect(await db.transaction((tx) => shop.enqueueMany(tx, [item]))).toMatchObject([
      { id, status },
    ]);
    const fromSql = `select queue_enqueue('charge', '{"key": "a"}', idempotency_key => (select idempotency_key from queue_processed_keys))::int as id`;
    expect((await db.execute(fromSql)).rows).toEqual([{ id }]);
    const deleter = await createRole([
      ...deletes,
      "select, insert, update on queue_processed_keys",
    ]);
    expect(await admin.deleteJob(deleter.db, id, { freeKey: true })).toBe("deleted");
    expect(await shop.enqueueNow(db, item.name, item.payload)).toMatchObject({ created: true });
  });

  test("can erase a tenant", async () => {
    const { db } = await createRole([
      ...deletes,
      "select, update, delete on queue_limits",
      "select on queue_workers",
      "select, delete on queue_processed_keys, queue_messages, queue_user_schedules, queue_controls",
    ]);
    await app.enqueueNow(owner, "unique", "a", { context });
    expect(await appAdmin.eraseTenant(db, "acme")).toMatchObject({
      rows: { jobs: 1 },
      isComplete: true,
    });
  });
});

describe("the GRANT suggested by a permission error", () => {
  const limitedBy = (limit: BacklogOptions): Operation => {
    const limits = { default: { waiting: limit } };
    return (db) =>
      createQueue({ jobs: { digest: shop.jobs.digest }, limits }).enqueueNow(db, "digest", {
        key: "a",
      });
  };

  test.for<[string, readonly string[], Operation]>([
    ["enqueues", [], (db) => shop.enqueueNow(db, "charge", { key: "a" })],
    ["enqueues many", WEB_GRANTS.slice(0, -1), enqueueAll],
    ["debounces", WEB_GRANTS, debounce()],
    ["debounces in a batch with a far-future job", DEBOUNCE_GRANTS, debounceBesideFarJob],
    ["sends messages", WEB_GRANTS, send],
    ["waits for jobs", WEB_GRANTS, wait],
    ["runs schedules", WEB_GRANTS, runSchedules],
    ["checks a backlog", [], limitedBy({ jobs: 100 })],
  ])("suffices for a role that %s, without exposing payloads", async ([, grants, operation]) => {
    const role = await createRole(grants);
    await expectSuggestedGrantWorks(operation, role);
    await expect(role.db.execute("select payload from queue_jobs")).rejects.toMatchObject({
      cause: { code: "42501" },
    });
  });

  test.for<[string, readonly string[], Operation]>([
    ["checks the bytes of a backlog", WEB_GRANTS, limitedBy({ bytes: 1_000_000 })],
    [
      "pauses a queue",
      ["select on queue_jobs, queue_workers"],
      (db) => admin.pauseQueue(db, "other"),
    ],
    ["reads the journal", OPERATOR_GRANTS, (db) => admin.listJournal(db)],
  ])("suffices for a role that %s", async ([, grants, operation]) => {
    await expect(
      expectSuggestedGrantWorks(operation, await createRole(grants)),
    ).resolves.toBeUndefined();
  });
});

test("doctor prints the grants that its role lacks, both to run doctor and to run a worker", async () => {
  const role = await createRole(PARTIAL_WORKER_GRANTS);
  const remedies = await getDoctorGrants(role.db);
  expect(remedies).toHaveLength(2);
  for (const remedy of remedies) await runGrants(remedy, role);
  expect(await getDoctorGrants(role.db)).toEqual([]);
});
