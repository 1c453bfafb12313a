import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const job = defineJob({ payload: z.string(), maxAttempts: 1 });
const queue = createQueue({ jobs: { order: job, charge: job } });
const admin = createAdmin({ queue });
const date = expect.any(Date);
const declined = expect.stringContaining("Declined.");
const decline = (): Promise<void> => Promise.reject(new Error("Declined."));

async function runOrder(order: HandlerFor<typeof queue, "order", typeof db>): Promise<number> {
  const { id } = await queue.enqueueNow(db, "order", "a");
  await drainJobs({ queue, db, handlers: { order, charge: decline } });
  return id;
}

test("the details of a failed step list its tries, and the job's error says when it ran", async () => {
  const id = await runOrder(({ step }) => step("pay", decline, { maxAttempts: 1 }));
  const [details] = await admin.getStepDetails(db, id, { names: ["pay"] });
  expect(details?.value).toBeUndefined();
  expect(details).toMatchObject({
    kind: "step",
    name: "pay",
    failedTries: [{ attempt: 1, startedAt: date, endedAt: date, error: declined }],
  });
  expect((await admin.getJob(db, id))?.errors).toMatchObject([
    { step: "pay", stepRanMs: [expect.any(Number), expect.any(Number)] },
  ]);
});

test("the details of step.jobs count and describe its children", async () => {
  const id = await runOrder(async ({ step }) => {
    await step.jobs("charge", ["a"], { as: "all" });
  });
  const times = { createdAt: date, startedAt: date, finishedAt: date };
  expect(await admin.getStepDetails(db, id, { names: ["all"] })).toMatchObject([
    {
      counts: { failed: 1 },
      children: [
        { id: id + 1, status: "failed", ...times, wasStopped: false, lastError: declined },
      ],
    },
  ]);
});
