import { createQueue, defineJob, defineJobs, type TxOf } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type Handlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, expectTypeOf, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    order: defineJob({ payload: z.void(), result: z.unknown(), maxAttempts: 1 }),
  }),
  messages: { paid: z.string(), shipped: z.string(), ping: z.void(), note: z.string().nullable() },
});
const admin = createAdmin({ queue });
type Order = Handlers<
  typeof queue.jobs,
  TxOf<Fixture["db"]>,
  "order",
  typeof queue.messages
>["order"];
type SentMessage = readonly [message: keyof typeof queue.messages, value?: string | null];

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

async function startWorker(order: Order) {
  const instrumentation = fixture.spy.listener;
  const worker = createWorker({
    queue,
    db: fixture.db,
    handlers: { order },
    pollInterval: { milliseconds: 50 },
    instrumentation,
  });
  await worker.start();
  return worker;
}
const enqueue = () => queue.enqueueNow(fixture.db, "order", undefined);
const send = (...[message, value]: SentMessage) =>
  fixture.db.transaction((tx) => queue.send(tx, message, "ada", value as never));

/**
 * Returns the result of a handler that finishes without suspending, and asserts that a worker and
 * `runHandler` agree on it.
 */
async function runWithoutSuspending(
  order: Order,
  ...sent: readonly SentMessage[]
): Promise<unknown> {
  const job = await enqueue();
  const steps = createTestSteps(queue);
  for (const [message, value] of sent) {
    await send(message, value);
    steps.send(message, "ada", value as never);
  }
  await using _ = await startWorker(order);
  const outcome = await queue.waitForJob(fixture.db, job);
  expect([outcome?.status, fixture.spy.all("job.waits")]).toEqual(["done", []]);
  const result = outcome?.status === "done" && outcome.result;
  const testKitOutcome = await runHandler({
    queue,
    db: fixture.db,
    handlers: { order },
    name: "order",
    payload: undefined,
    steps,
  });
  expect(testKitOutcome).toMatchObject({ kind: "done", result });
  return result;
}

describe("the timeout of a wait", () => {
  test("expires immediately if zero or in the past, unless a message is already available", async () => {
    const times = [
      { seconds: 0 },
      { seconds: -2e9 },
      { until: new Date(-8e15) },
      { until: new Date(Date.now() - 60_000) },
    ];
    const order: Order = async ({ step }) => {
      const received: string[] = [];
      for (const [nth, time] of times.entries()) {
        await step.sleep(`${nth}`, time.until ?? time);
        for (const as of nth === 0 ? ["first", "second"] : [`${nth}`])
          received.push((await step.waitFor("paid", "ada", { ...time, as })) ?? "too late");
      }
      return received;
    };
    expect(await runWithoutSuspending(order, ["paid", "by card"])).toEqual([
      "by card",
      ...times.map(() => "too late"),
    ]);
  });

  test("accepts a Date, which is not re-evaluated on replay", async () => {
    const until = new Date(Date.now() + 86_400_000);
    let time = { until };
    await using _ = await startWorker(({ step }) => step.waitFor("paid", "ada", time));
    const job = await enqueue();
    await fixture.spy.next("job.waits");
    expect((await admin.listSteps(fixture.db, job.id)).steps).toMatchObject([{ dueAt: until }]);
    time = { until: new Date(Number.NaN) };
    await send("paid", "by card");
    expect(await queue.waitForJob(fixture.db, job)).toMatchObject({ result: "by card" });
  });

  test.for<readonly [unknown, string]>([
    [{ seconds: Number.NaN }, ".seconds must be a finite number, got NaN."],
    [{ days: 4_000 }, ", in milliseconds, must be a number from 0 to"],
    [{ until: new Date("soon") }, ".until must be a valid Date, at most ten years from now"],
    [{ until: "2030-01-01" }, ".until cannot be a string"],
    [{ until: new Date(0), days: 1 }, " has both until and a duration."],
    [new Date(0), ": time must be an object such as { until: date }"],
    [null, " must be an object"],
  ])("rejects the invalid timeout %o", async ([time, messageSuffix]) => {
    const order: Order = ({ step }) => step.waitFor("paid", "ada", time as never);
    const outcome = await runHandler({
      queue,
      db: fixture.db,
      handlers: { order },
      name: "order",
      payload: undefined,
      steps: createTestSteps(queue),
    });
    const message = expect.stringContaining(`step.waitFor("paid")${messageSuffix}`);
    expect(outcome).toMatchObject({ error: { code: "INVALID_OPTION", message } });
  });
});

test("step.waitFor distinguishes a message without a value from a timeout", async () => {
  const order: Order = async ({ step }) => {
    const withoutTimeout = await step.waitFor("ping", "ada", { as: "no time" });
    const received = await step.waitFor("ping", "ada", { days: 1 });
    const missed = await step.waitFor("ping", "ada", { seconds: 0, as: "missed" });
    const note = await step.waitFor("note", "ada", { days: 1 });
    expectTypeOf(received).toEqualTypeOf<true | undefined>();
    expectTypeOf(note).toEqualTypeOf<string | null | undefined>();
    return [withoutTimeout, received, missed, note].map(String);
  };
  const result = await runWithoutSuspending(order, ["ping"], ["ping"], ["note", null]);
  expect(result).toEqual(["undefined", "true", "undefined", "null"]);
});

test("explainJob lists only the step.waitFor calls that the handler made in its latest run", async () => {
  const job = await enqueue();
  const runUntilSuspended = async (order: Order): Promise<readonly string[] | undefined> => {
    const before = fixture.spy.all("job.waits").length;
    await admin.runNow(fixture.db, job.id);
    await using _ = await startWorker(order);
    await expect.poll(() => fixture.spy.all("job.waits")).toHaveLength(before + 1);
    const reasons = await admin.explainJob(fixture.db, job.id);
    return reasons?.filter(({ reason }) => reason === "waits").map(({ text }) => text);
  };
  const paid: Order = ({ step }) => step.waitFor("paid", "ada");
  await runUntilSuspended(paid);
  expect(await runUntilSuspended(({ step }) => step.waitFor("shipped", "ada"))).toEqual([
    'Waiting for message "shipped" with key "ada".',
  ]);
  expect((await checkJobs({ queue, db: fixture.db })).waits).toMatchObject([
    { message: "shipped" },
  ]);
  expect((await admin.listSteps(fixture.db, job.id)).steps).toMatchObject([
    { message: "paid", isUnreached: true },
    { message: "shipped", endedAt: null },
  ]);

  expect(await runUntilSuspended(paid)).toEqual(['Waiting for message "paid" with key "ada".']);
  await using _ = await startWorker(paid);
  await send("paid", "by card");
  expect(await queue.waitForJob(fixture.db, job)).toMatchObject({ result: "by card" });
});
