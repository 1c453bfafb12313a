import { AsyncLocalStorage } from "node:async_hooks";
import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { type Fixture, forEveryJob, openFixture } from "../support/fixture.js";

const schema = z.object({ org: z.union([z.string(), z.int()]) });
const requestContext = new AsyncLocalStorage<z.input<typeof schema>>();

const payload = z.object({ n: z.number().default(0) });
const key = () => "k";
const jobs = {
  plain: defineJob({ payload }),
  keyed: defineJob({ payload, idempotencyKey: key, keepKey: "always", on: "happened" }),
  shared: defineJob({
    payload,
    idempotencyKey: key,
    orderingKey: key,
    sharedKeys: true,
    tags: ({ n }, { tenant }) => ({ tenant, n }),
  }),
  latest: defineJob({ payload, orderingKey: key, debounce: { cancelsRunning: true } }),
  fair: defineJob({ payload, queue: "fair", limitKey: (_, { tenant }) => tenant }),
  parent: defineJob({ payload, whenFailed: "failed", tags: ({ n }) => ({ n }) }),
  failed: defineJob({ payload: failedJob(payload), idempotencyKey: key }),
};
const app = {
  jobs,
  messages: { happened: payload, unheard: payload },
  limits: { fair: { perKey: { running: 1 } } },
};
const context = {
  tenant: ({ org }: z.output<typeof schema>) => org,
  current: () => requestContext.getStore(),
};
const queue = createQueue({ ...app, context: { ...context, schema: schema.optional() } });
const strictQueue = createQueue({ ...app, context: { ...context, schema } });
const admin = createAdmin({ queue });
const [ADA, BEN] = [{ org: "ada" }, { org: "ben" }];
const [ADA_KEY, BEN_KEY] = ['tenant:"ada":k', 'tenant:"ben":k'];

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const readColumn = async (name: string, where = "true"): Promise<unknown[]> =>
  (await fixture.rows(`select ${name} as it from queue_jobs where ${where} order by id`)).map(
    (row) => row["it"],
  );

async function enqueueForBothTenants(name: "keyed" | "shared" | "latest" | "fair" | "parent") {
  const created: boolean[] = [];
  for (const each of [ADA, BEN])
    created.push(
      (await requestContext.run(each, () => queue.enqueueNow(fixture.db, name as "keyed", {})))
        .created,
    );
  return created;
}

const noopHandlers = forEveryJob(queue, () => undefined);
const drain = (parent: HandlerFor<typeof queue, "parent", Fixture["db"]>) =>
  drainJobs({ queue, db: fixture.db, handlers: { ...noopHandlers, parent } });

test("createQueue requires context.tenant to be a function or false", () => {
  expect(() => createQueue({ ...app, context: { schema } as never })).toThrow(
    "or false if the app has no tenants",
  );
});

