import { AsyncLocalStorage } from "node:async_hooks";
import {
  cancelledJob,
  createQueue,
  defineJob,
  FailJob,
  failedJob,
  type Instrumentation,
} from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../src/enqueue/sql-function.js";
import { type Fixture, forEveryJob, openFixture } from "../support/fixture.js";

const schema = z.object({ tenant: z.string(), request: z.string().optional() });
const requestContext = new AsyncLocalStorage<z.input<typeof schema> | undefined>();
const current = () => requestContext.getStore();

const payload = z.object({ n: z.number().default(0) });
const jobs = {
  plain: defineJob({ payload }),
  keyed: defineJob({ payload, idempotencyKey: ({ n }) => `${n}` }),
  parent: defineJob({ payload, whenFailed: "failed", whenCancelled: "cancelled" }),
  failed: defineJob({ payload: failedJob(payload) }),
  cancelled: defineJob({ payload: cancelledJob(payload) }),
  subscriber: defineJob({ payload, on: "happened" }),
  latest: defineJob({
    payload,
    orderingKey: () => "a",
    debounce: { delay: { minutes: 1 }, maxDelay: { minutes: 1 } },
  }),
};
const messages = { happened: payload };
const queue = createQueue({
  jobs,
  messages,
  context: { schema: schema.optional(), tenant: false, current },
});
const strictQueue = createQueue({ jobs, messages, context: { schema, tenant: false, current } });
const admin = createAdmin({ queue });
const [ADA, BEN] = [{ tenant: "ada", request: "1" }, { tenant: "ben" }];

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const noopHandlers = forEveryJob(queue, () => undefined);
const storedContexts = async (): Promise<unknown[]> =>
  (await fixture.rows("select context from queue_jobs order by id")).map((row) => row["context"]);

/** Runs all jobs, and returns the job name and context of each handler call. */
async function drain(
  parent?: HandlerFor<typeof queue, "parent", Fixture["db"]>,
): Promise<unknown[]> {
  const received: unknown[] = [];
  const recordCall = ({ job, context }: { job: { name: string }; context: unknown }): undefined =>
    void received.push([job.name, context]);
  const handlers = { ...forEveryJob(queue, recordCall), parent: parent ?? recordCall };
  await drainJobs({ queue, db: fixture.db, handlers, runsScheduled: true });
  return received;
}

describe("the context of an enqueue", () => {
  test("enqueueNow and enqueueMany use the context option, or else the current context", async () => {
    const options = [{}, { context: BEN }, { context: null }, {}];
    await requestContext.run(ADA, async () => {
      for (const each of options) await queue.enqueueNow(fixture.db, "plain", {}, each);
      const items = options.map((each) => ({ name: "plain" as const, payload: {}, options: each }));
      await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    });
    const expected = [ADA, BEN, undefined, ADA].map((context) => ["plain", context]);
    expect(await drain()).toEqual([...expected, ...expected]);
  });

  test("stores the context separately from the trace context", async () => {
    const tracer: Instrumentation = {
      event() {},
      around: (work) => void (work.type === "enqueue" && work.run({ traceparent: "00" })),
    };
    const traced = createQueue({
      jobs,
      messages,
      context: { schema, tenant: false },
      instrumentation: tracer,
    });
    await traced.enqueueNow(fixture.db, "plain", {}, { context: ADA });
    expect(await fixture.rows("select context, trace_context from queue_jobs")).toEqual([
      { context: ADA, trace_context: { traceparent: "00" } },
    ]);
  });

  test("a repeated enqueue with the same idempotency key but another context keeps the first job's context", async () => {
    await queue.enqueueNow(fixture.db, "keyed", {}, { context: ADA });
    const again = await queue.enqueueNow(fixture.db, "keyed", {}, { context: BEN });
    expect([again.created, await storedContexts()]).toEqual([false, [ADA]]);
  });

  test("rejects a context that is missing, invalid, too large, or not declared in createQueue", async () => {
    const enqueue = (context?: unknown) =>
      strictQueue.enqueueNow(fixture.db, "plain", {}, { context: context as never });
    await expect(enqueue()).rejects.toThrow('Context of job "plain" is missing');
    await expect(enqueue({ tenant: 1 })).rejects.toMatchObject({
      code: "INVALID_PAYLOAD",
      issues: [{ path: ["tenant"] }],
    });
    await expect(enqueue({ tenant: "x".repeat(8_180) })).rejects.toThrow("8192 bytes");
    await enqueue({ tenant: "x".repeat(8_179) });
    await expect(
      createQueue({ jobs, messages }).enqueueNow(
        fixture.db,
        "plain",
        {},
        { context: ADA as never },
      ),
    ).rejects.toThrow("createQueue() has no context");
  });

  test("replacing a debounced job also replaces or clears its context", async () => {
    const replace = async (context: typeof BEN | null) => {
      const { id } = await queue.enqueueNow(fixture.db, "latest", {}, { context });
      return (await admin.getJob(fixture.db, id))?.context;
    };
    expect([await replace(ADA), await replace(null), await replace(BEN)]).toEqual([ADA, null, BEN]);
  });

  test("the SQL functions read the context from a transaction-local setting", async () => {
    const debounce = "select queue_debounce('latest', '{}', 'a', '1 minute', '1 minute')";
    const setContextSql = (tenant: string) =>
      `select set_config('drizzle_queue.context', '{"tenant": "${tenant}"}', true)`;
    await fixture.pool.query(enqueueFunctionSql(queue.tables, queue.maxPayloadBytes));
    await fixture.pool.query(
      `${setContextSql("ben")}; select queue_enqueue('plain', '{}'); ${debounce}`,
    );
    expect(await storedContexts()).toEqual([BEN, BEN]);
    await expect(
      fixture.pool.query(`${setContextSql("x".repeat(8_192))}; ${debounce}`),
    ).rejects.toThrow("8192");
    await fixture.pool.query(debounce);
    expect(await drain()).toEqual([
      ["plain", BEN],
      ["latest", undefined],
    ]);
  });
});

