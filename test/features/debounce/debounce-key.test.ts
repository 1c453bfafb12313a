import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { BACKDATE_SQL, PAST_YEARS_CRON } from "../schedules/user-schedules-fixture.js";

const payload = z.object({ product: z.string().nullable(), price: z.int() });
type Change = z.output<typeof payload>;
const delays = { delay: { minutes: 1 }, maxDelay: { minutes: 5 } };
const byProduct = { key: ({ product }: Change) => product, ...delays };
const reindex = defineJob({ payload, debounce: byProduct });
const subscriber = defineJob({ payload, debounce: byProduct, on: "changed" });
const queue = createQueue({
  messages: { changed: payload },
  jobs: {
    reindex: subscriber,
    notify: subscriber,
    parent: defineJob({ payload }),
    broken: defineJob({ payload, whenFailed: "alert" }),
    alert: defineJob({
      payload: failedJob(payload),
      debounce: { key: (failed) => failed.payload?.product ?? null, ...delays },
    }),
  },
});
/** Cast to one name: both jobs take the same payload, but `enqueue` rejects a union of names. */
const NAMES = ["reindex", "notify"] as readonly "reindex"[];
const tea: Change = { product: "tea", price: 1 };

let fixture: Fixture;
let runs: string[] = [];
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(enqueueFunctionSql(queue.tables, 1_000));
});
afterEach(async () => {
  await fixture.clear();
  runs = [];
});
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  reindex: ({ payload: { price } }) => void runs.push(`reindex ${price}`),
  notify: ({ payload: { price } }) => void runs.push(`notify ${price}`),
  parent: async ({ step }) => void (await step.job("reindex", tea)),
  broken() {
    throw new FailJob("No.");
  },
  alert: () => undefined,
});

const queuedKeys = async (): Promise<readonly unknown[]> =>
  (
    await fixture.rows("select ordering_key from queue_jobs where status = 'queued' order by 1")
  ).map((row) => row["ordering_key"]);

const forBothJobs =
  (enqueue: (name: (typeof NAMES)[number], change: Change) => PromiseLike<unknown>) =>
  async (change: Change): Promise<void> => {
    for (const name of NAMES) await enqueue(name, change);
  };

const ENTRY_POINTS: Record<string, (change: Change) => Promise<unknown>> = {
  enqueue: forBothJobs((name, change) =>
    fixture.db.transaction((tx) => queue.enqueue(tx, name, change)),
  ),
  enqueueMany(change) {
    const items = [...NAMES, ...NAMES].map((name) => ({ name, payload: change }));
    return fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  },
  enqueueInBatch: forBothJobs((name, change) =>
    queue.enqueueInBatch(Object.assign(drizzle(fixture.pool), { batch() {} }), name, change),
  ),
  send: (change) => fixture.db.transaction((tx) => queue.send(tx, "changed", "tea", change)),
  SQL: forBothJobs((name, change) =>
    fixture.rows(
      "select queue_debounce($1, $2, to_json(array[$1, 'tea'])::text, '1 min', '5 min')",
      [name, change],
    ),
  ),
  async "a user schedule"(change) {
    await fixture.db.transaction(async (tx) => {
      for (const name of NAMES)
        await queue.schedule(tx, name, change, { key: "tea", cron: PAST_YEARS_CRON });
    });
    await fixture.rows(BACKDATE_SQL);
    await createDrain({
      queue,
      db: fixture.db,
      handlers,
      userSchedules: true,
      maxDuration: { seconds: 25 },
    }).now();
  },
};

test.for(Object.entries(ENTRY_POINTS))(
  "jobs with different names and the same debounce key do not replace each other (via %s)",
  async ([, enqueue]) => {
    for (const name of NAMES) await queue.enqueueNow(fixture.db, name, tea);
    for (const price of [2, 3]) await enqueue({ ...tea, price });
    await drainJobs({ queue, db: fixture.db, handlers, runsScheduled: true });
    expect(runs.toSorted()).toEqual(["notify 3", "reindex 3"]);
  },
);

test("debounces whenFailed jobs unless their debounce key is null or invalid", async () => {
  // Two drains, because a follow-up cannot be replaced while the worker locks it to unblock it.
  for (const products of [["tea"], ["tea", "", null]]) {
    for (const product of products)
      await queue.enqueueNow(fixture.db, "broken", { product, price: 1 });
    await drainJobs({ queue, db: fixture.db, handlers });
  }
  expect(await queuedKeys()).toEqual(['["alert","tea"]', null, null]);
});

test("step.job rejects a debounced job as a child", async () => {
  const steps = createTestSteps(queue);
  const end = await runHandler({ queue, handlers, name: "parent", payload: tea, steps });
  expect(end).toMatchObject({ error: { code: "STEP_MISUSED" } });
});

test("keeps one debounced job per tenant and key, which findJobs finds by tenant and orderingKey", async () => {
  const context = { schema: z.string(), tenant: (tenant: string) => tenant };
  const tenants = createQueue({ jobs: { reindex }, context });
  for (const tenant of ["a", "b", "a"])
    await tenants.enqueueNow(fixture.db, "reindex", tea, { context: tenant });
  expect(await queuedKeys()).toHaveLength(2);
  const filter = { queue: "default", orderingKey: ["reindex", "tea"], tenant: "a" };
  expect(await createAdmin({ queue: tenants }).findJobs(fixture.db, filter)).toHaveLength(1);
});

test("a renamed job keeps its debounce key", async () => {
  const search = defineJob({ payload, debounce: byProduct, earlierNames: ["reindex"] });
  await queue.enqueueNow(fixture.db, "reindex", tea);
  await createQueue({ jobs: { search } }).enqueueNow(fixture.db, "search", tea);
  expect(await queuedKeys()).toEqual(Array(2).fill('["reindex","tea"]'));
});

test("accepts an array as the debounce key", async () => {
  const debounce = { cancelsRunning: true, key: () => ["tea", 7] } as const;
  const jobs = { deploy: defineJob({ payload, debounce }) };
  await createQueue({ jobs }).enqueueNow(fixture.db, "deploy", tea);
  expect(await queuedKeys()).toEqual(['["deploy","tea",7]']);
});

test("rejects a key function that returns no valid key", async () => {
  for (const key of [undefined, "", [], 7.5, Promise.resolve("a"), "a".repeat(510)]) {
    const jobs = { bad: defineJob({ payload, debounce: { ...delays, key: () => key as never } }) };
    await expect(createQueue({ jobs }).enqueueNow(fixture.db, "bad", tea)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining("debounce.key"),
    });
  }
});

test.for([
  [{ debounce: { ...delays, key: "tea" } }, "debounce.key must be a function"],
  [{ orderingKey: () => "a" }, "Remove orderingKey"],
  [{ idempotencyKey: () => "a" }, "no idempotencyKey"],
  [{ holdKeyWhenFailed: true }, "no debounce"],
] as const)(
  "defineJob rejects an invalid debounce key or an option that conflicts with it (case %#)",
  ([options, text]) => {
    expect(() => defineJob({ payload, debounce: byProduct, ...options } as never)).toThrow(text);
  },
);
