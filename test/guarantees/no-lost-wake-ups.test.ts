import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const JOBS = 150;
const ISOLATION_LEVELS = ["read committed", "repeatable read", "serializable"] as const;

const queue = createQueue({
  jobs: defineJobs({
    parent: defineJob({ payload: z.number(), result: z.number() }),
    child: defineJob({ payload: z.number(), result: z.number() }),
    asker: defineJob({ payload: z.number(), result: z.string() }),
  }),
  messages: { answer: z.string() },
});

let fixture: Fixture;
let workers: Worker[];
beforeAll(async () => {
  fixture = await openFixture();
  // Use two workers so that a parent's two children can finish concurrently.
  workers = Array.from({ length: 2 }, () =>
    createWorker({
      queue,
      db: fixture.db,
      concurrency: 20,
      pollInterval: { milliseconds: 100 },
      handlers: {
        async parent({ payload, step }) {
          const outcomes = await step.jobs("child", [payload, payload]);
          return outcomes.reduce((sum, end) => sum + (end.status === "done" ? end.result : 0), 0);
        },
        child: ({ payload }) => payload,
        asker: ({ payload, step }) => step.waitFor("answer", `${payload}`),
      },
    }),
  );
  await Promise.all(workers.map((worker) => worker.start()));
});
afterAll(async () => {
  await Promise.all(workers.map((worker) => worker.stop()));
  await fixture.close();
});

const numbers = Array.from({ length: JOBS }, (_, number) => number);
const waitForResults = (name: string) =>
  waitUntil(`all "${name}" jobs are done`, async () => {
    const rows = await fixture.rows<{ result: unknown }>(
      "select result from queue_jobs where name = $1 and status = 'done' order by id",
      [name],
    );
    return rows.length === JOBS ? rows.map(({ result }) => result) : undefined;
  });

test("a parent job resumes even if its last children finish concurrently", async () => {
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      numbers.map((payload) => ({ name: "parent" as const, payload })),
    ),
  );
  expect(await waitForResults("parent")).toEqual(numbers.map((number) => 2 * number));
});

test("step.waitFor receives a message sent before, during or after the start of the wait, at any isolation level", async () => {
  await Promise.all(
    numbers.map(async (number) => {
      await queue.enqueueNow(fixture.db, "asker", number, {
        delay: { milliseconds: (number * 7) % 40 },
      });
      await fixture.db.transaction((tx) => queue.send(tx, "answer", `${number}`, `to ${number}`), {
        isolationLevel: ISOLATION_LEVELS[number % ISOLATION_LEVELS.length] ?? "read committed",
      });
    }),
  );
  const received = (await waitForResults("asker")) as string[];
  expect(received.toSorted()).toEqual(numbers.map((number) => `to ${number}`).toSorted());
});
