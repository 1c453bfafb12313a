import { AsyncLocalStorage } from "node:async_hooks";
import { TransactionRollbackError } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../support/drivers.js";
import { forEveryJob, openFixture } from "../support/fixture.js";

const schema = z.object({ tenant: z.string(), requestId: z.string() });
const requests = new AsyncLocalStorage<z.input<typeof schema>>();
const as = <T>(tenant: string, call: () => T): T => requests.run({ tenant, requestId: "r" }, call);

const payload = z.string();
const queue = createQueue({
  jobs: {
    work: defineJob({ payload, keepKey: "always", tags: () => ({ kind: "work" }) }),
    ordered: defineJob({ payload, orderingKey: () => "k", holdKeyWhenFailed: true }),
    limited: defineJob({ payload, queue: "llm", limitKey: (customer) => customer }),
    child: defineJob({ payload }),
    shared: defineJob({ payload, sharedKeys: true }),
    closeAccount: defineJob({ payload: z.number(), sharedKeys: true }),
  },
  limits: { llm: { perKey: { running: 1 } } },
  context: {
    schema: schema.optional(),
    tenant: ({ tenant }) => tenant,
    current: () => requests.getStore(),
  },
});
const admin = createAdmin({ queue });
const createStaffAdmin = () => createAdmin({ queue, allTenants: true });

const fixture = await openFixture();
afterAll(() => fixture.close());

const REFUSED = {
  code: "INVALID_OPTION",
  message: expect.stringMatching(/does not belong to the current tenant|Add the "tenant" tag/),
};

type Name = Exclude<keyof typeof queue.jobs, "closeAccount">;
const enqueue = async (tenant: string, name: Name, text: string, options = {}): Promise<number> =>
  (await as(tenant, () => queue.enqueueNow(fixture.db, name as "work", text, options))).id;

const runJobs = (done: "keep" | "journal"): Promise<unknown> =>
  createDrain({
    queue,
    db: fixture.db,
    maxDuration: { minutes: 1 },
    retention: { done },
    instrumentation: fixture.spy.listener,
    only: ["work", "ordered", "shared"],
    handlers: {
      async work({ payload: behavior, step, log }) {
        await step("read", () => (log.info("secret"), "secret"));
        if (behavior === "fail") throw new FailJob("Secret.");
        if (behavior === "wait") await step.job("child", "done");
      },
      ordered: () => Promise.reject(new FailJob("Down.")),
      shared: async ({ step }) => void (await step.job("child", "done")),
    },
  }).now();

/** All of these belong to tenant "a". */
const ids = { waiting: 0, failed: 0, blocking: 0, queued: 0, journaled: 0, untagged: 0 };

async function fill(): Promise<void> {
  await fixture.clear();
  ids.waiting = await enqueue("a", "work", "wait");
  ids.failed = await enqueue("a", "work", "fail", { idempotencyKey: "failed" });
  ids.blocking = await enqueue("a", "ordered", "first");
  ids.journaled = await enqueue("a", "work", "done");
  await runJobs("journal");
  await enqueue("a", "ordered", "second");
  ids.queued = await enqueue("a", "work", "done", { idempotencyKey: "queued", delay: { days: 1 } });
  // As if it was enqueued from SQL: only its context names the tenant.
  ids.untagged = await enqueue("a", "work", "done", { delay: { days: 1 } });
  await fixture.rows(
    "update queue_jobs set tags = null, tag_hashes = null, idempotency_key = 'bare' where id = $1",
    [ids.untagged],
  );
  await as("a", () =>
    fixture.db.transaction((tx) =>
      queue.schedule(tx, "child", "done", { key: "k", cron: "0 8 1 1 *" }),
    ),
  );
}

type Args = () => unknown[];
const stored = (key: string): string => `tenant:"a":${key}`;
const byId = (job: keyof typeof ids, ...rest: unknown[]): Args[] => [
  () => [ids[job], ...rest],
  () => [ids.untagged, ...rest],
];
const byKey = (key: string, ...rest: unknown[]): Args[] => [
  () => [{ name: "work", idempotencyKey: stored(key) }, ...rest],
  () => [{ name: "work", idempotencyKey: stored(key), tenant: null }, ...rest],
  () => [{ name: "work", idempotencyKey: "bare", tenant: null }, ...rest],
];
const byOrderingKey: Args = () => [{ queue: "default", orderingKey: stored("k") }];
const byTags: Args = () => [{ tags: { kind: "work" } }];
const many = (job: keyof typeof ids): Args[] => [() => [[ids[job]]], byOrderingKey, byTags];
const bySchedule: Args[] = [
  () => [{ name: "child", key: stored("k") }],
  () => [{ name: "child", key: stored("k"), tenant: null }],
];