describe("tenant scoping", () => {
  test("scopes idempotency keys by tenant, including keys passed as enqueueMany options", async () => {
    expect(await enqueueForBothTenants("keyed")).toEqual([true, true]);
    expect(await enqueueForBothTenants("keyed")).toEqual([false, false]);
    const items = [ADA, BEN, { org: 7 }, { org: "7" }, null].map((input) => ({
      name: "plain" as const,
      payload: {},
      options: { idempotencyKey: "k", context: input },
    }));
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    const expected = [ADA_KEY, BEN_KEY, ADA_KEY, BEN_KEY, 'tenant:"7":k', "k"];
    expect(await readColumn("idempotency_key")).toEqual(expected);
  });

  test("the same ordering key in two tenants is independent, so a debounce never replaces the other's job", async () => {
    expect(await enqueueForBothTenants("latest")).toEqual([true, true]);
    expect(await readColumn("ordering_key")).toEqual([ADA_KEY, BEN_KEY]);
  });

  test("two tenants can send messages with the same idempotency key", async () => {
    const send = async (name: "happened" | "unheard", input?: typeof ADA) => {
      const options = { idempotencyKey: "event", context: input, allTenants: input === undefined };
      return (await fixture.db.transaction((tx) => strictQueue.send(tx, name, "a", {}, options)))
        .created;
    };
    const sent = [
      await send("happened", ADA),
      await send("happened", BEN),
      await send("happened", BEN),
    ];
    expect([...sent, await send("unheard")]).toEqual([true, true, false, true]);
    expect(await readColumn("idempotency_key")).toEqual([ADA_KEY, BEN_KEY]);
  });

  test("child jobs, whenFailed jobs and restarted jobs stay scoped to their tenant", async () => {
    await enqueueForBothTenants("parent");
    await drain(async ({ payload: { n }, step }) => {
      if (n === 0) return step.restart({ n: 1 });
      await step.job("keyed", {});
      throw new FailJob("no");
    });
    for (const name of ["keyed", "failed"])
      expect(
        (await readColumn("idempotency_key", `name = '${name}'`)).map(String).toSorted(),
      ).toEqual([ADA_KEY, BEN_KEY]);
    expect(await readColumn("tags", "name = 'parent'")).toEqual(
      ["ada", "ben"].map((tenant) => ({ tenant, n: "1" })),
    );
  });

  test("a schedule created at run time is scoped to its tenant, as are the keys of the jobs it enqueues", async () => {
    const options = { key: "k", cron: "* * * * * *", options: { idempotencyKey: null } };
    const inRequest = <T>(
      tenantContext: typeof ADA,
      call: Parameters<typeof fixture.db.transaction<T>>[0],
    ) => requestContext.run(tenantContext, () => fixture.db.transaction(call));
    for (const each of [ADA, BEN])
      await inRequest(each, (tx) => strictQueue.schedule(tx, "latest", {}, options));
    const scheduler = createScheduler({ queue: strictQueue, db: fixture.db, userSchedules: true });
    await scheduler.start();
    await expect.poll(() => readColumn("ordering_key")).toHaveLength(2);
    await scheduler.stop();
    expect((await readColumn("ordering_key")).map(String).toSorted()).toEqual([ADA_KEY, BEN_KEY]);
    expect((await readColumn("tags ->> 'tenant'")).map(String).toSorted()).toEqual(["ada", "ben"]);
    await expect(
      fixture.db.transaction((tx) => strictQueue.unschedule(tx, "latest", { key: "k" })),
    ).rejects.toThrow("is missing");
    await inRequest(ADA, (tx) => strictQueue.unschedule(tx, "latest", { key: "k" }));
    await inRequest(ADA, (tx) =>
      strictQueue.pauseSchedule(tx, "latest", { key: "k", context: BEN }),
    );
    expect(await admin.listUserSchedules(fixture.db)).toMatchObject([
      { key: BEN_KEY, nextDueAt: null },
    ]);
    expect(await admin.listUserSchedules(fixture.db, { key: "k", tenant: "ben" })).toHaveLength(1);
  });
});

test("with sharedKeys, enqueues from two tenants with the same idempotency key create one job", async () => {
  expect(await enqueueForBothTenants("shared")).toEqual([true, false]);
  const found = await admin.findJob(fixture.db, { name: "shared", idempotencyKey: "k" });
  expect(found).toMatchObject({ idempotencyKey: "k", orderingKey: "k" });
});

test("the key returned by a job's limitKey function is stored without a tenant prefix", async () => {
  await enqueueForBothTenants("fair");
  expect(await readColumn("fair_key")).toEqual(["ada", "ben"]);
});

test("rejects a key that is too long with its tenant prefix, or that imitates a tenant prefix", async () => {
  const enqueue = (idempotencyKey: string, input: typeof ADA | null) =>
    queue.enqueueNow(fixture.db, "plain", {}, { idempotencyKey, context: input });
  await enqueue("x".repeat(499), ADA);
  await expect(enqueue("x".repeat(500), ADA)).rejects.toThrow("with its tenant");
  await expect(enqueue(ADA_KEY, null)).rejects.toThrow("without a tenant prefix");
  await expect(enqueue("k", { org: "" })).rejects.toThrow("context.tenant");
});

