import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: { tell: defineJob({ payload: z.void(), output: z.string(), backoff: () => 0 }) },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

test("output is readable while a job runs, and a retry replaces only that of the failed step", async () => {
  const gate = createGate();
  await using worker = createWorker({
    queue,
    db,
    instrumentation: fixture.spy.listener,
    handlers: {
      async tell({ step, log, job }) {
        await step("greet", (_key, { output }) => output.write("Hello"));
        await step("answer", async (_key, { output }) => {
          log.info(`attempt ${job.attempt}`);
          output.write(job.attempt === 1 ? "wrong" : "right");
          await gate.opened;
          if (job.attempt === 1) throw new Error("Again.");
        });
      },
    },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(db, "tell", undefined);
  await expect.poll(() => admin.readOutput(db, id)).toMatchObject({ chunks: ["Hello", "wrong"] });
  gate.open();
  await fixture.spy.next("job.done");
  expect(await admin.readOutput(db, id)).toMatchObject({
    chunks: ["Hello", "right"],
    log: [{ message: "attempt 1" }, { message: "attempt 2" }],
  });
});
