import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  type PayloadOf,
  type PgExecutor,
  type RequireTx,
  type TxOf,
} from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import {
  type BatchHandlerFor,
  createWorker,
  defineHandlers,
  defineWorker,
  type Handler,
  type HandlerFor,
  type Handlers,
  handlersFor,
  type Step,
} from "drizzle-queue/worker";
import { describe, expectTypeOf, test } from "vitest";
import { z } from "zod";

const db = drizzle("postgres://localhost/app");
type Db = typeof db;
declare const tx: TxOf<Db>;
const server = z.object({ serverId: z.int() });

describe("a handler of a job without a result schema", () => {
  const queue = createQueue({ jobs: { mail: defineJob({ payload: server }) } });
  type Mail = HandlerFor<typeof queue, "mail", Db>;
  const sendMail = async () => ({ messageId: "1" });
  const payload = { serverId: 1 };

  test("may return a value, however it is defined", () => {
    defineHandlers(queue, { mail: () => sendMail() });
    defineHandlers(queue, db, { mail: () => db.execute("select 1") });
    handlersFor(defineWorker({ queue, db }), { mail: async () => 42 });
    createWorker({ queue, db, handlers: { mail: (job) => [job].length } });
    createDrain({ queue, db, maxDuration: { minutes: 1 }, handlers: { mail: () => sendMail() } });
    void drainJobs({ queue, db, handlers: { mail: () => sendMail() } });
    void runHandler({ queue, name: "mail", payload, handlers: { mail: () => sendMail() } });
    expectTypeOf(sendMail).toExtend<Mail>();
    expectTypeOf({ mail: sendMail }).toExtend<Handlers<typeof queue.jobs, TxOf<Db>>>();
  });

  test("may return a value for a batch", () => {
    const mail: BatchHandlerFor<typeof queue, "mail", Db> = { batch: { max: 2 }, run: sendMail };
    void runBatch({ queue, name: "mail", payloads: [payload], handlers: { mail } });
  });

  test("can still return a promise that it resolves without a value", () => {
    defineHandlers(queue, { mail: () => new Promise((resolve) => resolve()) });
  });

  test("can be called where nothing may be returned", () => {
    void ((mail: Mail, job: Parameters<Mail>[0]): Promise<void> | void => mail(job));
    void (async (mail: Mail, job: Parameters<Mail>[0]): Promise<void> => mail(job));
    const { mail } = defineHandlers(queue, db, { mail: sendMail });
    expectTypeOf(mail).returns.toEqualTypeOf<Promise<void> | void>();
  });

  test("can be wrapped by a function that is generic over the job", () => {
    void (<D>(inner: Handler<D, string, Db>): Handler<D, string, Db> =>
      (job) =>
        inner(job));
  });
});

describe("a union of job names", () => {
  const queue = createQueue({
    jobs: {
      users: defineJob({ payload: server, result: z.int() }),
      items: defineJob({ payload: server.extend({ full: z.boolean().default(false) }) }),
      library: defineJob({ payload: server.extend({ libraryId: z.string() }) }),
      either: defineJob({ payload: z.union([server, z.string()]) }),
      anything: defineJob({ payload: z.any() }),
      tick: defineJob({ payload: z.void() }),
      tock: defineJob({ payload: z.void() }),
    },
    messages: { synced: server, failed: server },
  });
  type Jobs = typeof queue.jobs;
  const payload = { serverId: 1 };
  const daily = { key: 1, cron: "@daily" };
  type AppStep = Step<Jobs, typeof queue.messages, TxOf<Db>>;

  test("takes a payload that fits every job", () =>
    void (async (name: "users" | "items" | "either", step: AppStep) => {
      expectTypeOf((await queue.enqueue(tx, name, payload)).name).toEqualTypeOf<typeof name>();
      await queue.enqueueNow(db, name, payload);
      await queue.enqueueMany(tx, [
        { name, payload },
        { name: "tick", payload: undefined },
      ]);
      await queue.schedule(tx, name, payload, daily);
      expectTypeOf(await step.job(name, payload)).toEqualTypeOf<number | null>();
      await step.jobs(name, [payload]);
      for (const each of ["tick", "tock"] as const) await queue.enqueue(tx, each, undefined);
      for (const each of ["synced", "failed"] as const) await queue.send(tx, each, 1, payload);
    }));

  test("rejects a payload that fits only some of the jobs", () =>
    void (async (name: "users" | "library", step: AppStep) => {
      await queue.enqueue(tx, name, { ...payload, libraryId: "a" });
      // @ts-expect-error `libraryId` is missing.
      await queue.enqueue(tx, name, payload);
      // @ts-expect-error `libraryId` is missing.
      await queue.enqueueNow(db, name, payload);
      // @ts-expect-error `libraryId` is missing.
      await queue.enqueueMany(tx, [{ name, payload }]);
      // @ts-expect-error `libraryId` is missing.
      await queue.schedule(tx, name, payload, daily);
      // @ts-expect-error `libraryId` is missing.
      await step.job(name, payload);
      // @ts-expect-error `libraryId` is missing.
      await step.jobs(name, [payload]);
    }));

  test("is not widened by a job that takes anything, or nothing", () => {
    expectTypeOf<PayloadOf<Jobs, "users" | "anything">>().toEqualTypeOf<typeof payload>();
    expectTypeOf(payload).not.toExtend<PayloadOf<Jobs, "users" | "tick">>();
    expectTypeOf(undefined).not.toExtend<PayloadOf<Jobs, "users" | "tick">>();
  });

  test("a transaction that has passed RequireTx is accepted by every method", () =>
    void (async <T extends PgExecutor>(checked: T & RequireTx<T>) => {
      await queue.enqueue(checked, "users", payload);
      await queue.enqueueMany(checked, []);
      await queue.send(checked, "synced", 1, payload);
    }));
});