test("an admin lookup of a tenant's job by key needs the tenant option or a tenant-prefixed key", async () => {
  await enqueueForBothTenants("keyed");
  await enqueueForBothTenants("latest");
  const byKey = { name: "keyed", idempotencyKey: "k" } as const;
  await expect(admin.cancel(fixture.db, byKey)).rejects.toThrow("Pass the tenant");
  expect(await admin.findJob(fixture.db, { ...byKey, tenant: null })).toBeUndefined();
  const stored = await admin.findJob(fixture.db, { ...byKey, idempotencyKey: ADA_KEY });
  expect(stored?.context).toEqual(ADA);
  await admin.cancel(fixture.db, { ...byKey, tenant: "ben" });
  await admin.cancelMany(fixture.db, { queue: "default", orderingKey: "k", tenant: "ada" });
  expect(await readColumn("status")).toEqual(["queued", "cancelled", "cancelled", "queued"]);
  const { entries } = await admin.listJournal(fixture.db, { ...byKey, tenant: "ben" });
  expect(entries).toHaveLength(1);
});

test("enqueue and findJob reject an idempotency key that starts with another tenant's prefix", async () => {
  const enqueue = (idempotencyKey: string) =>
    queue.enqueueNow(fixture.db, "plain", {}, { idempotencyKey, context: ADA });
  const { id } = await enqueue("k");
  expect(await enqueue(ADA_KEY)).toMatchObject({ id, created: false });
  await expect(enqueue(BEN_KEY)).rejects.toThrow("another tenant's prefix");
  const find = (tenant: string) =>
    admin.findJob(fixture.db, { name: "plain", idempotencyKey: ADA_KEY, tenant });
  expect(await find("ada")).toMatchObject({ id });
  await expect(find("ben")).rejects.toThrow("another tenant's prefix");
});

test("a schedule created at run time can be selected by its tenant or by its tenant-prefixed key", async () => {
  await fixture.rows("delete from queue_user_schedules");
  const schedule = (input: string, tenantContext: typeof ADA | null) =>
    fixture.db.transaction((tx) =>
      queue.schedule(tx, "plain", {}, { key: input, cron: "0 1 * * *", context: tenantContext }),
    );
  for (const each of [ADA, BEN, null]) await schedule("k", each);
  await schedule(ADA_KEY, ADA);
  const listKeys = async (tenant: string | null) =>
    (await admin.listUserSchedules(fixture.db, { tenant })).map((each) => each.key);
  expect([await listKeys("ada"), await listKeys("ad"), await listKeys(null)]).toEqual([
    [ADA_KEY],
    [],
    ["k"],
  ]);
  const byKey = { name: "plain", key: "k" };
  await expect(admin.pauseUserSchedule(fixture.db, byKey)).rejects.toThrow("Pass the tenant");
  expect([
    await admin.pauseUserSchedule(fixture.db, { ...byKey, tenant: "ada" }),
    await admin.resumeUserSchedule(fixture.db, { ...byKey, key: ADA_KEY, tenant: "ada" }),
    await fixture.db.transaction((tx) =>
      queue.unschedule(tx, "plain", { key: ADA_KEY, context: ADA }),
    ),
  ]).toEqual(["paused", "resumed", true]);
  await fixture.rows("delete from queue_user_schedules");
});

