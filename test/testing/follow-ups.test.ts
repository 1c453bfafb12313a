import { cancelledJob, createQueue, defineJob, defineJobs, failedJob } from "drizzle-queue";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const charge = z.object({ order: z.string() });
const backoff = { seconds: 0 };
const queue = createQueue({
  jobs: defineJobs({
    charge: defineJob({ payload: charge, maxAttempts: 2, backoff, whenFailed: "chargeFailed" }),
    chargeFailed: defineJob({ payload: failedJob(charge) }),
  }),
});
const failedOrders: (string | undefined)[] = [];
const handlers = defineHandlers(queue, {
  charge: () => {
    throw new Error("no money");
  },
  chargeFailed: ({ payload }) => {
    failedOrders.push(payload.payload?.order);
  },
});
const payload = { order: "a" };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

test("runHandler returns the whenFailed job that a permanent failure would enqueue", async () => {
  const run = { queue, handlers, name: "charge", payload } as const;
  expect(await runHandler(run)).toMatchObject({ kind: "retry" });
  const end = await runHandler({ ...run, attempt: 2 });
  const failed = { id: 1, name: "charge", attempts: 2, payload };
  expect(end).toMatchObject({
    kind: "fail",
    followUp: {
      name: "chargeFailed",
      payload: { ...failed, error: { name: "Error", message: "no money", code: null } },
    },
  });
});

test("drainJobs runs the whenFailed job of a job that fails", async () => {
  await queue.enqueueNow(fixture.db, "charge", payload);
  const { done, failed } = await drainJobs({ queue, db: fixture.db, handlers });
  expect(failed).toMatchObject([{ name: "charge", attempt: 2 }]);
  expect(done).toMatchObject([{ name: "chargeFailed", attempt: 1 }]);
  expect(failedOrders).toEqual(["a"]);
});

test("drainJobs fails a job with an invalid payload immediately, instead of leaving it for other workers", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload) values ('default', 'charge', '{}')`,
  );
  const { done, failed } = await drainJobs({ queue, db: fixture.db, handlers });
  expect(failed).toMatchObject([{ error: { code: "STORED_PAYLOAD_INVALID" } }]);
  expect(done).toMatchObject([{ name: "chargeFailed" }]);
});

test("runHandler returns the whenCancelled job that a cancellation would enqueue", async () => {
  const trips = createQueue({
    jobs: defineJobs({
      trip: defineJob({ payload: charge, whenCancelled: "undo" }),
      leg: defineJob({ payload: z.string(), result: z.string() }),
      undo: defineJob({ payload: cancelledJob(charge) }),
    }),
  });
  const large = "x".repeat(600_000);
  const { trip } = defineHandlers(trips, {
    async trip({ step }) {
      await step("hotel", () => ({ booking: 7 }));
      await step("larger", () => `${large}x`);
      await step("large", () => large);
      await Promise.all([step.job("leg", "out"), step.job("leg", "back", { as: "back" })]);
    },
    leg: () => "booked",
    undo: () => undefined,
  });
  const steps = createTestSteps(trips);
  const run = { queue: trips, handlers: { trip }, name: "trip", payload, steps } as const;
  await runHandler(run);
  steps.endJob("leg", "LH 1");
  expect(await runHandler({ ...run, abort: "JOB_CANCELLED" })).toEqual({
    kind: "cancel",
    followUp: {
      name: "undo",
      payload: {
        id: 1,
        name: "trip",
        payload,
        hasStarted: true,
        isReplaced: false,
        steps: [
          { name: "hotel", value: { booking: 7 } },
          { name: "larger", isTooLarge: true },
          { name: "large", value: large },
          { name: "leg", results: ["LH 1"] },
        ],
        otherChildren: [3],
      },
    },
  });
});
