/** Each run validates the stored payload and context again, so the test kit does that on its clock. */
import { createQueue, defineJob } from "drizzle-queue";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";

const HOUR_MS = 3_600_000;
const future = z.object({ at: z.number().refine((at) => at > Date.now()) });
const job = defineJob({ payload: future });
const queue = createQueue({
  jobs: { post: job, batch: job },
  context: { schema: future.nullish(), tenant: false },
});
const handlers = { post() {}, batch: { batch: { max: 2 }, run() {} } };
const inHours = (hours: number) => ({ at: Date.now() + hours * HOUR_MS });
const refusal = (what: string) => ({
  code: "STORED_PAYLOAD_INVALID",
  message: expect.stringMatching(`the stored ${what} does not match .* reads the clock`),
});

const CASES = [
  { name: "post", what: "payload" },
  { name: "batch", what: "payload" },
  { name: "post", what: "context" },
] as const;

/** A job that runs when the time in its payload or context has come. */
function toJob(what: string) {
  const soon = inHours(1);
  const [payload, context] = what === "payload" ? [soon, null] : [inHours(2), soon];
  return { payload, context, options: { runAt: new Date(soon.at) } };
}

test.each(CASES)("runHandler fails $name, whose $what has expired", async ({ name, what }) => {
  const end = await runHandler({ queue, handlers, name, ...toJob(what) });
  expect(end).toMatchObject({ kind: "fail", error: refusal(what) });
});

test("runHandler fails a function whose payload expires during a sleep", async () => {
  const steps = createTestSteps(queue);
  const payload = inHours(1);
  const run = () =>
    runHandler({
      queue,
      name: "post",
      payload,
      steps,
      handlers: { post: ({ step }) => step.sleep("embargo", { hours: 2 }) },
    });
  expect(await run()).toMatchObject({ kind: "wait" });
  steps.pass({ hours: 2 });
  expect(await run()).toMatchObject({ kind: "fail", error: refusal("payload") });
});

describe.each(DRIVERS)("drainJobs on $driver", ({ open }) => {
  let database: TestDatabase;
  let app: AppDatabase;
  beforeAll(async () => {
    database = await createDatabase();
    app = open(database.url);
  });
  afterAll(() => app.close().then(database.drop));

  const drain = () =>
    drainJobs({ queue, db: app.db, handlers, runsScheduled: true, timeout: { seconds: 20 } });

  test.each(CASES)("fails $name, whose $what has expired", async ({ name, what }) => {
    const { payload, context, options } = toJob(what);
    await queue.enqueueNow(app.db, name, payload, { ...options, context });
    expect(await drain()).toMatchObject({ done: [], failed: [{ error: refusal(what) }] });
  });

  test("runs reminders that are due before their time, even if the clock passes several", async () => {
    for (let day = 1; day <= 30; day += 1) {
      const payload = inHours(day * 24);
      await queue.enqueueNow(app.db, "post", payload, { runAt: new Date(payload.at - HOUR_MS) });
    }
    const { done, errors } = await drain();
    expect(errors).toEqual([]);
    expect(done).toHaveLength(30);
  });
});