/** The arguments after `db` with which each method reaches a job of tenant "a". */
const REACHES_JOBS: Record<string, Args[]> = {
  cancel: [...byId("queued"), ...byKey("queued")],
  cancelMany: many("queued"),
  countTaggedJobs: [byTags],
  deleteJob: [...byId("failed"), () => [ids.journaled], ...byKey("failed")],
  explainJob: byId("failed"),
  findJob: byKey("failed"),
  findJobs: [byOrderingKey, byTags],
  getJob: byId("failed"),
  getStepDetails: [...byId("waiting", { names: ["read"] }), () => [ids.journaled, { names: [] }]],
  listBlockedKeys: [() => []],
  listFailures: [() => []],
  listJobIds: [() => [{ status: "failed" }], byTags],
  listJobs: [() => [{ status: "failed" }], () => [{ status: "queued", payload: "done" }]],
  listJournal: [() => [], () => [{ id: ids.journaled }], () => [{ id: ids.failed }], byTags],
  listOpenChildren: [() => [[ids.waiting]]],
  listSteps: [...byId("waiting"), () => [ids.journaled]],
  listUserSchedules: [() => [], ...bySchedule],
  pauseUserSchedule: bySchedule,
  readOutput: [...byId("waiting"), () => [ids.journaled]],
  removeUserSchedule: bySchedule,
  requeue: [...byId("failed"), ...byKey("failed"), () => [ids.failed, { fromStart: true }]],
  requeueMany: many("failed"),
  reschedule: [
    ...byId("queued", { delay: { days: 2 } }),
    ...byKey("queued", { delay: { days: 2 } }),
  ],
  resumeUserSchedule: bySchedule,
  runNow: [...byId("queued"), ...byKey("queued")],
  runNowMany: many("queued"),
  runUserSchedule: bySchedule,
  skip: [...byId("blocking"), ...byKey("failed")],
  skipMany: many("blocking"),
  updateJob: [...byId("queued", { payload: "new" }), ...byKey("queued", { priority: 1 })],
};

const schedules = { daily: { job: "shared", cron: "0 8 * * *", payload: "done" } };

/** The methods that no tenant restricts, with their arguments. */
const UNRESTRICTED: Record<string, unknown[]> = {
  activity: [{ period: "week" }],
  clearThrottle: [{ queue: "llm", limitKey: "a" }],
  countJobs: [],
  eraseTenant: ["a", { dryRun: true }],
  listBacklogs: [],
  listOverrides: [],
  listPausedJobs: [],
  listPausedQueues: [],
  listProblems: [],
  listSaturatedKeys: [],
  listSchedules: [],
  listThrottles: [],
  listWorkers: [],
  pauseQueue: ["default"],
  pauseSchedule: ["daily"],
  removeSchedule: ["daily"],
  resumeQueue: ["default"],
  resumeSchedule: ["daily"],
  runSchedule: ["daily", { schedules }],
  setLimit: [{ queue: "llm", limitKey: "a" }, { running: 2 }],
  setThrottle: [{ queue: "llm" }, { duration: { hours: 1 } }],
};

/** The methods that no tenant may call. */
const STAFF_ONLY = ["pauseJobs", "resumeJobs"];

test("every admin method is in one of the tables", () => {
  const listed = [...Object.keys(REACHES_JOBS), ...Object.keys(UNRESTRICTED), ...STAFF_ONLY];
  expect(listed.sort()).toEqual(Object.keys(admin).sort());
});

const readRows = (): Promise<unknown> =>
  fixture.rows(`select
    (select json_agg(job order by id) from queue_jobs as job) as jobs,
    (select json_agg(entry order by id) from queue_journal as entry) as journal,
    (select json_agg(schedule order by id) from queue_user_schedules as schedule) as schedules`);

const withoutClock = (value: unknown): unknown =>
  JSON.stringify(value)?.replaceAll(/\d+(\.\d+)?/g, "0");

