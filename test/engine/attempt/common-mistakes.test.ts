import { sql } from "drizzle-orm";
import { type BackoffOption, createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { errorWith } from "./attempt-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.string();
const queue = createQueue({
  jobs: {
    count: defineJob({ payload, result: z.object({ rows: z.number() }), lease: { seconds: 3 } }),
  },
});

test.for<[string, BackoffOption]>([
  ["reads the error", (_, error) => ({ seconds: Object(error).retryAfter })],
  ["has a default for the error", (_, error = {}) => ({ seconds: Object(error).retryAfter })],
])("a backoff that %s works for jobs, batches and steps", async ([, backoff]) => {
  const job = defineJob({ payload, backoff });
  const jobs = { job, batch: job, inherited: job, own: defineJob({ payload }) };
  const retrying = createQueue({ jobs, instrumentation: fixture.spy.listener });
  const fail = () => Promise.reject(Object.assign(new Error("429"), { retryAfter: 70 }));
  await using worker = createWorker({
    queue: retrying,
    db: fixture.db,
    handlers: {
      job: fail,
      batch: { batch: { max: 2 }, run: fail },
      inherited: ({ step }) => step("call", fail, { maxAttempts: 2 }),
      own: ({ step }) => step("call", fail, { backoff }),
    },
  });
  for (const name of Object.keys(jobs)) await retrying.enqueueNow(fixture.db, name as "job", "");
  await worker.start();
  for (const type of [
    "attempt.errored",
    "attempt.errored",
    "step.errored",
    "step.errored",
  ] as const)
    expect(await fixture.spy.next(type)).toMatchObject({ retryInMs: 70_000 });
  expect(fixture.spy.all("option.errored")).toEqual([]);
});

test("a delay until a time that has passed is zero, but a negative setting is an error", async () => {
  const delay = { hours: -1 };
  expect(new SnoozeJob({ delay }).delayMs).toBe(0);
  await queue.enqueueNow(fixture.db, "count", "", { delay });
  const { id } = await queue.enqueueNow(fixture.db, "count", "", { delay: { days: 1 } });
  await createAdmin({ queue }).reschedule(fixture.db, id, { delay });
  const due =
    "select from queue_jobs where available_at between now() - interval '1 minute' and now()";
  expect(await fixture.rows(due)).toHaveLength(2);
  expect(() => defineJob({ payload, backoff: delay })).toThrow("0 or more");
  expect(() =>
    defineJob({ payload, orderingKey: (key) => key, debounce: { delay, maxDelay: { hours: 1 } } }),
  ).toThrow("0 or more");
});

const advice = "what the callback of commit returns";
test.for([
  [[], { kind: "retry", error: errorWith(advice) }],
  [{ rows: 1 }, { kind: "done", warnings: [{ advice: expect.stringContaining(advice) }] }],
  [{ rows: 2 }, { kind: "done", warnings: [] }],
] as const)(
  "a handler returns two rows after its commit returned %j",
  async ([value, expected]) => {
    const outcome = await runHandler({
      queue,
      db: fixture.db,
      name: "count",
      payload: "",
      handlers: {
        count: ({ commit }) => commit(async () => value as never).then(() => ({ rows: 2 })),
      },
    });
    expect(outcome).toMatchObject(expected);
  },
);

test.for(DRIVERS)("a slow statement in commit names the lease, on $driver", async ({ open }) => {
  const app = open(fixture.url);
  await using _ = { [Symbol.asyncDispose]: () => app.close() };
  await using worker = createWorker({
    queue,
    db: app.db,
    instrumentation: fixture.spy.listener,
    handlers: {
      count: ({ commit }) =>
        commit((tx) => tx.execute(sql`select pg_sleep(60)`).then(() => ({ rows: 0 }))),
    },
  });
  await queue.enqueueNow(fixture.db, "count", "");
  await worker.start();
  const { error } = await fixture.spy.next("attempt.errored");
  expect(error).toEqual(
    errorWith("raise lease", { code: "57014", stack: expect.stringContaining("common-mistakes") }),
  );
});

test("text that is cut inside an emoji, and too high a rate, are refused with a remedy", async () => {
  const cut = "😀".slice(0, 1);
  await expect(queue.enqueueNow(fixture.db, "count", cut)).rejects.toThrow("toWellFormed()");
  await expect(queue.enqueueNow(fixture.db, "count", "", { idempotencyKey: cut })).rejects.toThrow(
    "toWellFormed()",
  );
  const starts = { count: 20_000, per: { days: 1 } };
  for (const limit of [{ starts }, { perKey: { starts } }])
    expect(() => createQueue({ jobs: queue.jobs, limits: { default: limit } })).toThrow(
      "shorter window",
    );
});
