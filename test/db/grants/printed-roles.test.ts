/** Each role of `sql --grants` can do what docs/reference/roles.md says, and nothing that it rules out. */
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { GRANTS } from "../../../src/db/grants/required-grants.js";
import { ROLES, type Role, roleGrantsSql } from "../../../src/db/grants/roles.js";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import { narrowGrantsSql } from "../../compatibility/narrow-grants.js";
import { browse } from "../../dashboard/fixture.js";
import { extractInlineCode, readPage, stripCodeBlocks, tableRows } from "../../docs/pages.js";
import { openFixture, waitUntilRegistered } from "../../support/fixture.js";
import { dropRoles } from "../../support/roles.js";

const payload = z.string();
const queue = createQueue({
  messages: { note: payload },
  jobs: {
    work: defineJob({ payload, result: payload, output: payload, tags: (text) => ({ text }) }),
    unique: defineJob({ payload, idempotencyKey: (text) => text, keepKey: "while open" }),
    debounced: defineJob({
      payload,
      queue: "limited",
      limitKey: () => "debounced",
      orderingKey: () => "debounced",
      debounce: { delay: { hours: 1 }, maxDelay: { hours: 2 } },
      startWithin: { days: 1 },
    }),
    throttled: defineJob({ payload, queue: "limited", limitKey: () => "throttled" }),
    failing: defineJob({ payload, orderingKey: (text) => text, holdKeyWhenFailed: true }),
    parent: defineJob({ payload }),
    waiter: defineJob({ payload }),
    fair: defineJob({ payload, queue: "fair", limitKey: (_, { tenant }) => tenant }),
    subscriber: defineJob({ payload, on: "note", orderingKey: () => "notes" }),
  },
  limits: {
    default: { waiting: { jobs: 1_000, bytes: 1_000_000 } },
    limited: { perKey: { running: 1 } },
    fair: { perKey: { running: 1 } },
  },
  context: { schema: z.string().optional(), tenant: (tenant) => tenant },
});
const handlers = defineHandlers(queue, {
  async work({ payload: text, step, output, log, progress }) {
    await step.commit("write", () => undefined);
    output.write(text);
    log.info(text);
    progress({ done: 1, of: 1 });
    return text;
  },
  unique() {},
  debounced() {},
  throttled() {
    throw new SnoozeJob({ delay: { hours: 1 }, throttle: "limitKey" });
  },
  failing() {
    throw new FailJob("No paper.");
  },
  async parent({ step }) {
    await step.job("waiter", "child");
  },
  async waiter({ payload: key, step }) {
    await step.waitFor("note", key);
  },
  subscriber() {},
  fair() {},
});
const YEARLY = "0 0 1 1 *";
const schedules = { yearly: { job: "work", cron: YEARLY, payload: () => "yearly" } } as const;
const admin = createAdmin({ queue });

const fixture = await openFixture();
const owner = fixture.db;
const ROLE_NAMES = Object.keys(ROLES) as Role[];
const roleName = (role: string): string => `${fixture.name}_${role}`;
const connect = (role: Role) =>
  drizzle(Object.assign(new URL(fixture.url), { username: roleName(role), password: "test" }).href);
const as = {
  enqueue: connect("enqueue"),
  app: connect("app"),
  worker: connect("worker"),
  viewer: connect("viewer"),
  operator: connect("operator"),
};

beforeAll(async () => {
  await fixture.pool.query(enqueueFunctionSql(queue.tables, 1_000));
  for (const role of ROLE_NAMES)
    await fixture.pool.query(`create role ${roleName(role)} login password 'test';
      ${roleGrantsSql(queue.tables, role, roleName(role))}`);
  await fixture.pool.query(`create role ${roleName("narrow")};
    ${narrowGrantsSql(roleName("narrow"), "enqueue")}`);
});
afterEach(() => fixture.clear());
afterAll(async () => {
  await Promise.all(Object.values(as).map((db) => db.$client.end()));
  await fixture.close();
  await dropRoles(...[...ROLE_NAMES, "narrow"].map(roleName));
});

const workerOptions = (db: NodePgDatabase) =>
  ({
    queue,
    db,
    handlers,
    schedules,
    userSchedules: true,
    instrumentation: fixture.spy.listener,
  }) as const;
