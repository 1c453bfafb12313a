import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { type GrantedFeature, narrowGrantsSql } from "../../compatibility/narrow-grants.js";
import { createGate, openFixture, waitUntilRegistered } from "../../support/fixture.js";
import { runStatements, uniqueRole } from "../../support/roles.js";
import { waitUntil } from "../../support/wait-until.js";
import { dump, tablesContaining } from "./dump.js";
import { admin, drain, handlers, populate, queue } from "./tenant-app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const setup = { queue, db, handlers, instrumentation: fixture.spy.listener };

/** Wraps a database, to call `before` with the number of each statement. */
function intercept(
  target: Pick<typeof db, "execute">,
  before: (nth: number) => unknown,
): typeof db {
  let count = 0;
  const execute = async (query: never): Promise<unknown> => {
    await before(++count);
    return target.execute(query);
  };
  return { execute } as never;
}

/** The row of the limited queue, which all tenants share. */
const isQueueRow = (line: string): boolean => line.startsWith('queue_limits {"queue":"limited"');

test("a dump has none of the tenant's data, and the other rows are unchanged", async () => {
  await populate(fixture, ["acme", "globex", "initech"]);
  expect(await tablesContaining(fixture, "acme")).toEqual(
    "controls jobs journal limits messages output processed_keys steps user_schedules".split(" "),
  );
  const before = await dump(fixture);
  const preview = await db.transaction((tx) => admin.eraseTenant(tx, "acme", { dryRun: true }), {
    accessMode: "read only",
  });
  expect(preview).toMatchObject({ isComplete: false, running: [] });
  expect(await admin.eraseTenant(db, "acme")).toEqual({ ...preview, isComplete: true });

  expect(await tablesContaining(fixture, "acme")).toEqual([]);
  const after = await dump(fixture);
  expect(after.filter((line) => !before.includes(line))).toEqual([
    before.find(isQueueRow)?.replace('"0": "acme", ', ""),
  ]);
  const erased = before.filter((line) => !after.includes(line));
  expect(erased).toHaveLength(Object.values(preview.rows).reduce((sum, count) => sum + count));
  // A parent's step names no tenant.
  expect(erased.filter((line) => !line.includes("acme"))).toEqual(
    Array(3).fill(expect.stringContaining('"kind":"jobs"')),
  );
});

test("repeating the call after a crash at any statement gives the same result", async () => {
  await populate(fixture, ["acme", "globex"]);
  /** Rolls back afterwards, so that every crash starts from the same data. */
  async function eraseWithCrash(crashAt: number): Promise<{ lines: string[]; sent: number }> {
    const result = { lines: [] as string[], sent: 0 };
    const transaction = db.transaction(async (tx) => {
      const crashing = intercept(tx, (nth) => {
        result.sent = nth;
        if (nth === crashAt) throw new Error("Crashed.");
      });
      await admin.eraseTenant(crashing, "acme").catch(() => admin.eraseTenant(tx, "acme"));
      const rows = async (text: string) => (await tx.execute(text)).rows as never[];
      result.lines = await dump({ ...fixture, rows });
      tx.rollback();
    });
    await expect(transaction).rejects.toThrow("Rollback");
    return result;
  }
  const { lines, sent } = await eraseWithCrash(Infinity);
  expect(lines.join()).not.toContain("acme");
  for (let nth = 1; nth <= sent; nth += 1)
    expect(await eraseWithCrash(nth)).toEqual({ lines, sent: nth });
});

test("reports a running job, and erases it once its lease has expired", async () => {
  const [started, gate, ended] = [createGate(), createGate(), createGate()];
  const { id } = await queue.enqueueNow(db, "waiter", "acme", { context: "acme" });
  const worker = createWorker({
    ...setup,
    handlers: {
      ...handlers,
      async waiter({ step, commit }) {
        await step("read", () => "acme");
        started.open();
        await gate.opened;
        await commit((tx) => queue.enqueue(tx, "work", "acme")).finally(ended.open);
      },
    },
  });
  await worker.start();
  await started.opened;
  for (const dryRun of [true, false])
    expect(await admin.eraseTenant(db, "acme", { dryRun })).toMatchObject({
      running: [id],
      isComplete: false,
    });
  expect(await tablesContaining(fixture, "acme")).toEqual(["jobs", "steps"]);
  await db.transaction(async (tx) => {
    await tx.execute("update queue_jobs set lease_until = now()");
    expect(await admin.eraseTenant(tx, "acme")).toMatchObject({ running: [], isComplete: true });
  });
  gate.open();
  await ended.opened;
  await worker.stop();
  expect(await tablesContaining(fixture, "acme")).toEqual([]);
});

