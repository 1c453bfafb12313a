import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const circular: { self?: unknown } = {};
circular.self = circular;

/** Results that cannot be stored as JSON or jsonb. */
const unstorableResults: Record<string, () => unknown> = {
  circular: () => circular,
  map: () => new Map([["a", 1]]),
  function: () => () => 1,
  symbol: () => Symbol("s"),
  "toJSON that throws": () => ({
    toJSON() {
      throw new Error("no JSON of me");
    },
  }),
  "getter that throws": () => ({
    get value() {
      throw new Error("no value");
    },
  }),
  "100 MB": () => ({ text: "x".repeat(100_000_000) }),
};

const storableResults: Record<string, unknown> = {
  fine: { pages: 3 },
  scraped: { text: "a\0b\uD800", id: 1n, share: Number.NaN, sent: [undefined] },
};

const queue = createQueue({
  jobs: defineJobs({
    free: defineJob({ payload: z.object({ what: z.string() }) }),
    checked: defineJob({
      payload: z.object({ what: z.string() }),
      result: z.any(),
      maxAttempts: 2,
      backoff: { seconds: 0 },
    }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createTestWorker = () =>
  createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      // The types forbid returning a value here, but plain JavaScript can.
      free: ({ payload }) => unstorableResults[payload.what]?.() as undefined,
      checked: ({ payload }) =>
        storableResults[payload.what] ?? unstorableResults[payload.what]?.(),
    },
  });

describe("a result that cannot be stored", () => {
  test.each(Object.keys(unstorableResults))(
    "fails each attempt with RESULT_INVALID: %s",
    async (what) => {
      await using worker = createTestWorker();
      await worker.start();
      const { id } = await queue.enqueueNow(fixture.db, "checked", { what });
      await fixture.spy.next("job.failed");
      const job = await fixture.job(id);
      expect(job).toMatchObject({ status: "failed", attempts: 2, result: null });
      expect(job?.errors.map(({ code }) => code)).toEqual(["RESULT_INVALID", "RESULT_INVALID"]);
      expect(fixture.spy.all("statement.errored")).toEqual([]);
    },
  );

  test.each(Object.keys(unstorableResults))(
    "ignores the return value if the job has no result schema: %s",
    async (what) => {
      await using worker = createTestWorker();
      await worker.start();
      const { id } = await queue.enqueueNow(fixture.db, "free", { what });
      await fixture.spy.next("job.done");
      expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1, result: null });
    },
  );
});

test("stores a valid result when the job completes", async () => {
  await using worker = createTestWorker();
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "checked", { what: "fine" });
  await fixture.spy.next("job.done");
  expect(await fixture.job(id)).toMatchObject({ status: "done", result: { pages: 3 } });
});

test("completes a job whose result is not valid JSON by converting the offending values", async () => {
  await using worker = createTestWorker();
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "checked", { what: "scraped" });
  await fixture.spy.next("job.done");
  expect(await fixture.job(id)).toMatchObject({
    attempts: 1,
    result: { text: "a\uFFFDb\uFFFD", id: "1", share: null, sent: [null] },
  });
});

test("fails only the affected job with OUTCOME_REFUSED if the database rejects its outcome", async () => {
  await fixture.rows(`
    create function refuse() returns trigger language plpgsql as $$
      begin raise exception 'no' using errcode = '23514'; end $$;
    create trigger refuse before update on queue_jobs for each row
      when (new.status = 'done' and new.payload ->> 'what' = 'refused') execute function refuse()`);
  await using worker = createTestWorker();
  const jobs = await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      ["fine", "refused", "fine", "fine"].map((what) => ({
        name: "free" as const,
        payload: { what },
      })),
    ),
  );
  await worker.start();
  const { jobId, error } = await fixture.spy.next("job.failed");
  for (const _ of [1, 2, 3]) await fixture.spy.next("job.done");
  await fixture.rows("drop trigger refuse on queue_jobs");

  expect(error.code).toBe("OUTCOME_REFUSED");
  expect(jobId).toBe(jobs[1]?.id);
  expect(await fixture.job(jobId)).toMatchObject({ status: "failed", attempts: 1 });
  expect(await fixture.rows("select status from queue_jobs order by id")).toEqual([
    { status: "done" },
    { status: "failed" },
    { status: "done" },
    { status: "done" },
  ]);
});
