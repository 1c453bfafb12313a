import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const delay = { days: 30 };
const queue = createQueue({ jobs: { purge: defineJob({ payload: z.string() }) } });
const admin = createAdmin({ queue });
const dueTimes = () =>
  fixture.rows("select status, available_at, unshifted_at, waits_for from queue_jobs order by id");

test("a bulk requeue runs nothing early that was delayed, snoozed or sleeping", async () => {
  const effects: string[] = [];
  const drain = () =>
    drainJobs({
      queue,
      db,
      handlers: {
        async purge({ payload, step }) {
          if (payload === "snoozed") throw new SnoozeJob({ delay });
          if (payload === "sleeping") await step.sleep("trial", delay);
          if (payload === "parent") await step.job("purge", "child", { delay });
          effects.push(payload);
        },
      },
    });
  await queue.enqueueNow(db, "purge", "delayed", { delay });
  await queue.enqueueNow(db, "purge", "distant", { runAt: new Date("2200-01-01") });
  for (const kind of ["snoozed", "sleeping"]) await queue.enqueueNow(db, "purge", kind);
  const parent = await queue.enqueueNow(db, "purge", "parent");
  await drain();
  const before = await dueTimes();
  const ids = await admin.listJobIds(db, { status: "queued" });
  expect(ids).toHaveLength(6);
  await admin.cancelMany(db, ids);
  await admin.requeue(db, parent.id);
  await admin.requeueMany(db, ids, { force: true });
  await drain();
  expect([effects, await dueTimes()]).toEqual([[], before]);
});

test.for([
  [{}, null, true],
  [{ keepTime: true }, null, false],
  [{ payload: "corrected" }, null, false],
  [{ keepTime: true }, "'retry'", true],
] as const)("requeue with %o, waiting for %s: due now is %s", async ([options, reason, due]) => {
  const { id } = await queue.enqueueNow(db, "purge", "delayed", { delay });
  await fixture.rows(`update queue_jobs set waits_for = ${reason}`);
  await admin.cancel(db, id);
  await admin.requeue(db, id, options);
  expect(await fixture.rows("select available_at <= now() as due from queue_jobs")).toEqual([
    { due },
  ]);
});
