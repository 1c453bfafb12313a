import { createQueue, defineJob } from "drizzle-queue";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

test("limitKey gets the job's owner even if the queue has no context", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const sync = defineJob({ payload: z.string(), limitKey: (user, { tenant }) => tenant ?? user });
  const queue = createQueue({ jobs: { sync }, limits: { default: { perKey: { running: 1 } } } });
  await queue.enqueueNow(fixture.db, "sync", "ada");
  expect(await fixture.rows("select fair_key from queue_jobs")).toEqual([{ fair_key: "ada" }]);
});
