import { drizzle } from "drizzle-orm/node-postgres";
import { combine, createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, defineWorker, handlersFor } from "drizzle-queue/worker";
import pg from "pg";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const order = z.object({ order: z.string() });
const billingJobs = {
  charge: defineJob({ payload: order, result: z.object({ by: z.enum(["card", "bank"]) }) }),
};
const shopJobs = {
  ship: defineJob({ payload: order, on: "paid", tags: ({ order }) => ({ order }) }),
  index: defineJob({ payload: order }),
};
const queue = createQueue({
  jobs: combine(billingJobs, shopJobs),
  messages: combine({ paid: order }, { returned: z.number() }),
  context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
});
const db = drizzle(new pg.Pool());
const mailer = { send: (to: string) => to.length };
const setup = defineWorker({
  queue,
  db,
  around: (_, run) => run({ mailer }),
  beforeCommit: (tx, { context }) => tx.execute(context.tenant),
});
const billing = handlersFor(setup, { charge: async () => ({ by: "card" }) });
const shop = handlersFor(setup, {
  ship: async (given) => {
    expectTypeOf(given.payload).toEqualTypeOf<{ order: string }>();
    expectTypeOf(given.context).toEqualTypeOf<{ tenant: string }>();
    expectTypeOf(given.mailer).toEqualTypeOf<typeof mailer>();
    expectTypeOf((await given.step.job("charge", given.payload)).by).toEqualTypeOf<
      "card" | "bank"
    >();
    expectTypeOf(await given.step.waitFor("returned", "A7")).toBeNumber();
    await given.commit(async (tx) => expectTypeOf(tx).toEqualTypeOf<TxOf<typeof db>>());
  },
  index: { batch: { max: 10 }, run: (given) => given.mailer.send(given.context.tenant) },
});
const handlers = combine(billing, shop);

test("combine preserves the types of jobs, messages and handlers", () => {
  expectTypeOf<keyof typeof queue.jobs>().toEqualTypeOf<"charge" | "ship" | "index">();
  expectTypeOf(queue.jobs.charge).toEqualTypeOf(billingJobs.charge);
  expectTypeOf<keyof typeof shop>().toEqualTypeOf<"ship" | "index">();
  void createAdmin({ queue }).findJobs(db, { tags: { tenant: "ada", order: "7" } });
  // @ts-expect-error No job has this tag.
  void createAdmin({ queue }).findJobs(db, { tags: { user: "ada" } });
  // @ts-expect-error No folder declares the message of "ship".
  createQueue({ jobs: combine(billingJobs, shopJobs) });
});

test("the result of defineWorker can be spread into createWorker, createDrain and the test helpers", () => {
  const payload = { order: "A7" };
  createWorker({ ...setup, handlers });
  createWorker({ ...setup, handlers: billing, only: ["charge"] });
  createDrain({ ...setup, handlers, maxDuration: { seconds: 55 } });
  void drainJobs({ ...setup, handlers, around: (_, run) => run({ mailer: { send: () => 0 } }) });
  void runHandler({ ...setup, handlers: billing, name: "charge", payload });
  void runBatch({ ...setup, handlers: shop, name: "index", payloads: [payload] });
  const plain = defineWorker({ queue: createQueue({ jobs: billingJobs }), db });
  createWorker({ ...plain, handlers: handlersFor(plain, { charge: () => ({ by: "bank" }) }) });
});

test("createWorker requires every handler and its dependencies", () => {
  // @ts-expect-error The shop's handlers are missing.
  createWorker({ ...setup, handlers: combine(billing) });
  // @ts-expect-error No `around` provides the mailer.
  createWorker({ queue, db, handlers });
  // @ts-expect-error This `around` does not provide the mailer.
  void drainJobs({ ...setup, handlers, around: (_, run) => run({ other: 1 }) });
  // @ts-expect-error Two folders handle "charge".
  combine(billing, shop, billing);
});
