import { AsyncResource } from "node:async_hooks";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import {
  type Args,
  EACH_AS_ITSELF,
  listAdded,
  queue,
  requests,
  runForEachTenant,
  type Tx,
} from "./app.js";
import { testCallsOnTx } from "./calls.js";
import { createLimiter, createPQueue, LIBRARIES, type Limiter, TENANTS } from "./limiters.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

const mail = (tenant: string) => (tx: Tx) => queue.enqueue(tx, "mail", tenant);
const mailNow = (tenant: string) => queue.enqueueNow(fixture.db, "mail", tenant);

test.for(Object.entries(LIBRARIES))("a commit inside %s acts as its job", async ([, create]) => {
  const limit = createLimiter(create(fixture.pool));
  const lost: string[] = [];
  await runForEachTenant(fixture.db, ({ payload, commit }: Args) =>
    limit(() => {
      if (requests.getStore()?.tenant !== payload) lost.push(payload);
      return commit(mail(payload));
    }),
  );
  expect(lost.length, "the library loses the async context").toBeGreaterThan(0);
  expect(await listAdded(fixture.db)).toEqual(EACH_AS_ITSELF);
});

describe("inside p-queue", () => {
  const HANDLERS: Record<string, (args: Args, limit: Limiter) => Promise<unknown>> = {
    "step.commit": ({ payload, step }, limit) => limit(() => step.commit("mail", mail(payload))),
    "a step's callback": ({ payload, step }, limit) =>
      limit(() => step("mail", () => mailNow(payload))),
    async "step.job"({ payload, step }, limit) {
      // The wait is awaited outside the limiter, which would otherwise lose its slot.
      const [child] = await limit(() => [step.job("mail", payload)]);
      await child;
    },
    async "step.jobs"({ payload, step }, limit) {
      const [children] = await limit(() => [step.jobs("mail", [payload])]);
      await children;
    },
    "a deferred function": ({ payload, defer }, limit) =>
      limit(() => defer(() => mailNow(payload))),
    "enqueueNow in a commit's callback": ({ payload, commit }, limit) =>
      limit(() => commit(() => mailNow(payload))),
    "enqueueNow in AsyncResource.bind": ({ payload }, limit) =>
      limit(AsyncResource.bind(() => mailNow(payload))),
  };

  test.for(Object.entries(HANDLERS))("%s acts as its job", async ([, handler]) => {
    const limit = createPQueue();
    await runForEachTenant(fixture.db, (args: Args) => handler(args, limit));
    expect(await listAdded(fixture.db)).toEqual(EACH_AS_ITSELF);
  });

  test("a batch's commit acts as its jobs", async () => {
    const limit = createPQueue();
    const run = ({ jobs: [job], commit }: Args & { jobs: [Args] }) =>
      limit(() => commit(mail(job.payload)));
    await runForEachTenant(fixture.db, { batch: { max: 5 }, run }, { name: "bulk" });
    expect(await listAdded(fixture.db)).toEqual(EACH_AS_ITSELF);
  });

  test("the run of around calls the handler as its job", async () => {
    const limit = createPQueue();
    const around = ({ context }: { context: object }, run: () => Promise<unknown>) =>
      requests.run(context, () => limit(run));
    await runForEachTenant(fixture.db, ({ payload }: Args) => mailNow(payload), {
      worker: { around },
    });
    expect(await listAdded(fixture.db)).toEqual(EACH_AS_ITSELF);
  });

  test("waitForJob finds the tenant's own job in AsyncResource.bind", async () => {
    const limit = createPQueue();
    await runForEachTenant(fixture.db, async ({ payload }: Args) => {
      const job = await mailNow(payload);
      await limit(AsyncResource.bind(() => queue.waitForJob(fixture.db, job)));
    });
    expect(await listAdded(fixture.db)).toEqual(EACH_AS_ITSELF);
  });

  describe("on a commit's tx", () => {
    testCallsOnTx(async () => ({ db: fixture.db, close: async () => {} }));
  });

  test("the context option still names another tenant", async () => {
    const limit = createPQueue();
    const options = { context: { tenant: "other" } };
    await runForEachTenant(fixture.db, ({ payload, commit }: Args) =>
      limit(() => commit((tx: Tx) => queue.enqueue(tx, "mail", payload, options))),
    );
    expect(await listAdded(fixture.db)).toEqual(TENANTS.map((tenant) => `${tenant} as other`));
  });

  test("a switch of tenants inside the commit is still refused", async () => {
    const limit = createPQueue();
    const errors: string[] = [];
    await runForEachTenant(fixture.db, ({ payload, commit }: Args) =>
      limit(() =>
        commit((tx: Tx) => requests.run({ tenant: "other" }, () => mail(payload)(tx))),
      ).catch(async (error: Error) => {
        errors.push(error.message);
        await commit(async () => {});
      }),
    );
    expect(errors).toEqual(TENANTS.map(() => expect.stringContaining("different tenants")));
  });

  test("a keepKey job may enqueue the key of the job before it, but not its own", async () => {
    const page = defineJob({
      payload: z.string(),
      idempotencyKey: (url) => url,
      keepKey: "while open",
    });
    const crawler = createQueue({ jobs: { page } });
    for (const url of TENANTS) await crawler.enqueueNow(fixture.db, "page", url);
    const limit = createPQueue();
    const allTried = createGate();
    const refused: string[] = [];
    let tried = 0;
    const follow = async (tx: Tx, from: string) => {
      for (const url of TENANTS)
        await crawler.enqueue(tx, "page", url).catch(() => refused.push(`${from} to ${url}`));
      return 1;
    };
    await drainJobs({
      queue: crawler,
      db: fixture.db,
      concurrency: 3,
      timeout: { seconds: 25 },
      handlers: {
        async page({ payload, step }) {
          await limit(() => step.commit("links", (tx) => follow(tx, payload)));
          if (++tried === TENANTS.length) allTried.open();
          await allTried.opened;
        },
      },
    });
    expect(refused.toSorted()).toEqual(TENANTS.map((url) => `${url} to ${url}`));
  });
});

