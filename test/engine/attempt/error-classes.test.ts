import { DrizzleQueryError, sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import type pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

class CardDeclined extends Error {}

const queue = createQueue({
  jobs: defineJobs({
    order: defineJob({ payload: z.void(), result: z.array(z.unknown()), retryIf: () => false }),
  }),
  errorClasses: { CardDeclined },
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table users (email text constraint one_email unique)");
  await fixture.rows("insert into users values ('ada@example.com')");
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * The handler catches two step errors and sleeps. Its result describes those errors as they are
 * replayed after the sleep.
 */
function buildWorkerOptions() {
  const handlers = defineHandlers(queue, fixture.db, {
    async order({ step }) {
      const declined = await step("card", () => Promise.reject(new CardDeclined())).catch(
        (error: unknown) => error,
      );
      const duplicateError = await step
        .commit("user", async (tx) => {
          await tx.execute(sql`insert into users values (${"ada@example.com"})`);
        })
        .catch((error: unknown) => error);
      await step.sleep("nap", { seconds: 0.01 });
      const { code, constraint } = (duplicateError as Error).cause as pg.DatabaseError;
      return [
        declined instanceof CardDeclined,
        duplicateError instanceof DrizzleQueryError,
        code,
        constraint,
      ];
    },
  });
  return { queue, db: fixture.db, handlers };
}
const EXPECTED_RESULT = [true, true, "23505", "one_email"];

test("a step error replayed on a worker keeps its error class", async () => {
  await using worker = createWorker({
    ...buildWorkerOptions(),
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "order", undefined);
  await fixture.spy.next("job.done");
  expect((await fixture.job(id))?.result).toEqual(EXPECTED_RESULT);
  const stored = await fixture.rows("select value from queue_steps where kind = 'error'");
  expect(stored).toHaveLength(2);
  expect(JSON.stringify(stored)).not.toContain("ada@");
  expect(fixture.spy.all().filter((event) => "advice" in event)).toEqual([]);
});

test("in a drain, a stored step error is rethrown as an instance of its original class", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "order", undefined);
  await createDrain({ ...buildWorkerOptions(), maxDuration: { seconds: 20 } }).now();
  expect((await fixture.job(id))?.result).toEqual(EXPECTED_RESULT);
});

test("in runHandler, a stored step error is rethrown as an instance of its original class", async () => {
  const steps = createTestSteps(queue);
  const run = () =>
    runHandler({ ...buildWorkerOptions(), name: "order", payload: undefined, steps });
  expect((await run()).kind).toBe("wait");
  steps.pass({ seconds: 1 });
  expect(await run()).toMatchObject({ result: EXPECTED_RESULT });
});