describe("a job's context", () => {
  test("is inherited by child jobs, message subscribers, jobs it enqueues, restarts and whenFailed jobs", async () => {
    await queue.enqueueNow(fixture.db, "parent", {}, { context: ADA });
    // Create the worker inside another tenant's request, whose context must not leak into the jobs.
    const received = await requestContext.run(BEN, drain, async ({ payload: { n }, step }) => {
      if (n === 0) return step.restart({ n: 1 });
      await step.job("plain", {});
      await step.job("keyed", {});
      await step.commit("send", (tx) => queue.send(tx, "happened", "key", {}));
      await step.commit("enqueue", (tx) =>
        queue.enqueue(tx, "latest", {}, { delay: { seconds: 0 } }),
      );
      throw new FailJob("no");
    });
    const names = ["plain", "keyed", "subscriber", "latest", "failed"];
    expect(received).toEqual(names.map((name) => [name, ADA]));
  });

  test("a whenCancelled job inherits the context of the cancelled job", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "parent", {}, { context: ADA });
    await admin.cancel(fixture.db, id);
    expect(await drain()).toEqual([["cancelled", ADA]]);
  });

  test("a child job inherits its parent's context unless step.job is given the context option", async () => {
    await queue.enqueueNow(fixture.db, "parent", {}, { context: ADA });
    const received = await drain(async ({ step }) => {
      await step.job("plain", {}, { context: BEN });
      await requestContext.run(BEN, () => step.job("keyed", {}));
    });
    expect(received).toEqual([
      ["plain", BEN],
      ["keyed", ADA],
    ]);
  });

  test("a job enqueued in a handler inherits its context, even through a second createQueue() object", async () => {
    await queue.enqueueNow(fixture.db, "parent", {}, { context: ADA });
    const received = await requestContext.run(BEN, drain, async ({ context }) => {
      await requestContext.run(context, () => strictQueue.enqueueNow(fixture.db, "plain", {}));
    });
    expect(received).toEqual([["plain", ADA]]);
  });

  test("beforeCommit receives the stored context even if the handler has mutated its copy", async () => {
    const received: unknown[] = [];
    await runHandler({
      // `z.custom` returns its input object without copying it.
      queue: createQueue({
        jobs: { plain: jobs.plain },
        context: { schema: z.custom<typeof BEN>(), tenant: false },
      }),
      db: fixture.db,
      name: "plain",
      payload: {},
      context: BEN,
      beforeCommit: async (_, { context }) => void received.push(context),
      handlers: {
        plain: (args) => {
          Object.assign(args.context, { tenant: "cy" });
          return args.commit(() => undefined);
        },
      },
    });
    expect(received).toEqual([{ tenant: "ben" }]);
  });

  test("propagates the stored context unchanged, even if the schema transforms it or current() throws", async () => {
    const store = new AsyncLocalStorage<string>();
    const transformingQueue = createQueue({
      jobs: { plain: jobs.plain },
      context: {
        schema: z.string().transform((tenant) => `${tenant}!`),
        tenant: false,
        current: () => z.string().parse(store.getStore()),
      },
    });
    const enqueue = async () => void (await transformingQueue.enqueueNow(fixture.db, "plain", {}));
    const outcome = await runHandler({
      queue: transformingQueue,
      name: "plain",
      payload: {},
      context: "ada",
      db: fixture.db,
      handlers: {
        async plain({ context, commit }) {
          await store.run(context, enqueue);
          await commit(async (tx) => void (await transformingQueue.enqueue(tx, "plain", {})));
        },
      },
    });
    expect([outcome.kind, await storedContexts()]).toEqual(["done", ["ada", "ada"]]);
  });

  test("a worker leaves a job queued, without using an attempt, if its stored context fails the schema", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "plain", {});
    const { names } = await checkJobs({ queue: strictQueue, db: fixture.db });
    expect(names).toMatchObject([{ unfit: 1, problems: [{ problem: "the context is missing" }] }]);
    await using worker = createWorker({
      queue: strictQueue,
      db: fixture.db,
      handlers: noopHandlers,
      around: () => expect.unreachable(),
      instrumentation: fixture.spy.listener,
    });
    await worker.start();
    const { error } = await fixture.spy.next("job.unreadable");
    await worker.stop();
    expect(error.message).toContain("the stored context does not match");
    expect(await fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
  });

  test("the dashboard shows a job's context only with showPayloads", async () => {
    const { id } = await queue.enqueueNow(
      fixture.db,
      "plain",
      {},
      { context: { tenant: "<ada>" } },
    );
    const page = async (showPayloads: boolean) => {
      const dashboard = createDashboard({
        queue,
        db: fixture.db,
        basePath: "/q",
        authorize: () => true,
        showPayloads,
      });
      return (await dashboard(new Request(`http://localhost/q/jobs/${id}`))).text();
    };
    expect(await page(true)).toMatch(/<h2>Context<\/h2>[^]*&lt;ada&gt;/);
    expect(await page(false)).not.toContain("ada&gt;");
  });
});