describe("in the async context of a request", () => {
  const inRequest = requests.run({ tenant: "visitor" }, () =>
    AsyncResource.bind(<T>(call: () => T) => call()),
  );
  const handler = ({ payload, commit }: Args) => inRequest(() => commit(mail(payload)));
  const FOR_VISITOR = TENANTS.map((tenant) => `${tenant} as visitor`);

  test.for([
    ["a tenant's job", {}, EACH_AS_ITSELF],
    ["a shared job", { name: "shared" }, EACH_AS_ITSELF],
    ["a job without a tenant", { hasTenant: false }, TENANTS.map((tenant) => `${tenant} as `)],
  ] as const)("the commit of %s acts as that job", async ([, scenario, expected]) => {
    await runForEachTenant(fixture.db, handler, scenario);
    expect(await listAdded(fixture.db)).toEqual(expected);
  });

  test("an enqueue on db or in another transaction is the request's, even during a commit", async () => {
    await runForEachTenant(fixture.db, ({ payload, commit }: Args) =>
      commit(() =>
        inRequest(() =>
          payload === "acme" ? mailNow(payload) : fixture.db.transaction(mail(payload)),
        ),
      ),
    );
    expect(await listAdded(fixture.db)).toEqual(FOR_VISITOR);
  });

  test("a job of an app without tenants passes on its own context", async () => {
    await fixture.clear();
    const context = { schema: z.object({ tenant: z.string() }), tenant: false } as const;
    const current = () => requests.getStore() as { tenant: string };
    const jobs = { work: defineJob({ payload: z.null() }), mail: queue.jobs.mail };
    const plain = createQueue({ jobs, context: { ...context, current } });
    await runHandler({
      queue: plain,
      db: fixture.db,
      name: "work",
      payload: null,
      context: { tenant: "own" },
      handlers: {
        work: ({ commit }) => inRequest(() => commit((tx) => plain.enqueue(tx, "mail", "sent"))),
      },
    });
    expect(await listAdded(fixture.db)).toEqual(["sent as own"]);
  });

  test("a tx acts as its job in an app without tenants, even if another job uses it", async () => {
    await fixture.clear();
    const context = { schema: z.object({ tenant: z.string() }), tenant: false } as const;
    const jobs = { work: defineJob({ payload: z.null() }), mail: queue.jobs.mail };
    const plain = createQueue({ jobs, context });
    const job = { queue: plain, db: fixture.db, name: "work", payload: null } as const;
    const useInOtherJob = (tx: Tx) =>
      runHandler({
        ...job,
        context: { tenant: "caller" },
        handlers: { work: async () => void (await plain.enqueue(tx, "mail", "sent")) },
      });
    await runHandler({
      ...job,
      context: { tenant: "owner" },
      handlers: { work: ({ commit }) => commit(async (tx) => void (await useInOtherJob(tx))) },
    });
    expect(await listAdded(fixture.db)).toEqual(["sent as owner"]);
  });

  test("a test's transaction does not belong to the job whose commit is a savepoint of it", async () => {
    await fixture.clear();
    await fixture.db.transaction(async (outer) => {
      const work = ({ commit }: Args) =>
        commit((tx: Tx) =>
          inRequest(async () => {
            await mail("inner")(tx);
            await tx.transaction(mail("nested"));
            await mail("outer")(outer);
            await outer.transaction(mail("sibling"));
          }),
        );
      const job = { name: "work", payload: "", context: { tenant: "acme" } } as const;
      await runHandler({ queue, db: outer, handlers: { work } as never, ...job });
    });
    expect(await listAdded(fixture.db)).toEqual([
      "inner as acme",
      "nested as acme",
      "outer as visitor",
      "sibling as visitor",
    ]);
  });
});

