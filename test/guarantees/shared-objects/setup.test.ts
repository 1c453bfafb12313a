/** Definitions, workers, drains and schedulers keep the options that they were created with. */
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { createTestSteps, drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { scramble } from "./scramble.js";

const payload = z.custom<{ to: string[] }>();
const queue = createQueue({ jobs: { mail: defineJob({ payload }) }, messages: { paid: payload } });
const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const mail = () => ({ to: ["ann"] });
const storedJobs = () => fixture.rows("select payload, priority from queue_jobs order by id");

test("defineJob and createQueue", () => {
  const create = (change: typeof scramble) => {
    const spec = {
      on: ["paid" as const],
      earlierNames: ["old"],
      backoff: { base: { seconds: 1 }, max: { seconds: 1 }, jitter: 0 },
      retention: { done: { days: 1 } },
      debounce: { delay: { seconds: 1 }, maxDelay: { seconds: 9 } },
    };
    const limits = { default: { running: 1, starts: { count: 1, per: { seconds: 1 } } } };
    const tables = { prefix: "app_" };
    const debounce = { ...spec.debounce, key: () => "k" };
    const job = defineJob({ ...spec, payload, debounce });
    const made = createQueue({ jobs: { job }, messages: { paid: payload }, limits, tables });
    change(spec, limits, tables);
    return JSON.stringify([{ ...job, payload: null }, made.limits, made.tables]);
  };
  expect(create(scramble)).toBe(create(() => {}));
});

const served = () => ({
  only: ["mail" as const],
  queues: ["default"],
  queueConcurrency: { default: 1 },
  retention: { done: { days: 1 } },
});
const yearly = () => ({
  yearly: { job: "mail" as const, cron: "0 0 1 1 *", payload: mail(), options: { priority: 3 } },
});
const makeDue = (years: number) =>
  fixture.rows(
    `update queue_schedules set last_due_at = now() - interval '${years} years', next_due_at = now()`,
  );

type Schedules = ReturnType<typeof yearly>;
const handlers = { mail() {} };
const startAndStop = (runner: { start(): Promise<void>; stop(): Promise<unknown> }) => async () => {
  await runner.start();
  await runner.stop();
};
const RUNNERS: Record<string, (schedules: Schedules) => () => Promise<unknown>> = {
  createScheduler: (schedules) => startAndStop(createScheduler({ queue, db, schedules })),
  createWorker: (schedules) => startAndStop(createWorker({ queue, db, handlers, schedules })),
  createDrain: (schedules) =>
    createDrain({ queue, db, handlers, schedules, maxDuration: { minutes: 1 } }).now,
};

test.each(Object.entries(RUNNERS))("%s: its schedules", async (_, create) => {
  const schedules = yearly();
  const run = create(schedules);
  scramble(schedules);
  await run();
  await makeDue(2);
  await run();
  expect(await storedJobs()).toEqual([{ payload: mail(), priority: 3 }]);
});

test("a schedule's payload function may reuse its object, and a getter stays live", async () => {
  const reused = mail();
  let name = "before";
  const missed = { max: 3 };
  const run = startAndStop(
    createScheduler({
      queue,
      db,
      schedules: {
        reusing: {
          job: "mail",
          cron: "0 0 1 1 *",
          missed: "all",
          payload: ({ dueAt }) => Object.assign(reused, { to: [dueAt.toISOString()] }),
        },
        live: {
          job: "mail",
          cron: "0 0 1 1 *",
          payload: {
            get to() {
              return [name];
            },
          },
        },
      },
    }),
  );
  name = "after";
  await run();
  await makeDue(missed.max);
  await run();
  const recipients = (await storedJobs()).map((job) => job["payload"].to[0]);
  expect(new Set(recipients).size).toBe(missed.max + 1);
  expect(recipients).toContain("after");
});

test("createWorker: the jobs that it serves", async () => {
  const { id } = await queue.enqueueNow(db, "mail", mail());
  const options = served();
  const worker = createWorker({ queue, db, handlers, ...options });
  scramble(options);
  await worker.start();
  await expect.poll(() => fixture.job(id)).toMatchObject({ status: "done" });
  await worker.stop();
});

test("createDrain: the jobs that it serves, if its setup waits for the first call", async () => {
  await queue.enqueueNow(db, "mail", mail());
  let isConnected = false;
  const lazy = new Proxy(db, {
    get: (target, key) =>
      isConnected || key === "transaction" ? Reflect.get(target, key) : undefined,
  });
  const options = served();
  const drain = createDrain({ queue, db: lazy, handlers, maxDuration: { minutes: 1 }, ...options });
  scramble(options);
  isConnected = true;
  expect(await drain.now()).toMatchObject({ done: 1 });
});

test("drainJobs: the jobs that it serves", async () => {
  await queue.enqueueNow(db, "mail", mail());
  const options = { only: ["mail" as const], queues: ["default"] };
  const report = drainJobs({ queue, db, handlers, ...options });
  scramble(options);
  expect((await report).done).toHaveLength(1);
});

test("runHandler, runBatch and createTestSteps", async () => {
  const seen: unknown[] = [];
  const given = [mail(), mail(), mail(), mail()] as const;
  const steps = createTestSteps(queue);
  steps.record("a", given[0]);
  steps.send("paid", "k", given[1]);
  const common = { queue, name: "mail" as const };
  const single = runHandler({
    ...common,
    payload: given[2],
    steps,
    handlers: {
      async mail({ payload: own, step }) {
        seen.push(own, await step("a", () => null), await step.waitFor("paid", "k"));
      },
    },
  });
  const batch = runBatch({
    ...common,
    payloads: [given[3]],
    handlers: { mail: { batch: { max: 1 }, run: ({ jobs }) => seen.push(jobs[0]?.payload) } },
  });
  scramble(...given);
  await Promise.all([single, batch]);
  expect(seen).toEqual([mail(), mail(), mail(), mail()]);
  scramble(steps.taken);
  expect(steps.taken.map(({ value }) => value)).toEqual([mail(), mail()]);
});
