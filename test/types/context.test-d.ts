import { drizzle } from "drizzle-orm/node-postgres";
import { type ContextOf, createQueue, defineJob, type Queue, type TxOf } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import {
  type BatchHandlerFor,
  createWorker,
  defineHandlers,
  type HandlerFor,
  type Hooks,
} from "drizzle-queue/worker";
import pg from "pg";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const jobs = { mail: defineJob({ payload: z.object({ to: z.string() }) }) };
const schema = z.object({ tenant: z.string(), plan: z.string().default("free") });
type Tenant = z.output<typeof schema>;
const queue = createQueue({
  jobs,
  context: { schema, tenant: ({ tenant }) => tenant, current: () => ({ tenant: "ada" }) },
});
const db = drizzle(new pg.Pool());
const payload = { to: "ada" };
const mailer = { send: (to: string) => to.length };
type Dependencies = { readonly mailer: typeof mailer };

test("the context schema types both the enqueue option and the handler's context", () => {
  void queue.enqueueNow(db, "mail", payload, { context: { tenant: "ada" } });
  // @ts-expect-error The tenant is missing.
  void queue.enqueueNow(db, "mail", payload, { context: { plan: "pro" } });
  // @ts-expect-error This queue has no context.
  void createQueue({ jobs }).enqueueNow(db, "mail", payload, { context: { tenant: "ada" } });
  // @ts-expect-error `current` returns the wrong type.
  createQueue({ jobs, context: { schema, tenant: false, current: () => ({ tenant: 1 }) } });
  // @ts-expect-error A Date does not survive JSON.
  createQueue({ jobs, context: { schema: z.object({ at: z.date() }), tenant: false } });
  // @ts-expect-error `tenant` is required.
  createQueue({ jobs, context: { schema } });
  // @ts-expect-error The context has no such field.
  createQueue({ jobs, context: { schema, tenant: ({ org }) => org } });
  defineJob({
    payload: schema,
    limitKey: (_, { tenant }) => tenant,
    tags: (_, owner) => ({ of: owner.tenant }),
  });
  defineHandlers(queue, db, {
    mail: ({ context }) => void expectTypeOf(context).toEqualTypeOf<Tenant>(),
  });
  const _optional = createQueue({
    jobs,
    context: { schema: schema.optional(), tenant: ({ tenant }) => tenant },
  });
  expectTypeOf<ContextOf<typeof _optional>>().toEqualTypeOf<Tenant | undefined>();
  expectTypeOf(queue).toExtend<Queue<typeof jobs>>();
});

test("the context schema types the option of waitForJob and watch", () => {
  const job = { id: 1, name: "mail" } as const;
  void queue.waitForJob(db, job, { context: { tenant: "ada" } });
  queue.watch(db, job, { context: null });
  queue.watch(db, 1, { context: { tenant: "ada" }, showOutput: true });
  // @ts-expect-error The tenant is missing.
  void queue.waitForJob(db, job, { context: { plan: "pro" } });
  // @ts-expect-error The tenant is missing.
  queue.watch(db, job, { context: { plan: "pro" } });
  // @ts-expect-error A context is not a tenant's id.
  queue.watch(db, job, { context: "ada", showOutput: true });
  // @ts-expect-error This queue has no context.
  void createQueue({ jobs }).waitForJob(db, job, { context: { tenant: "ada" } });
});

test("handlers infer their dependencies from the around hook", () => {
  createWorker({
    queue,
    db,
    around: async ({ context, job }, run) => {
      expectTypeOf(context).toEqualTypeOf<Tenant>();
      expectTypeOf(job.name).toEqualTypeOf<"mail">();
      return run({ mailer });
    },
    beforeCommit: (tx, { context }) => {
      expectTypeOf(tx).toEqualTypeOf<TxOf<typeof db>>();
      return tx.execute(context.tenant);
    },
    handlers: { mail: (given) => void expectTypeOf(given.mailer).toEqualTypeOf<typeof mailer>() },
  });
  createWorker({
    queue,
    db,
    handlers: { mail: ({ context }) => void context.tenant },
    around: async (_, run) => {
      await run();
    },
  });
  // @ts-expect-error A handler has `commit` already.
  createWorker({ queue, db, around: (_, run) => run({ commit: 1 }), handlers: { mail() {} } });
});

test("a separately declared handler requires an around hook that provides its dependencies", () => {
  const mail: HandlerFor<typeof queue, "mail", typeof db, Dependencies> = (given) =>
    void given.mailer.send(given.context.tenant);
  const hooks: Hooks<TxOf<typeof db>, Tenant, Dependencies> = {
    around: (_, run) => run({ mailer }),
  };
  const setup = { queue, db, ...hooks, handlers: { mail } };
  createWorker(setup);
  createDrain({ ...setup, maxDuration: { seconds: 55 } });
  void drainJobs({ ...setup, around: (_, run) => run({ mailer: { send: (_to: string) => 0 } }) });
  void runHandler({ ...setup, name: "mail", payload });
  void runBatch({ ...setup, name: "mail", payloads: [payload] });
  // @ts-expect-error No `around` provides the mailer.
  createWorker({ queue, db, handlers: { mail } });
  // @ts-expect-error This `around` does not provide the mailer.
  void drainJobs({ ...setup, around: (_, run) => run({ other: 1 }) });
});

test("batch.per accepts only context fields, and each job in a batch has its own context", () => {
  const mail: BatchHandlerFor<typeof queue, "mail", typeof db> = {
    batch: { max: 10, per: ["tenant"] },
    run: ({ jobs: [first] }) => expectTypeOf(first?.context).toEqualTypeOf<Tenant | undefined>(),
  };
  createWorker({ queue, db, around: (_, run) => run({ mailer }), handlers: { mail } });
  // @ts-expect-error The context has no such field.
  defineHandlers(queue, db, { mail: { ...mail, batch: { max: 10, per: ["customer"] } } });
});
