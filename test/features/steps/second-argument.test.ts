import { createQueue, defineJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, type StepTry } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: { work: defineJob({ payload: z.string(), backoff: { seconds: 0 } }) },
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

describe.for(["step", "step.commit"])("the callback of a %s without options", (kind) => {
  function createApp(callback: (first: unknown, thisTry: StepTry) => Promise<void>) {
    const work = async ({ step }: { step: unknown }): Promise<void> => {
      const run = kind === "step" ? step : Object(step).commit;
      await run("only", callback);
    };
    return { queue, db: fixture.db, handlers: { work } };
  }

  test("gets the job's attempt", async () => {
    const attempts: number[] = [];
    const app = createApp(async (_, { attempt }) => {
      attempts.push(attempt);
      if (attempt < 3) throw new Error("not yet");
    });
    await queue.enqueueNow(fixture.db, "work", "");
    expect((await drainJobs(app)).done).toHaveLength(1);
    expect(attempts).toEqual([1, 2, 3]);
  });

  test("gets a signal that a shutdown aborts, and is then not recorded", async () => {
    let isWaiting = false;
    const app = createApp(async (_, { signal }) => {
      const aborted = new Promise((resolve) => signal.addEventListener("abort", resolve));
      isWaiting = true;
      await aborted;
    });
    await queue.enqueueNow(fixture.db, "work", "");
    const worker = createWorker(app);
    await worker.start();
    await expect.poll(() => isWaiting).toBe(true);
    expect(await worker.stop({ gracePeriod: { seconds: 0 } })).toMatchObject({
      abandoned: [],
    });
    expect(await fixture.rows("select status, attempts from queue_jobs")).toEqual([
      { status: "queued", attempts: 0 },
    ]);
    expect(await fixture.rows("select name from queue_steps")).toEqual([]);
  });
});
