import { integer, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs, JobFailedError } from "drizzle-queue";
import { createWorker, type defineHandlers, type WorkerSettings } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const backoff = { seconds: 0 };
const user = z.object({ userId: z.string() });
const queue = createQueue({
  jobs: defineJobs({
    onboard: defineJob({ payload: user, result: z.unknown(), backoff, maxAttempts: 3 }),
    charge: defineJob({
      payload: user,
      result: z.object({ receipt: z.string() }),
      backoff,
      maxAttempts: 1,
    }),
    page: defineJob({
      payload: z.object({ page: z.number() }),
      result: z.number(),
      maxAttempts: 1,
    }),
  }),
  messages: { approved: z.object({ by: z.string() }) },
});
const accounts = pgTable("accounts", { userId: text("user_id"), calls: integer() });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table accounts (user_id text, calls int)");
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Handlers = Parameters<
  typeof defineHandlers<typeof queue.jobs, Fixture["db"], typeof queue.messages>
>[2];

const startWorker = async (handlers: Partial<Handlers>, settings: WorkerSettings = {}) => {
  const worker = createWorker({
    queue,
    db: fixture.db,
    handlers: {
      onboard: () => null,
      charge: ({ payload }) => ({ receipt: payload.userId }),
      page: ({ payload }) => payload.page,
      ...handlers,
    },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    ...settings,
  });
  await worker.start();
  return worker;
};
const run = async (handlers: Partial<Handlers>, settings?: WorkerSettings) => {
  await using _worker = await startWorker(handlers, settings);
  const { id } = await queue.enqueueNow(fixture.db, "onboard", { userId: "ada" });
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  return await fixture.job(id);
};

test("a step is retried with the same idempotency key, and never runs again once it has succeeded", async () => {
  const keys: string[] = [];
  let attempts = 0;
  const job = await run({
    onboard: async ({ step }) => {
      const customer = await step("customer", (key) => {
        keys.push(key);
        if (keys.length === 1) throw new Error("Not yet.");
        return { id: "c1" };
      });
      attempts += 1;
      if (attempts === 1) throw new Error("After the step.");
      return customer;
    },
  });
  expect(job).toMatchObject({ status: "done", result: { id: "c1" } });
  expect(attempts).toBe(2);
  expect(keys).toEqual([keys[0], keys[0]]);
});

test("step.commit applies its writes exactly once across retries", async () => {
  let attempts = 0;
  const job = await run({
    onboard: async ({ step, payload }) => {
      const rows = await step.commit("account", (tx) =>
        tx
          .insert(accounts)
          .values({ ...payload, calls: 1 })
          .returning({ userId: accounts.userId }),
      );
      await step.commit("once more", (tx) => tx.insert(accounts).values({ ...payload, calls: 2 }));
      attempts += 1;
      if (attempts === 1) throw new Error("After both.");
      return rows;
    },
  });
  expect(job).toMatchObject({ status: "done", result: [{ userId: "ada" }] });
  expect(await fixture.rows("select calls from accounts order by calls")).toEqual([
    { calls: 1 },
    { calls: 2 },
  ]);
});

test("step.sleep suspends the job and resumes it without using an attempt", async () => {
  let starts = 0;
  const job = await run({
    onboard: async ({ step, job }) => {
      starts += 1;
      const before = await step("before", () => Date.now());
      await step.sleep("nap", { seconds: 0.3 });
      return { sleptMs: Date.now() - before, attempt: job.attempt };
    },
  });
  expect(job).toMatchObject({ status: "done", attempts: 1, result: { attempt: 1 } });
  expect(job?.result).toMatchObject({ sleptMs: expect.toSatisfy((ms: number) => ms > 299) });
  expect(starts).toBe(2);
});

test("step.waitFor receives the message for its key, and returns undefined on timeout", async () => {
  await using _worker = await startWorker({
    onboard: async ({ step, payload }) => {
      const first = await step.waitFor("approved", payload.userId, { days: 7 });
      const second = await step.waitFor("approved", payload.userId, { seconds: 0.1, as: "second" });
      return { first, second: second ?? null };
    },
  });
  const { id } = await queue.enqueueNow(fixture.db, "onboard", { userId: "ada" });
  await fixture.spy.next("job.waits");
  await fixture.db.transaction((tx) => queue.send(tx, "approved", "bob", { by: "eve" }));
  await fixture.db.transaction((tx) => queue.send(tx, "approved", "ada", { by: "bob" }));
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  expect((await fixture.job(id))?.result).toEqual({ first: { by: "bob" }, second: null });
});

describe("child jobs", () => {
  test("step.job returns the child's result", async () => {
    const job = await run({
      onboard: async ({ step, payload }) => {
        const { receipt } = await step.job("charge", payload);
        return receipt;
      },
    });
    expect(job).toMatchObject({ status: "done", result: "ada" });
  });

  test("step.jobs returns all results even if finished jobs are deleted immediately", async () => {
    let results: unknown;
    const job = await run(
      {
        onboard: async ({ step }) => {
          const pages = await step.jobs(
            "page",
            Array.from({ length: 200 }, (_, page) => ({ page })),
          );
          results = pages.map((page) => (page.status === "done" ? page.result : null));
        },
      },
      { concurrency: 1, retention: { done: 0 } },
    );
    expect(results).toEqual(Array.from({ length: 200 }, (_, page) => page));
    expect(job).toBeUndefined();
  });

  test("step.job throws JobFailedError if the child fails", async () => {
    const job = await run({
      onboard: async ({ step, payload }) => {
        try {
          return await step.job("charge", payload);
        } catch (error) {
          return error instanceof JobFailedError && `${error.reason}: ${error.message}`;
        }
      },
      charge: () => {
        throw new Error("No money.");
      },
    });
    expect(job?.result).toMatch(/^failed: Job \d+ \("charge"\) has failed: Error: No money\.$/);
  });
});
