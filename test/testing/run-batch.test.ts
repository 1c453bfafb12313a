import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, FailJob, isQueueError } from "drizzle-queue";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    embed: defineJob({
      payload: z.object({ text: z.string() }),
      result: z.object({ length: z.int() }),
    }),
    other: defineJob({ payload: z.void() }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table texts (text text)");
});
beforeEach(async () => void (await fixture.rows("truncate texts")));
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  embed: {
    batch: { max: 3 },
    run: ({ jobs, commit }) => {
      for (const { payload, reject } of jobs)
        if (payload.text === "") reject(new FailJob("No text."));
      if (jobs.some(({ payload }) => payload.text === "bad")) throw new Error("422");
      return commit(async (tx, leasedJobs) => {
        for (const { payload } of leasedJobs)
          await tx.execute(sql`insert into texts values (${payload.text})` as never);
        return leasedJobs.map(({ payload }) => ({ length: payload.text.length }));
      });
    },
  },
  other: () => undefined,
});

const payloads = ["tea", "", "honey"].map((text) => ({ text }));

test("runBatch returns each job's outcome, and persists the writes of commit", async () => {
  const outcomes = await runBatch({ queue, db: fixture.db, handlers, name: "embed", payloads });
  expect(outcomes).toEqual([
    { kind: "done", isCommitted: true, result: { length: 3 } },
    { kind: "fail", error: expect.any(FailJob) },
    { kind: "done", isCommitted: true, result: { length: 5 } },
  ]);
  expect(await fixture.rows("select text from texts")).toEqual([
    { text: "tea" },
    { text: "honey" },
  ]);
});

test("a batch handler's error retries every job in runBatch, and fails a job on its last attempt in runHandler", async () => {
  const mixedPayloads = [{ text: "bad" }, { text: "tea" }];
  const outcomes = await runBatch({
    queue,
    db: fixture.db,
    handlers,
    name: "embed",
    payloads: mixedPayloads,
  });
  expect(outcomes.map(({ kind }) => kind)).toEqual(["retry", "retry"]);
  const run = (text: string, attempt: number) =>
    runHandler({ queue, db: fixture.db, handlers, name: "embed", payload: { text }, attempt });
  expect(await run("bad", 10)).toMatchObject({ kind: "fail", error: { message: "422" } });
  expect(await run("tea", 1)).toMatchObject({ kind: "done", result: { length: 3 } });
});

test.each([
  ["too many payloads", { payloads: [...payloads, ...payloads] }, "1 to 3"],
  ["no payload", { payloads: [] }, "1 to 3"],
  ["a handler that takes single jobs", { name: "other" }, "runHandler"],
])("runBatch rejects %s", async (_, change, message) => {
  const options = { queue, handlers, name: "embed" as const, payloads, ...(change as object) };
  const error = await runBatch(options).catch((thrown: unknown) => thrown);
  expect(isQueueError(error, "INVALID_OPTION")).toBe(true);
  expect((error as Error).message).toContain(message);
});

test("drainJobs runs batches as a worker does", async () => {
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      payloads.map((payload) => ({ name: "embed" as const, payload })),
    ),
  );
  const { done, failed } = await drainJobs({ queue, db: fixture.db, handlers });
  expect([done.length, failed.length]).toEqual([2, 1]);
  expect(
    await fixture.rows("select count(distinct xmin::text)::int as transactions from texts"),
  ).toEqual([{ transactions: 1 }]);
});

test("a value returned without a result schema is dropped, even if it is not JSON", async () => {
  const circular: unknown[] = [1n];
  circular.push(circular);
  const run = async () => circular;
  for (const other of [run, { batch: { max: 2 }, run }]) {
    const { id } = await queue.enqueueNow(fixture.db, "other", undefined);
    await drainJobs({ queue, db: fixture.db, only: ["other"], handlers: { other } });
    expect(await fixture.rows(`select status, result from queue_jobs where id = ${id}`)).toEqual([
      { status: "done", result: null },
    ]);
  }
});
