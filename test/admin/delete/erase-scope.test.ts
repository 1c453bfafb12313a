import { createQueue, defineJob, FailJob, failedJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { eraseTenant } from "../../../src/admin/delete/erase-tenant.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { dump, tablesContaining } from "./dump.js";

const payload = z.string();
const tags = (tenant: string) => ({ tenant });
const perKey = { perKey: { running: 1 } };
const jobs = {
  steps: defineJob({ payload }),
  logs: defineJob({ payload }),
  tagged: defineJob({ payload, tags }),
  erase: defineJob({ payload }),
  taggedErase: defineJob({ payload, tags }),
  closeAccount: defineJob({ payload, sharedKeys: true }),
  slow: defineJob({ payload }),
  byTenant: defineJob({ payload, queue: "tenants", limitKey: (_, { tenant }) => tenant }),
  byUser: defineJob({ payload, queue: "users", limitKey: (user) => user }),
  byPayload: defineJob({ payload, queue: "orgs", limitKey: (org) => org }),
};
const limits = { tenants: perKey, users: perKey, orgs: perKey };
const context = { schema: z.string().optional(), tenant: (tenant: string) => tenant };
const queue = createQueue({ jobs, limits, context });
const tagsOnlyQueue = createQueue({ jobs, limits }) as unknown as typeof queue;
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The command line has neither definitions nor a context schema. */
const ERASERS = {
  admin: (tenant: string) => admin.eraseTenant(db, tenant),
  cli: (tenant: string) => eraseTenant({ tables: queue.tables, jobs: {} }, db, tenant),
};

async function erase({ payload: tenant }: { payload: string }): Promise<void> {
  await admin.eraseTenant(db, tenant, { dryRun: true });
  await admin.eraseTenant(db, tenant).catch(({ code, message }) => {
    throw new FailJob(`${code} ${message}`);
  });
}

const handlers = defineHandlers(queue, {
  steps: ({ payload: text, step }) => step("read", () => `<${text}>`).then(() => {}),
  logs: ({ payload: text, log }) => log.info(`<${text}>`),
  async tagged({ payload: text, step, log }) {
    await step("read", () => `<${text}>`);
    log.info(`<${text}>`);
  },
  erase,
  taggedErase: erase,
  // The recipe in docs/reference/tenants.md.
  async closeAccount({ payload: tenant }) {
    const { isComplete, running, ambiguous } = await admin.eraseTenant(db, tenant);
    if (isComplete) return;
    if (ambiguous.length > 0) throw new FailJob(`Tag or delete the jobs ${ambiguous.join(", ")}.`);
    await admin.cancelMany(db, running);
    throw new SnoozeJob({ delay: { milliseconds: 50 } });
  },
  slow() {},
  byTenant() {},
  byUser() {},
  byPayload() {},
});
const setup = { db, handlers, instrumentation: fixture.spy.listener };
const drain = (app: typeof queue, done: 0 | "keep" | "journal") =>
  createDrain({ ...setup, queue: app, retention: { done }, maxDuration: { minutes: 1 } }).now();

test.each([
  ["steps", "admin", queue],
  ["logs", "cli", queue],
  ["tagged", "admin", queue],
  ["tagged", "cli", tagsOnlyQueue],
] as const)("with done: 0, complete means gone (job: %s, by %s)", async (name, eraser, app) => {
  for (const tenant of ["acme", "acme2"])
    await app.enqueueNow(db, name, tenant, name === "tagged" ? {} : { context: tenant });
  // A drain may prune orphaned steps as it ends, so that job's row is deleted afterwards.
  await drain(app, name === "steps" ? "keep" : 0);
  await fixture.rows("delete from queue_jobs");
  expect(await tablesContaining(fixture, "<acme>")).not.toEqual([]);
  const otherLogs = (await dump(fixture)).filter((line) => /^queue_output.*<acme2>/.test(line));
  expect(await ERASERS[eraser]("acme")).toMatchObject({ isComplete: true });
  expect(await tablesContaining(fixture, "<acme>")).toEqual([]);
  expect(await dump(fixture)).toEqual(expect.arrayContaining(otherLogs));
});

test("erases logs of a pruned job that name no tenant, as an earlier release stored them", async () => {
  await queue.enqueueNow(db, "logs", "acme", { context: "acme" });
  await drain(queue, 0);
  await fixture.rows("update queue_output set notes = null");
  expect(await admin.eraseTenant(db, "acme", { dryRun: true })).toMatchObject({
    isComplete: false,
  });
  expect(await admin.eraseTenant(db, "acme")).toMatchObject({ isComplete: true });
  expect(await tablesContaining(fixture, "acme")).toEqual([]);
});

test.each(["admin", "cli"] as const)(
  "erasing acme keeps acme2 and other tenants' untagged jobs (%s)",
  async (eraser) => {
    for (const tenant of ["acme2", "globex", undefined])
      for (const name of ["steps", "logs"] as const)
        await queue.enqueueNow(db, name, "", { context: tenant, idempotencyKey: "acme" });
    await queue.enqueueNow(db, "steps", "acme", { context: "globex" });
    await fixture.rows(`update queue_jobs set tags = null where context = '"globex"'`);
    await queue.enqueueNow(db, "steps", "", { context: "acme" });
    await drain(queue, "keep");
    const before = await dump(fixture);
    const { rows, isComplete } = await ERASERS[eraser]("acme");
    expect([rows.jobs, rows.steps, rows.output, isComplete]).toEqual([1, 1, 0, true]);
    const after = await dump(fixture);
    expect(before.filter((line) => !after.includes(line))).toHaveLength(2);
  },
);

test.each([
  ["admin", true, ["users"]],
  ["cli", true, ["users"]],
  ["admin", false, ["orgs", "users"]],
  ["cli", false, ["orgs", "tenants", "users"]],
] as const)(
  "erases only the limit keys known to be the tenant's (%s, with jobs: %s)",
  async (eraser, hasJobs, kept) => {
    for (const name of ["tenants", "users", "orgs"] as const)
      await admin.setLimit(db, { queue: name, limitKey: "7" }, { running: 2 });
    await fixture.rows(
      `insert into queue_limits (queue, of_queue, limit_key, held_until)
      select 'hold ' || of_queue, of_queue, limit_key, now() + interval '1h' from queue_controls`,
    );
    if (hasJobs) {
      for (const name of ["byTenant", "byUser", "byPayload"] as const)
        await queue.enqueueNow(db, name, "7", { context: "7" });
      await queue.enqueueNow(db, "byUser", "7", { context: "8" });
    }
    expect(await ERASERS[eraser]("7")).toMatchObject({ isComplete: true });
    for (const table of ["queue_controls", "queue_limits"])
      expect(
        await fixture.rows(`select of_queue from ${table} where limit_key = '7' order by 1`),
      ).toEqual(kept.map((name) => ({ of_queue: name })));
  },
);

test.each([
  ["erase", queue, { context: "acme" }],
  ["taggedErase", tagsOnlyQueue, {}],
] as const)("a job cannot erase its own tenant (%s)", async (name, app, options) => {
  const other = await app.enqueueNow(db, "tagged", "acme", { delay: { hours: 1 } });
  const { id } = await app.enqueueNow(db, name, "acme", options);
  await drain(app, "keep");
  expect((await admin.getJob(db, id))?.lastError).toMatch(/INVALID_OPTION .* sharedKeys/);
  expect(await fixture.job(other.id)).toMatchObject({ status: "queued" });
});

test("a tenant's job can erase another tenant", async () => {
  await queue.enqueueNow(db, "logs", "", { context: "acme", delay: { hours: 1 } });
  await queue.enqueueNow(db, "erase", "acme", { context: "acme2" });
  await drain(queue, "keep");
  expect(await fixture.rows("select name, status from queue_jobs")).toEqual([
    { name: "erase", status: "done" },
  ]);
});

test("a shared job closes the account that enqueued it, and cancels its running jobs", async () => {
  const started = createGate();
  await queue.enqueueNow(db, "slow", "", { context: "acme" });
  await using worker = createWorker({
    queue,
    db,
    handlers: {
      ...handlers,
      async slow({ signal }) {
        started.open();
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
        signal.throwIfAborted();
      },
    },
  });
  await worker.start();
  await started.opened;
  const job = await queue.enqueueNow(db, "closeAccount", "acme", { context: "acme" });
  expect(await queue.waitForJob(db, job)).toMatchObject({ status: "done" });
  expect(await admin.deleteJob(db, job.id)).toBe("deleted");
  expect(await tablesContaining(fixture, "acme")).toEqual([]);
});

test("keeps an override that another tenant's job uses in a queue keyed by tenant", async () => {
  await queue.enqueueNow(db, "byUser", "7", { queue: "tenants", context: "8" });
  await admin.setLimit(db, { queue: "tenants", limitKey: "7" }, { running: 2 });
  expect((await admin.eraseTenant(db, "7")).rows.controls).toBe(0);
});

test.each([true, false])("keeps an override that may be a user's (with a job: %s)", async (has) => {
  const either = defineJob({
    payload: z.object({ user: z.string() }),
    queue: "users",
    limitKey: (job, { tenant }) => tenant ?? job.user,
  });
  const app = createQueue({ jobs: { either }, limits: { users: perKey }, context });
  if (has) await app.enqueueNow(db, "either", { user: "7" });
  await admin.setLimit(db, { queue: "users", limitKey: "7" }, { running: 2 });
  expect((await createAdmin({ queue: app }).eraseTenant(db, "7")).rows.controls).toBe(0);
});

test.each(["keep", "journal"] as const)(
  "a tag outranks a key's prefix (done: %s)",
  async (done) => {
    await tagsOnlyQueue.enqueueNow(db, "tagged", "acme", { idempotencyKey: 'tenant:"other":1' });
    await drain(tagsOnlyQueue, done);
    const before = await dump(fixture);
    await eraseTenant(tagsOnlyQueue, db, "other");
    expect(await dump(fixture)).toEqual(before);
    await eraseTenant(tagsOnlyQueue, db, "acme");
    expect(await tablesContaining(fixture, "acme")).toEqual([]);
  },
);

const family = createQueue({
  jobs: {
    own: defineJob({ payload }),
    shared: defineJob({ payload, sharedKeys: true, whenFailed: "cleanUp" }),
    child: defineJob({ payload, idempotencyKey: () => "k", keepKey: "always" }),
    leaf: defineJob({ payload }),
    cleanUp: defineJob({ payload: failedJob(payload) }),
  },
  context,
});
const familyAdmin = createAdmin({ queue: family });
const familyHandlers = defineHandlers(family, {
  own: ({ step }) => step.job("shared", "").then(() => {}),
  async shared({ payload: mode, step }) {
    if (mode === "fail") throw new FailJob("It failed.");
    await step.job("child", "", mode === "" ? {} : { context: mode });
  },
  child: ({ step }) => step.job("leaf", "", { delay: { hours: 1 } }).then(() => {}),
  leaf() {},
  cleanUp() {
    throw new SnoozeJob({ delay: { hours: 1 } });
  },
});
const drainFamily = () =>
  createDrain({ queue: family, db, handlers: familyHandlers, maxDuration: { minutes: 1 } }).now();
const listFamily = () => fixture.rows("select name, status from queue_jobs order by id");

test("a tenant cannot change or erase the jobs that a shared job waits for", async () => {
  const own = await family.enqueueNow(db, "own", "", { context: "acme" });
  await drainFamily();
  const children = await familyAdmin.listOpenChildren(db, [own.id]);
  expect(children).toHaveLength(3);
  const tenant = "acme";
  expect(await familyAdmin.listOpenChildren(db, [{ id: own.id, tenant }])).toEqual([]);
  for (const id of children) expect(await familyAdmin.cancel(db, { id, tenant })).toBe("missing");
  const key = { name: "child", idempotencyKey: "k", tenant } as const;
  expect(await familyAdmin.cancel(db, key)).toBe("missing");
  expect(await familyAdmin.cancelMany(db, { tags: { tenant } })).toMatchObject([{ id: own.id }]);
  const waiting = { running: [], isComplete: false };
  expect(await familyAdmin.eraseTenant(db, tenant)).toMatchObject({
    ...waiting,
    rows: { jobs: 1 },
  });
  expect(await ERASERS.cli(tenant)).toMatchObject({ ...waiting, rows: { jobs: 0 } });
  await familyAdmin.runNow(db, Math.max(...children));
  await drainFamily();
  expect(await familyAdmin.eraseTenant(db, tenant)).toMatchObject({ isComplete: true });
  expect(await listFamily()).toEqual([{ name: "shared", status: "done" }]);
});

test.each([
  ["a child that was given its own context", "globex", "globex", 2],
  ["an unfinished follow-up", "fail", "acme", 0],
])("erases only the tenant's part of a shared job: %s", async (_, mode, tenant, erased) => {
  await family.enqueueNow(db, "shared", mode, { context: "acme" });
  await drainFamily();
  const { rows, isComplete } = await familyAdmin.eraseTenant(db, tenant);
  expect([rows.jobs, isComplete]).toEqual([erased, erased > 0]);
});