describe("schedules", () => {
  const cron = "* * * * * *";

  test("a scheduled job gets its schedule's context, not the one in which createScheduler was called", async () => {
    await requestContext.run(ADA, () =>
      fixture.db.transaction((tx) => queue.schedule(tx, "plain", { n: 1 }, { key: "a", cron })),
    );
    await using scheduler = requestContext.run({ tenant: "creator" }, () =>
      createScheduler({
        queue,
        db: fixture.db,
        userSchedules: true,
        schedules: {
          own: { job: "plain", payload: { n: 2 }, cron, context: BEN },
          none: { job: "plain", payload: { n: 3 }, cron },
        },
      }),
    );
    await scheduler.start();
    const scheduledJobs = () =>
      fixture.rows("select distinct payload ->> 'n' as n, context from queue_jobs order by 1");
    await expect.poll(scheduledJobs).toHaveLength(3);
    expect((await scheduledJobs()).map((row) => row["context"])).toEqual([ADA, BEN, null]);
  });

  test("rejects a schedule without a context if the schema requires one", () => {
    const schedules = { nightly: { job: "plain", payload: {}, cron } } as const;
    expect(() => createScheduler({ queue: strictQueue, db: fixture.db, schedules })).toThrow(
      'schedules.nightly: Context of job "plain" is missing',
    );
  });
});

test.for([
  { per: undefined, batches: ["ada 1, ada 1", "ada 2", "ben 1"] },
  { per: ["tenant"] as const, batches: ["ada 1, ada 2, ada 1", "ben 1"] },
  { per: ["request"] as const, batches: ["ada 1, ada 1", "ada 2", "ben 1"] },
  { per: ["misspelt" as "tenant"], batches: ["ada 1, ada 1", "ada 2", "ben 1"] },
])(
  "a batch handler never receives jobs of two tenants in one call (per: $per)",
  async ({ per, batches }) => {
    for (const [tenant = "", request] of ["ada 1", "ben 1", "ada 2", "ada 1"].map((t) =>
      t.split(" "),
    ))
      await strictQueue.enqueueNow(fixture.db, "plain", {}, { context: { tenant, request } });
    const received: string[] = [];
    const { done } = await drainJobs({
      queue: createQueue({ jobs, messages, context: { schema, tenant: ({ tenant }) => tenant } }),
      db: fixture.db,
      only: ["plain"],

      around: ({ context }, run) => run({ hooked: context.tenant }),
      handlers: {
        plain: {
          batch: { max: 10, per },
          run({ jobs: members, context, hooked }) {
            expect([context, hooked]).toEqual([members[0]?.context, members[0]?.context.tenant]);
            received.push(
              members.map((job) => `${job.context.tenant} ${job.context.request}`).join(", "),
            );
          },
        },
      },
    });
    expect([done.length, received.toSorted()]).toEqual([4, batches]);
  },
);