describe.each(DRIVERS)("$driver", ({ open }) => {
  const { db, close } = open(fixture.url);
  afterAll(close);
  const invoke = (on: object, name: string, target: unknown, args: unknown[]): Promise<unknown> =>
    Reflect.get(on, name)(target, ...args);

  /** Undoes the call, unless the method takes no transaction. */
  async function tryOut(on: object, name: string, args: unknown[]): Promise<unknown> {
    if (/^run.*Schedule$/.test(name)) return typeof (await invoke(on, name, db, args));
    let result: unknown;
    const run = db.transaction(async (tx) => {
      result = await invoke(on, name, tx, args);
      tx.rollback();
    });
    await run.catch((error: unknown) => {
      if (!(error instanceof TransactionRollbackError)) throw error;
    });
    return withoutClock(result);
  }

  describe("with the jobs of one tenant", () => {
    beforeAll(fill);
    const cases = Object.entries(REACHES_JOBS).flatMap(([name, all]) =>
      all.map((args, at) => ({ name, number: at + 1, args })),
    );

    test.each(cases)("$name #$number throws only for another tenant", async ({ name, args }) => {
      const before = await readRows();
      await expect(as("b", () => invoke(admin, name, db, args()))).rejects.toMatchObject(REFUSED);
      expect(await readRows()).toEqual(before);

      const expected = await tryOut(admin, name, args());
      expect(await as("b", () => tryOut(createStaffAdmin(), name, args()))).toEqual(expected);
      // Tags need the tenant in any tenant's request.
      const own = args === byTags ? [{ tags: { kind: "work", tenant: "a" } }] : args();
      expect(await as("a", () => tryOut(admin, name, own))).toBe(expected);
    });

    test.each(Object.entries(UNRESTRICTED))("%s works for any tenant", async (name, args) => {
      expect(await as("b", () => tryOut(admin, name, args))).toBe(await tryOut(admin, name, args));
    });

    test.each(STAFF_ONLY)("%s needs allTenants in a tenant's request", async (name) => {
      await expect(as("a", () => tryOut(admin, name, ["work"]))).rejects.toMatchObject({
        code: "INVALID_OPTION",
        message: expect.stringContaining("allTenants: true"),
      });
      const expected = await tryOut(admin, name, ["work"]);
      expect(await as("a", () => tryOut(createStaffAdmin(), name, ["work"]))).toBe(expected);
    });

    test.each<[string, Args]>([
      ["getJob", () => [{ id: ids.failed, tenant: "a" }]],
      ["getJob", () => [{ id: ids.failed, tenant: "b" }]],
      ["getJob", () => [999_999]],
      ["cancelMany", () => [[{ id: ids.queued, tenant: "a" }, 999_999]]],
      ["cancelMany", () => [{ tags: { tenant: "a" } }]],
      ["cancel", () => [{ name: "work", idempotencyKey: "queued", tenant: "a" }]],
      ["requeue", () => [ids.journaled]],
      ["findJobs", () => [{ queue: "default", orderingKey: "k", tenant: "a" }]],
      ["listJournal", () => [{ id: ids.journaled, tenant: "a" }]],
      ["listOpenChildren", () => [[{ id: ids.waiting, tenant: "a" }]]],
      ["listUserSchedules", () => [{ tenant: "a" }]],
      ["listUserSchedules", () => [{ anyTenant: true }]],
    ])("%s answers for a named tenant or a missing job (%#)", async (name, args) => {
      const expected = await tryOut(admin, name, args());
      expect(await as("b", () => tryOut(admin, name, args()))).toBe(expected);
    });

    test("a list of ids with one of another tenant changes no job", async () => {
      const own = await enqueue("b", "child", "done");
      const call = as("b", () => admin.cancelMany(db, [own, ids.queued]));
      await expect(call).rejects.toMatchObject(REFUSED);
      expect(await fixture.job(own)).toMatchObject({ status: "queued" });
    });

    test("a request whose other fields are invalid is still checked", async () => {
      const inRequest = (call: () => Promise<unknown>) =>
        requests.run({ tenant: "b" } as never, call);
      for (const name of ["findJobs", "cancelMany", "listJobIds", "listJournal"])
        await expect(inRequest(() => invoke(admin, name, db, byTags()))).rejects.toMatchObject(
          REFUSED,
        );
    });
  });

  test("a tenant can list and start the jobs of its own limit key, beside another's", async () => {
    await fixture.clear();
    const delay = { delay: { hours: 1 } };
    await enqueue("a", "limited", "a", delay);
    const id = await enqueue("b", "limited", "b", delay);
    const filter = { queue: "llm", limitKey: "b", status: "queued" } as const;
    const results = await as("b", () =>
      db.transaction(async (tx) => admin.runNowMany(tx, await admin.listJobIds(tx, filter))),
    );
    expect(results).toMatchObject([{ id, answer: "due" }]);
  });

  test("a long list is checked to its end", async () => {
    await fixture.clear();
    const jobs = Array.from({ length: 2_001 }, () => ({ name: "child", payload: "" }) as const);
    await as("b", () => db.transaction((tx) => queue.enqueueMany(tx, jobs)));
    const list = () => as("b", () => admin.listJobIds(db, { status: "queued" }));
    expect(await list()).toHaveLength(2_001);
    await enqueue("a", "child", "");
    await expect(list()).rejects.toMatchObject(REFUSED);
  });

  test("any tenant can cancel a shared job, its children and a job without a tenant", async () => {
    await fixture.clear();
    const shared = await enqueue("a", "shared", "done");
    await runJobs("keep");
    const { id } = await queue.enqueueNow(db, "child", "done");
    await as("b", async () => {
      expect((await admin.listJobs(db, { status: "queued" })).jobs).toHaveLength(3);
      const all = [shared, id, ...(await admin.listOpenChildren(db, [shared]))];
      const answers = (await admin.cancelMany(db, all)).map(({ answer }) => answer);
      expect(answers).toEqual(["cancelled", "cancelled", "cancelled"]);
    });
  });

  test("a pruned job's steps and log are shown to no other tenant", async () => {
    await fixture.clear();
    const keyed = await enqueue("a", "work", "done", { idempotencyKey: "k" });
    const bare = await enqueue("a", "work", "done");
    await runJobs("keep");
    // Pruning deletes the jobs first, and their steps and output in later statements.
    await fixture.rows("delete from queue_jobs");
    const steps = async (id: number) => JSON.stringify(await admin.listSteps(db, id));
    const log = async (id: number) => JSON.stringify(await admin.readOutput(db, id));
    for (const read of [() => steps(keyed), () => log(keyed), () => log(bare)]) {
      expect(await as("a", read)).toContain("secret");
      await expect(as("b", read)).rejects.toMatchObject(REFUSED);
    }
    // Nothing says whose steps these are.
    expect(await steps(bare)).toContain("secret");
    expect(await as("b", () => steps(bare))).toBe(await steps(999_999));
  });

  test("handlers and listeners of a worker that a request created reach any tenant", async () => {
    await fixture.clear();
    const other = await enqueue("a", "child", "done", { delay: { days: 1 } });
    const reads: Promise<unknown>[] = [];
    await as("b", async () => {
      await queue.enqueueNow(db, "closeAccount", other);
      await createDrain({
        queue,
        db,
        maxDuration: { minutes: 1 },
        instrumentation: {
          event({ type }) {
            if (type === "job.done") reads.push(admin.getJob(db, other));
          },
        },
        around: ({ context }, run) => (context ? requests.run(context, run) : run()),
        handlers: {
          ...forEveryJob(queue, () => {}),
          closeAccount: async ({ payload: id }) => void (await admin.cancelMany(db, [id])),
        },
      }).now();
      await expect(admin.getJob(db, other)).rejects.toMatchObject(REFUSED);
    });
    expect(await Promise.all(reads)).toMatchObject([{ id: other, status: "cancelled" }]);
  });

  test("the dashboard shows any tenant's job in a tenant's request", async () => {
    await fixture.clear();
    const id = await enqueue("a", "child", "done");
    const dashboard = createDashboard({ queue, db, basePath: "/queue", authorize: () => true });
    const request = new Request(`https://app.example/queue/jobs/${id}`);
    expect((await as("b", () => dashboard(request))).status).toBe(200);
  });
});