test("an admin call made in a tenant's context throws if its tag filter omits the tenant tag", async () => {
  await enqueueForBothTenants("parent");
  await enqueueForBothTenants("shared");
  expect(await readColumn("tags ->> 'tenant'")).toEqual(["ada", "ben", null]);
  const tags = { n: 0 };
  expect(await admin.findJobs(fixture.db, { tags })).toHaveLength(3);
  await requestContext.run(ADA, async () => {
    for (const call of ["findJobs", "cancelMany", "listJobIds", "countTaggedJobs", "listJournal"])
      await expect(admin[call as "listJobIds"](fixture.db, { tags })).rejects.toThrow(
        'Add the "tenant" tag',
      );
    expect(await admin.findJobs(fixture.db, { tags, name: "shared" })).toHaveLength(1);
    await admin.cancelMany(fixture.db, { tags: { ...tags, tenant: "ada" } });
  });
  expect(await readColumn("status")).toEqual(["cancelled", "queued", "queued"]);
});

describe("the automatic tenant tag", () => {
  const TAGS = { tenant: "ada" };

  test("every enqueue method adds the tenant tag, so cancelMany finds the tenant's jobs", async () => {
    await queue.enqueueNow(fixture.db, "plain", {}, { context: BEN });
    await queue.enqueueNow(fixture.db, "plain", {});
    await requestContext.run(ADA, () =>
      fixture.db.transaction(async (tx) => {
        for (const name of ["plain", "latest", "latest"] as const)
          await queue.enqueue(tx, name as "plain", {});
        await queue.enqueueMany(tx, [
          { name: "fair", payload: {} },
          { name: "latest", payload: {} },
        ]);
        await queue.send(tx, "happened", "a", {});
      }),
    );
    expect(await readColumn("tags")).toEqual([{ tenant: "ben" }, null, TAGS, TAGS, TAGS, TAGS]);
    await admin.cancelMany(fixture.db, { tags: TAGS });
    expect(await readColumn("context", "status = 'queued'")).toEqual([BEN, null]);
  });

  test("child and whenFailed jobs get the tenant tag, even if deriving an idempotency key fails", async () => {
    const failed = defineJob({ payload: failedJob(payload), idempotencyKey: () => "" });
    const broken = createQueue({
      ...app,
      jobs: { ...jobs, failed },
      context: { ...context, schema },
    });
    await broken.enqueueNow(fixture.db, "parent", {}, { context: ADA });
    await drainJobs({
      queue: broken,
      db: fixture.db,
      handlers: {
        ...forEveryJob(broken, () => undefined),
        async parent({ step }) {
          await step.job("plain", {});
          await step.job("keyed", {});
          throw new FailJob("no");
        },
      },
    });
    expect(await readColumn("tags", "name <> 'parent'")).toEqual([TAGS, TAGS, TAGS]);
  });

  test("a job keeps its tenant tag when queue_tag() or step.restart replaces its tags", async () => {
    await fixture.pool.query(enqueueFunctionSql(queue.tables, 1_000));
    const { id } = await queue.enqueueNow(fixture.db, "plain", {}, { context: ADA });
    await fixture.rows(`select queue_tag(${id}, '{"order": 7}')`);
    await drainJobs({
      queue,
      db: fixture.db,
      handlers: {
        ...noopHandlers,
        plain: ({ payload: { n }, step }) => (n === 0 ? step.restart({ n: 1 }) : undefined),
      },
    });
    expect(await readColumn("tags")).toEqual([{ ...TAGS, order: "7" }]);
    await fixture.rows(`select queue_tag(${id}, '{"tenant": null}')`);
    expect(await readColumn("tags")).toEqual([{}]);
  });
});

test("a definition's tags cannot override the tenant tag", async () => {
  const plain = defineJob({ payload, tags: () => ({ tenant: "other" }) });
  const own = createQueue({ jobs: { plain }, context: { ...context, schema: schema.optional() } });
  for (const each of [ADA, null]) await own.enqueueNow(fixture.db, "plain", {}, { context: each });
  expect(await readColumn("tags")).toEqual([{ tenant: "ada" }, { tenant: "other" }]);
});

