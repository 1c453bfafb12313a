import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test("workers that run different jobs of a perKey queue each serve all of their keys", async () => {
  const { db } = fixture;
  const job = defineJob({ payload: z.string(), limitKey: (customer) => customer });
  const limits = { default: { perKey: { running: 5 } } };
  const queue = createQueue({ jobs: { mail: job, video: job }, limits });
  for (const customer of "bbbccc") await queue.enqueueNow(db, "video", customer);
  let served = "";
  let mailed = createGate();
  const handlers = {
    mail: () => mailed.open(),
    // Between any two videos, the other worker serves the key that sorts first.
    async video({ payload }: { payload: string }) {
      mailed = createGate();
      await queue.enqueueNow(db, "mail", "a");
      await mailed.opened;
      served += payload;
    },
  };
  for (const name of ["mail", "video"] as const)
    await createWorker({ queue, db, handlers, only: [name], concurrency: 1 }).start();
  await expect.poll(() => served.length).toBe(6);
  expect(served).toBe("bcbcbc");
});