test.each([
  ["listJobs", { status: "failed" }],
  ["listJobIds", { status: "failed" }],
  ["listFailures", {}],
] as const)("%s leaks no job that is deleted before its tenant is read", async (method, filter) => {
  await fixture.clear();
  const [own, other] = [await enqueue("b", "work", "fail"), await enqueue("a", "work", "fail")];
  await runJobs("keep");
  await fixture.rows("update queue_jobs set tags = null, tag_hashes = null where id = $1", [other]);
  const pool = new pg.Pool({ connectionString: fixture.url });
  onTestFinished(() => pool.end());
  const query = pool.query.bind(pool) as (...args: unknown[]) => Promise<unknown>;
  Reflect.set(pool, "query", async (...args: unknown[]) => {
    if (JSON.stringify(args[0]).includes("read_job_owners"))
      await fixture.rows("delete from queue_jobs where id = $1", [other]);
    return query(...args);
  });
  const result = await as(
    "b",
    () => admin[method](drizzle(pool), filter as never) as Promise<unknown>,
  );
  expect(result).toMatchObject(
    { listJobs: { jobs: [{ id: own }] }, listJobIds: [own], listFailures: { groups: [] } }[method],
  );
});

test("allTenants must be a boolean", () => {
  expect(() => createAdmin({ queue, allTenants: "false" as never })).toThrow("true or false");
});