test.for(["schedules?key=k", "jobs?tag=n%3D0"])(
  "the dashboard serves %s without a tenant filter, even inside a tenant's request",
  async (page) => {
    const dashboard = createDashboard({
      queue,
      db: fixture.db,
      basePath: "/q",
      authorize: () => true,
    });
    const response = await requestContext.run(ADA, () =>
      dashboard(new Request(`http://localhost/q/${page}`)),
    );
    expect(response.status).toBe(200);
  },
);

test("a whenFailed job gets no idempotency key if its tenant cannot be read from the inherited context", async () => {
  await enqueueForBothTenants("parent");
  await fixture.rows(`update queue_jobs set context = jsonb_build_object('was', context -> 'org')`);
  await drain(() => undefined);
  expect(await readColumn("idempotency_key", "name = 'failed'")).toEqual([null, null]);
  expect(await readColumn("context ->> 'was'", "name = 'failed'")).toEqual(
    expect.arrayContaining(["ada", "ben"]),
  );
});

describe("tenants in handlers", () => {
  const enqueue = async (input?: typeof ADA) =>
    void (await queue.enqueueNow(fixture.db, "keyed", {}, { context: input }));
  const run = (tenantContext: typeof ADA | undefined, plain: () => Promise<undefined>) =>
    runHandler({ queue, name: "plain", payload: {}, context: tenantContext, handlers: { plain } });

  test.for([ADA, undefined])(
    "a handler must pass the context option to enqueue for another tenant (job context: %o)",
    async (tenantContext) => {
      const outcome = await run(tenantContext, () => requestContext.run(BEN, enqueue));
      expect(outcome).toMatchObject({
        error: { message: expect.stringContaining("pass the context option") },
      });
      await run(tenantContext, () => requestContext.run(BEN, enqueue, BEN));
      expect(await readColumn("idempotency_key")).toEqual([BEN_KEY]);
    },
  );

  test("an enqueue inherits the job's tenant, even if the worker was created in another tenant's request", async () => {
    const outcomes = [
      await run(ADA, () => requestContext.run(ADA, enqueue)),
      await requestContext.run(BEN, run, ADA, () => requestContext.run(ADA, enqueue)),
    ];
    expect(outcomes.map(({ kind }) => kind)).toEqual(["done", "done"]);
    expect(await readColumn("idempotency_key")).toEqual([ADA_KEY]);
  });

  test.for(["commit", "step.commit"])(
    "%s throws if the handler calls it in the context of a tenant other than the job's",
    async (method) => {
      await queue.enqueueNow(fixture.db, "plain", {}, { context: ADA, maxAttempts: 1 });
      const written: string[] = [];
      const { errors } = await drainJobs({
        queue,
        db: fixture.db,
        beforeCommit: () => Promise.resolve(),
        handlers: {
          ...noopHandlers,
          async plain({ step, commit }) {
            await requestContext.run(ADA, () =>
              step.commit("own", async () => void written.push("ada")),
            );
            const write = async () => void written.push("ben");
            await requestContext.run(BEN, async () => {
              await (method === "commit" ? commit(write) : step.commit("other", write));
            });
          },
        },
      });
      expect(written).toEqual(["ada"]);
      expect(errors).toMatchObject([
        { error: { message: expect.stringContaining("a job for each tenant") } },
      ]);
    },
  );

  test.for(["plain", "keyed"] as const)(
    "step.jobs can give each %s child its own context",
    async (name) => {
      await queue.enqueueNow(fixture.db, "parent", {});
      await drain(async ({ step }) => {
        await step.jobs(name as "plain", [{ n: 1 }, { n: 2 }], {
          context: ({ n }) => ({ org: n }),
        });
      });
      expect(await readColumn("context", `name = '${name}'`)).toEqual([{ org: 1 }, { org: 2 }]);
    },
  );

  test("createWorker throws if batch.per, the list of fields to group jobs by, is empty", () => {
    const plain = { batch: { max: 2, per: [] }, run: () => undefined };
    expect(() =>
      createWorker({ queue, db: fixture.db, handlers: { ...noopHandlers, plain } }),
    ).toThrow("one or more fields");
  });
});