const drain = (db: NodePgDatabase, done: "keep" | "journal" | 0 = "keep") =>
  createDrain({ ...workerOptions(db), maxDuration: { minutes: 1 }, retention: { done } }).now();

/** Enqueues a job of each kind for the tenant "acme", sends a message and stores a schedule. */
const populate = (db: NodePgDatabase) =>
  db.transaction(async (tx) => {
    const options = { context: "acme" };
    const work = await queue.enqueue(tx, "work", "text", { ...options, idempotencyKey: "text" });
    const failing = await queue.enqueue(tx, "failing", "text", options);
    const parent = await queue.enqueue(tx, "parent", "text", options);
    const debounced = await queue.enqueue(tx, "debounced", "first", options);
    await queue.enqueue(tx, "debounced", "second", options);
    await queue.enqueueMany(tx, [
      { name: "unique", payload: "text", options },
      { name: "throttled", payload: "text", options },
    ]);
    await queue.send(tx, "note", "other", "text", { ...options, idempotencyKey: "once" });
    await queue.schedule(tx, "work", "scheduled", { ...options, key: "ada", cron: YEARLY });
    return { work, failing, parent, debounced };
  });

/** Lists a role's privileges on tables, sequences and columns. */
const privilegesOf = (role: string) =>
  fixture.rows<{ relname: string; attname: string | null; privilege_type: string }>(
    `select relname, attname, privilege_type from (
       select relname, null as attname, relacl as acl from pg_class
       union all select relname, attname, attacl from pg_attribute join pg_class on oid = attrelid
     ) as object, aclexplode(acl) where grantee = $1::regrole order by 1, 2, 3`,
    [roleName(role)],
  );

test("every operation belongs to a role, and the manual lists every role", () => {
  expect(new Set(Object.values(ROLES).flat())).toEqual(new Set(Object.keys(GRANTS)));
  const rows = tableRows(readPage("docs/reference/roles.md"), ["role", "can", "reads payloads"]);
  expect(rows.flatMap((row) => extractInlineCode(row["role"] ?? ""))).toEqual(ROLE_NAMES);
});

test("the enqueue role has the minimal grants, and enqueues from TypeScript and SQL", async () => {
  expect(await privilegesOf("enqueue")).toEqual(await privilegesOf("narrow"));
  const plain = createQueue({ jobs: { work: defineJob({ payload, orderingKey: () => "b" }) } });
  const options = { idempotencyKey: "a", delay: { hours: 1 } };
  const { id } = await plain.enqueueNow(as.enqueue, "work", "text", options);
  const item = { name: "work", payload: "text" } as const;
  expect(
    await as.enqueue.transaction((tx) => plain.enqueueMany(tx, [{ ...item, options }, item])),
  ).toMatchObject([{ id, created: false }, { created: true }]);
  await as.enqueue.execute(`select queue_enqueue('work', '"sql"')`);
  expect(await fixture.rows("select from queue_jobs")).toHaveLength(3);
});

test.for(["app", "worker", "operator"] as const)(
  "the %s role enqueues, waits for and changes jobs",
  async (role) => {
    const db = as[role];
    const { work, failing, parent, debounced } = await populate(db);
    await drain(owner);
    const reader = { context: "acme" };
    expect(await queue.waitForJob(db, work, reader)).toMatchObject({
      status: "done",
      result: "text",
    });
    const updates = [];
    for await (const update of queue.watch(db, work, { ...reader, showOutput: true }))
      updates.push(update);
    expect(updates.flatMap(({ output }) => output.chunks)).toEqual(["text"]);
    const again = await queue.enqueueNow(db, "unique", "text", { context: "acme" });
    expect(again.created).toBe(true);

    expect(await admin.reschedule(db, debounced.id, { delay: { hours: 3 } })).toBe("rescheduled");
    expect(await admin.updateJob(db, debounced.id, { priority: 0 })).toBe("updated");
    expect(await admin.runNow(db, debounced.id)).toBe("due");
    expect(await admin.skip(db, failing.id)).toBe("skipped");
    expect(await admin.requeue(db, failing.id, { payload: "text" })).toBe("requeued");
    expect(await admin.cancel(db, parent.id)).toBe("cancelled");
    expect(await admin.requeue(db, parent.id, { fromStart: true })).toBe("requeued");

    const schedule = { key: "ada", context: "acme" };
    await db.transaction(async (tx) => {
      expect(await queue.pauseSchedule(tx, "work", schedule)).toBe("paused");
      expect(await queue.unschedule(tx, "work", schedule)).toBe(true);
    });
  },
);