test("skips a job that a claim has locked", async () => {
  await queue.enqueueNow(db, "work", "", { context: "acme" });
  await db.transaction(async (tx) => {
    await tx.execute("select from queue_jobs for no key update");
    expect(await admin.eraseTenant(db, "acme")).toMatchObject({
      rows: { jobs: 0 },
      isComplete: false,
    });
  });
});

test("waits for a locked schedule, and erases the job of its last occurrence", async () => {
  const context = "acme";
  await db.transaction((tx) =>
    queue.schedule(tx, "work", "", { context, key: "a", cron: "* * * * *" }),
  );
  const [erasing] = await db.transaction(async (tx) => {
    await tx.execute("select from queue_user_schedules for no key update");
    const pending = admin.eraseTenant(db, context);
    const waiting =
      "select from pg_stat_activity where wait_event_type = 'Lock' and datname = current_database()";
    await waitUntil("the erasure waits", async () => (await fixture.rows(waiting)).length);
    await queue.enqueue(tx, "work", "", { context });
    return [pending];
  });
  expect(await erasing).toMatchObject({ rows: { jobs: 1, userSchedules: 1 }, isComplete: true });
});

test("ends as incomplete if jobs keep arriving", async () => {
  const busy = intercept(db, () => queue.enqueueNow(db, "work", "", { context: "acme" }));
  expect(await admin.eraseTenant(busy, "acme")).toMatchObject({ isComplete: false });
});

test("erases a tenant while a worker runs its jobs, and loses no other job", async () => {
  const items = Array.from({ length: 240 }, (_, nth) => {
    const context = nth % 12 === 0 ? "globex" : "acme";
    return {
      name: "work",
      payload: context,
      options: { context, idempotencyKey: `${nth}` },
    } as const;
  });
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  const worker = createWorker({ ...setup, retention: { done: "journal" } });
  await worker.start();
  await waitUntil(
    "a job is done",
    async () => (await fixture.rows("select from queue_journal")).length,
  );
  while (!(await admin.eraseTenant(db, "acme")).isComplete);
  await waitUntil(
    "all jobs are done",
    async () => (await fixture.rows("select from queue_jobs")).length === 0,
  );
  await worker.stop();
  expect(await tablesContaining(fixture, "acme")).toEqual([]);
  expect(await fixture.rows("select from queue_journal where outcome = 'done'")).toHaveLength(20);
});

test("wakes other tenants' jobs that wait behind or for an erased job", async () => {
  await queue.enqueueNow(db, "tagged", "acme", { delay: { hours: 1 } });
  const behind = await queue.enqueueNow(db, "tagged", "globex");
  const parent = await queue.enqueueNow(db, "parent", "acme", { context: "globex" });
  const worker = createWorker({ ...setup, pollInterval: { minutes: 1 } });
  await worker.start();
  await waitUntilRegistered(fixture);
  const suspended = "select from queue_jobs where available_at = 'infinity'";
  await waitUntil(
    "parent and child wait",
    async () => (await fixture.rows(suspended)).length === 2,
  );
  expect(await admin.eraseTenant(db, "acme")).toMatchObject({ rows: { jobs: 2 } });
  expect(await queue.waitForJob(db, behind, { context: "globex" })).toMatchObject({
    status: "done",
  });
  expect(await queue.waitForJob(db, parent, { context: "globex" })).toMatchObject({
    status: "failed",
    error: expect.stringContaining("deleted"),
  });
  await worker.stop();
});