test("an enqueue that outlives its handler inherits the job's context", async () => {
  const ended = createGate();
  const enqueues: Promise<unknown>[] = [];
  await runForEachTenant(fixture.db, ({ payload }: Args) => {
    enqueues.push(ended.opened.then(() => fixture.db.transaction(mail(payload))));
  });
  ended.open();
  await Promise.all(enqueues);
  expect(await listAdded(fixture.db)).toEqual(EACH_AS_ITSELF);
});

const throwing = (message: string) =>
  new Proxy({} as never, {
    get(_, key) {
      if (key === "then") return undefined;
      throw new Error(message);
    },
  });

test("a call with a db that throws rejects instead of throwing", async () => {
  const db = throwing("no database in this context");
  const calls = [queue.enqueueNow(db, "mail", "a"), createAdmin({ queue }).getJob(db, 1)];
  for (const call of await Promise.allSettled(calls))
    expect(call).toMatchObject({ reason: { message: "no database in this context" } });
});

test("a commit accepts a chainable mock as its tx", async () => {
  const tx: unknown = new Proxy(() => {}, {
    get: (_, key) => (key === "then" ? undefined : tx),
    apply: () => tx,
  });
  const db = { transaction: (run: (tx: unknown) => unknown) => run(tx) } as never;
  const handlers = { work: ({ commit }: Args) => commit(async () => {}) } as never;
  const job = { name: "work", payload: "", context: { tenant: "acme" } } as const;
  expect(await runHandler({ queue, db, handlers, ...job })).toMatchObject({ kind: "done" });
});

test("the stack of an invalid payload reaches the app's call", async () => {
  const error = await queue.enqueueNow(fixture.db, "mail", 7 as never).catch((thrown) => thrown);
  expect(error.stack).toContain("identity.test.ts");
});