test("the app role calls every SQL function", async () => {
  await drain(owner);
  for (const _ of ["inserts", "finds the first job"])
    await as.app.execute(`select
      queue_tag(queue_enqueue('work', '"sql"', idempotency_key => 'sql'), '{"text": "sql"}'),
      queue_enqueue_unique('unique', '"sql"', idempotency_key => 'sql', keep_key => '0'),
      queue_debounce('debounced', '"sql"', 'key', '1 hour', '2 hours', queue => 'limited', limit_key => 'a')`);
  expect(await fixture.rows("select from queue_jobs")).toHaveLength(3);
});

test.for(["keep", "journal", 0] as const)(
  "the worker role runs jobs and schedules in a drain when retention.done is %s",
  async (done) => {
    await populate(as.app);
    await drain(as.worker, done);
    await as.app.transaction((tx) => queue.send(tx, "note", "child", "text", { context: "acme" }));
    for (const table of ["queue_schedules", "queue_user_schedules"])
      await fixture.rows(
        `update ${table} set last_due_at = '2001-01-01Z', next_due_at = '2002-01-01Z'`,
      );
    await drain(as.worker, done);
    const finished = fixture.spy.all("job.done").map(({ jobName }) => jobName);
    expect(finished.sort().join()).toBe(
      "parent,subscriber,subscriber,unique,waiter,work,work,work",
    );
    expect(fixture.spy.all("statement.errored")).toEqual([]);
  },
);

test("the worker role starts a worker, which registers and runs a job", async () => {
  await using worker = createWorker(workerOptions(as.worker));
  await worker.start();
  await waitUntilRegistered(fixture);
  await queue.enqueueNow(as.app, "work", "text");
  await fixture.spy.next("job.done");
  await worker.stop();
  expect(fixture.spy.all("statement.errored")).toEqual([]);
});

test("the viewer role sees what the owner sees, in the admin API, the dashboard and doctor", async () => {
  const { work, parent } = await populate(owner);
  await drain(owner);
  await queue.enqueueNow(owner, "unique", "pruned", { context: "acme" });
  await drain(owner, "journal");
  const read = async (db: NodePgDatabase) => [
    await admin.getJob(db, parent.id),
    await admin.listSteps(db, parent.id),
    await admin.readOutput(db, work.id),
    await admin.findJobs(db, { tags: { tenant: "acme" } }),
    await admin.listJournal(db),
    await admin.listFailures(db),
    await admin.listThrottles(db),
    await admin.listBlockedKeys(db),
    await admin.listSchedules(db),
    await admin.listUserSchedules(db),
    await checkJobs({ queue, db, handlers }),
  ];
  expect(await read(as.viewer)).toEqual(await read(owner));

  const browser = browse({ ...fixture, db: as.viewer }, { queue, showPayloads: true });
  for (const path of ["", "/jobs", `/jobs/${work.id}`, `/jobs/${parent.id}`, "/schedules"])
    expect({ path, ...(await browser.get(path)) }).toMatchObject({ path, status: 200 });

  const options = { tables: queue.tables, isPooled: false };
  const { findings } = await runDoctorChecks(as.viewer, options);
  const aboutGrants = findings.filter(({ check }) => check === "privileges");
  expect(aboutGrants.filter(({ level }) => level !== "hint")).toEqual([]);
});

test("the viewer role has no privilege but SELECT", async () => {
  const privileges = await privilegesOf("viewer");
  expect(new Set(privileges.map((each) => each.privilege_type))).toEqual(new Set(["SELECT"]));
});