test("finds jobs by only a tag or only a context, and keeps shared jobs", async () => {
  for (const done of ["journal", "keep"] as const) {
    await queue.enqueueNow(db, "tagged", "7", { idempotencyKey: done });
    await drain(fixture, done);
  }
  await queue.enqueueNow(db, "shared", "", { context: "7" });
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, context) values ('default', 'work', '""', '"7"'), ('default', 'work', '""', '"70"')`,
  );
  expect((await admin.eraseTenant(db, 7)).rows).toMatchObject({
    jobs: 2,
    journal: 1,
    processedKeys: 2,
  });
  expect(await fixture.rows("select name, context from queue_jobs order by id")).toEqual([
    { name: "shared", context: "7" },
    { name: "work", context: "70" },
  ]);
});

test("reports an untagged job whose invalid context mentions the tenant", async () => {
  const [job] = await fixture.rows(
    `insert into queue_jobs (queue, name, payload, context)
    select 'default', 'work', '""', unnest($1::jsonb[]) returning id::int`,
    [[{ org: { id: 7 } }, { org: { id: 70 } }, { 7: null }]],
  );
  expect(await admin.eraseTenant(db, 7)).toMatchObject({
    rows: { jobs: 0 },
    ambiguous: [job?.["id"]],
    isComplete: false,
  });
});

test("keeps another tenant's job that has reused an id", async () => {
  const { id } = await queue.enqueueNow(db, "work", "acme", {
    context: "acme",
    idempotencyKey: "a",
  });
  await drain(fixture, "journal");
  await fixture.rows(
    `truncate queue_steps, queue_output; alter table queue_jobs alter id restart ${id}`,
  );
  await queue.enqueueNow(db, "work", "globex", { context: "globex", idempotencyKey: "a" });
  await drain(fixture);
  const others = (await dump(fixture)).filter((line) => !line.includes("acme"));
  expect(await admin.eraseTenant(db, "acme")).toMatchObject({ isComplete: true });
  expect(await dump(fixture)).toEqual(others);
});

test("removes the unconfirmed starts that a crashed worker left behind", async () => {
  await fixture.rows(
    `insert into queue_limits (queue, pending_key_starts) values ('limited', '[{"key": "a"}, {"key": "ab"}]')`,
  );
  await admin.eraseTenant(db, "a");
  expect(
    await fixture.rows("select pending_key_starts as starts from queue_limits where queue <> ''"),
  ).toEqual([{ starts: [{ key: "ab" }] }]);
});

test("works in batches across pages, and empties an ordering key from the back", async () => {
  const items = Array.from({ length: 4_500 }, (_, nth) => ({
    name: "ordered" as const,
    payload: `${nth / 2}`,
    options: { context: nth % 2 === 0 ? "acme" : "globex" },
  }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  expect((await admin.eraseTenant(db, "acme", { dryRun: true })).rows.jobs).toBe(2_250);
  let remaining = 2_250;
  const observed = intercept(db, async () => {
    const left = await fixture.rows(
      `select payload from queue_jobs where context = '"acme"' order by id`,
    );
    expect(left).toEqual(left.map((_, nth) => ({ payload: `${nth}` })));
    expect(remaining - left.length).toBeLessThanOrEqual(2_000);
    remaining = left.length;
  });
  expect(await admin.eraseTenant(observed, "acme")).toMatchObject({
    rows: { jobs: 2_250 },
    isComplete: true,
  });
});

test.each([
  [undefined],
  [null],
  [""],
  [{}],
  [NaN],
  ["a\0"],
  ["a\ud800"],
  ["a", true],
  ["a", { dryrun: true }],
  ["a", { dryRun: "yes" }],
] as [unknown, unknown?][])("rejects the arguments %j, %j", async (...args) => {
  await expect(admin.eraseTenant(db, ...(args as [string]))).rejects.toMatchObject({
    code: "INVALID_OPTION",
  });
});

test("narrow grants suffice, and hidden rows are an error", async () => {
  await populate(fixture, ["acme"]);
  const [id = 0] = await admin.listJobIds(db, { status: "done" });
  const transaction = db.transaction(async (tx) => {
    const assumeRole = (feature: GrantedFeature): Promise<void> => {
      const role = uniqueRole("operator");
      return runStatements(
        tx,
        "reset role",
        `create role ${role}`,
        narrowGrantsSql(role, feature),
        `set local role ${role}`,
      );
    };
    await assumeRole("deleteJobs");
    expect(await admin.deleteJob(tx, id)).toBe("deleted");
    await assumeRole("eraseTenants");
    expect(await admin.eraseTenant(tx, "acme")).toMatchObject({ isComplete: true });
    await runStatements(tx, "reset role", "alter table queue_messages enable row level security");
    await assumeRole("eraseTenants");
    await admin.eraseTenant(tx, "acme");
  });
  await expect(transaction).rejects.toMatchObject({ code: "TABLES_HIDDEN" });
});
