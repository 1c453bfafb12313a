import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import fc from "fast-check";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { jsonTree } from "../support/json-tree.js";

const queue = createQueue({
  jobs: defineJobs({
    echo: defineJob({ payload: z.unknown() }),
    mirror: defineJob({ payload: z.unknown(), result: z.unknown() }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

test("a handler receives any JSON payload unchanged from enqueue and enqueueMany", async () => {
  const payloads = fc.sample(jsonTree, 300);
  const received = new Map<number, unknown>();
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    only: ["echo"],
    handlers: { echo: ({ job, payload }) => void received.set(job.id, payload) },
  });
  const many = payloads.map((payload) => ({ name: "echo" as const, payload }));
  const ids = await fixture.db.transaction(async (tx) => {
    const batch = [...(await queue.enqueueMany(tx, many.slice(0, 200)))];
    for (const { payload } of many.slice(200)) batch.push(await queue.enqueue(tx, "echo", payload));
    return batch.map(({ id }) => id);
  });
  await worker.start();
  for (const _ of ids) await fixture.spy.next("job.done");
  expect(ids.map((id) => received.get(id))).toEqual(payloads);
});

test("stores any JSON result unchanged, even if it is written in one batch with other jobs' errors", async () => {
  const payloads = fc.sample(jsonTree, 300);
  await using worker = createWorker({
    queue,
    db: fixture.db,
    concurrency: 100,
    instrumentation: fixture.spy.listener,
    handlers: {
      echo: ({ payload }) => Promise.reject(new Error(JSON.stringify(payload))),
      mirror: ({ payload }) => payload,
    },
  });
  const items = payloads.flatMap((payload) => [
    { name: "mirror" as const, payload },
    { name: "echo" as const, payload },
  ]);
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  await worker.start();
  for (const _ of payloads) {
    await fixture.spy.next("attempt.errored");
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "mirror");
  }
  const mismatches = await fixture.rows(
    `select payload, result from queue_jobs
     where name = 'mirror' and result is distinct from payload`,
  );
  expect(mismatches).toEqual([]);
});
