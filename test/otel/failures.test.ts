import {
  cancelledJob,
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  failedJob,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { openTelemetry } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { quickSingleAttempts } from "../support/longest-run.js";
import { waitUntil } from "../support/wait-until.js";
import { registerTelemetry, type Telemetry, unregisterTelemetry } from "./telemetry.js";

const payload = z.object({});
const twice = { payload, maxAttempts: 2, backoff: { seconds: 0 } };
const queue = createQueue({
  jobs: defineJobs({
    errors: defineJob(twice),
    givesUp: defineJob(twice),
    crashes: defineJob({ payload, maxAttempts: 1 }),
    crashesWithFollowUp: defineJob({ payload, maxAttempts: 1, whenFailed: "afterCrash" }),
    errorsWithFollowUp: defineJob({ ...twice, whenFailed: "afterError" }),
    startsLate: defineJob({ payload, startWithin: { minutes: 5 } }),
    cancelled: defineJob({ payload, whenCancelled: "afterCancel" }),
    afterCrash: defineJob({ payload: failedJob(payload) }),
    afterError: defineJob({ payload: failedJob(payload) }),
    afterCancel: defineJob({ payload: cancelledJob(payload) }),
  }),
  instrumentation: openTelemetry(),
});

class CardDeclined extends Error {}

const decline = (): never => {
  throw new CardDeclined("no money");
};
const succeed = (): void => {};
const handlers = {
  errors: decline,
  givesUp: (): never => {
    throw new FailJob("no such card");
  },
  crashes: succeed,
  crashesWithFollowUp: succeed,
  errorsWithFollowUp: decline,
  startsLate: succeed,
  cancelled: succeed,
  afterCrash: succeed,
  afterError: succeed,
  afterCancel: succeed,
};

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  unregisterTelemetry();
  await fixture.clear();
});
afterAll(() => fixture.close());

const countFinishedJobs = async (): Promise<number> =>
  (await fixture.rows("select from queue_jobs where status not in ('queued', 'running')")).length;

/** Adds up a counter by the value of an attribute. */
async function sumBy(telemetry: Telemetry, metric: string, attribute: string) {
  const sums: Record<string, number> = {};
  for (const { attributes, value } of await telemetry.points(metric)) {
    const key = String(attributes[attribute]);
    sums[key] = (sums[key] ?? 0) + Number(value);
  }
  return sums;
}

describe.each([
  {
    runner: "a worker",
    async runUntilFinished(jobs: number) {
      await using worker = createWorker({ queue, db: fixture.db, handlers });
      await worker.start();
      await waitUntil("all jobs have finished", async () => (await countFinishedJobs()) === jobs);
    },
  },
  {
    runner: "a drain",
    async runUntilFinished(jobs: number) {
      const drain = createDrain({
        queue,
        db: fixture.db,
        handlers,
        longestRun: quickSingleAttempts(queue),
        maxDuration: { minutes: 5 },
      });
      await waitUntil("all jobs have finished", async () => {
        await drain.now();
        return (await countFinishedJobs()) === jobs;
      });
    },
  },
])("$runner", ({ runUntilFinished }) => {
  test("counts each failed job and each follow-up once", async () => {
    const { db } = fixture;
    await queue.enqueueNow(db, "crashes", {});
    await queue.enqueueNow(db, "crashesWithFollowUp", {});
    await fixture.rows(`
      update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'dead',
        started_at = now() - interval '1 hour', lease_until = now() - interval '1 minute'`);
    for (const name of ["errors", "givesUp", "errorsWithFollowUp"] as const)
      await queue.enqueueNow(db, name, {});
    await queue.enqueueNow(db, "startsLate", {}, { runAt: new Date(Date.now() - 600_000) });
    const { id } = await queue.enqueueNow(db, "cancelled", {});
    await createAdmin({ queue }).cancel(db, id);
    const telemetry = registerTelemetry();
    await runUntilFinished(10);

    const jobName = "messaging.drizzle_queue.job.name";
    expect(await sumBy(telemetry, "messaging.drizzle_queue.failed.messages", jobName)).toEqual({
      errors: 1,
      givesUp: 1,
      crashes: 1,
      crashesWithFollowUp: 1,
      errorsWithFollowUp: 1,
      startsLate: 1,
    });
    expect(await sumBy(telemetry, "messaging.client.sent.messages", jobName)).toEqual({
      afterCrash: 1,
      afterError: 1,
      afterCancel: 1,
    });
  });

  test("reports the class of an error that sets no name as its type", async () => {
    const telemetry = registerTelemetry();
    await queue.enqueueNow(fixture.db, "errors", {});
    await runUntilFinished(1);
    await expect
      .poll(() => sumBy(telemetry, "messaging.client.consumed.messages", "error.type"))
      .toEqual({ CardDeclined: 2 });
  });
});