test("the operator role pauses, changes limits, runs a schedule, deletes and erases", async () => {
  const db = as.operator;
  const { work } = await populate(owner);
  await drain(owner);
  expect(await admin.pauseQueue(db, "default")).toBe("paused");
  expect(await admin.resumeQueue(db, "default")).toBe(true);
  expect(await admin.pauseJobs(db, "fair")).toMatchObject({ result: "paused" });
  expect(await admin.resumeJobs(db, "fair")).toBe(true);
  expect(await admin.pauseSchedule(db, "yearly")).toBe("paused");
  await admin.setLimit(db, { queue: "fair", limitKey: "acme" }, { running: 2 });
  expect(await admin.listOverrides(db)).toHaveLength(1);
  await admin.setThrottle(db, { queue: "fair", limitKey: "acme" }, { duration: { hours: 1 } });
  expect(await admin.clearThrottle(db, { queue: "fair", limitKey: "acme" })).toBe(true);
  expect(await admin.clearThrottle(db, { queue: "limited", limitKey: "throttled" })).toBe(true);

  const browser = browse({ ...fixture, db }, { queue, schedules, allow: ["run-schedule"] });
  await browser.post("/schedules", { action: "run-schedule", name: "yearly" });
  expect(await fixture.rows(`select from queue_jobs where payload = '"yearly"'`)).toHaveLength(1);
  expect(await admin.removeSchedule(db, "yearly")).toBe("removed");

  expect(await admin.deleteJob(db, work.id)).toBe("deleted");
  expect(await admin.eraseTenant(db, "acme")).toMatchObject({ isComplete: true });
});

const RESTRICTED: Readonly<Record<string, (db: NodePgDatabase) => Promise<unknown>>> = {
  "read payloads": (db) => db.execute("select payload from queue_jobs"),
  "read results": (db) => db.execute("select result from queue_processed_keys"),
  enqueue: (db) => queue.enqueueNow(db, "throttled", "text"),
  cancel: (db) => admin.cancel(db, 0x7fff_ffff),
  "run jobs": (db) => drain(db),
  "pause a queue": (db) => admin.pauseQueue(db, "other"),
  "erase a tenant": async (db) => {
    // Erasing needs a privilege only on the tables in which the tenant has rows.
    await queue.enqueueNow(owner, "fair", "text", { context: "globex" });
    await admin.setLimit(owner, { queue: "fair", limitKey: "globex" }, { running: 2 });
    return admin.eraseTenant(db, "globex");
  },
};

test.for([
  ["enqueue", ["enqueue"]],
  ["app", ["read payloads", "read results", "enqueue", "cancel"]],
  ["worker", ["read payloads", "read results", "enqueue", "cancel", "run jobs"]],
  ["viewer", ["read payloads", "read results"]],
  ["operator", Object.keys(RESTRICTED).filter((action) => action !== "run jobs")],
] as const)("the %s role is denied everything except %j", async ([role, allowed]) => {
  for (const [action, perform] of Object.entries(RESTRICTED)) {
    const outcome = await perform(as[role]).then(
      () => "allowed",
      (error: Error) => Reflect.get(Object(error.cause), "code") ?? error,
    );
    expect(outcome, action).toBe(allowed.some((each) => each === action) ? "allowed" : "42501");
  }
});

test("an erasure that may not delete the tenant's override keeps the jobs that identify it", async () => {
  const { id } = await queue.enqueueNow(owner, "fair", "text", { context: "globex" });
  await admin.setLimit(owner, { queue: "fair", limitKey: "globex" }, { running: 2 });
  await expect(admin.eraseTenant(as.worker, "globex")).rejects.toMatchObject({
    cause: { code: "42501" },
  });
  expect(await fixture.job(id)).toBeDefined();
});

test("the extra grants in the manual are valid, and the app role has them all", async () => {
  const manual = stripCodeBlocks(readPage("docs/reference/roles.md"));
  const grants = extractInlineCode(manual).filter((code) => / on queue_/.test(code));
  expect(grants.length).toBeGreaterThan(8);
  const client = await fixture.pool.connect();
  try {
    const [app, narrow] = [roleName("app"), roleName("narrow")];
    await client.query(`begin; ${grants.map((grant) => `grant ${grant} to ${narrow};`).join("")}`);
    const { rows } = await client.query(
      `select attrelid::regclass::text, attname, privilege
       from pg_attribute, unnest('{select, insert, update}'::text[]) as privilege
       where attrelid in (select oid from pg_class where relkind = 'r' and relname like 'queue%') and attnum > 0
         and has_column_privilege($1, attrelid, attnum, privilege) and not has_column_privilege($2, attrelid, attnum, privilege)`,
      [narrow, app],
    );
    expect(rows).toEqual([]);
  } finally {
    await client.query("rollback");
    client.release();
  }
});
