import { readFileSync } from "node:fs";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const tenant = 'ac"me';
const payload = z.object({ tenant: z.string() });
const key = (input: { tenant: string }): string => `${input.tenant}/1`;
const app = {
  jobs: {
    parent: defineJob({ payload, idempotencyKey: key, result: z.unknown() }),
    child: defineJob({ payload, idempotencyKey: key, result: z.string() }),
    index: defineJob({
      payload,
      orderingKey: key,
      debounce: { delay: { hours: 1 }, maxDelay: { hours: 1 } },
    }),
  },
  messages: { approved: z.string() },
};
const queueWithoutTenants = createQueue(app);
const queueWithTenants = createQueue({
  ...app,
  context: { schema: payload, tenant: (context) => context.tenant, current: () => ({ tenant }) },
}) as unknown as typeof queueWithoutTenants;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

/** Stores each kind of key, and returns whether the jobs and the message were new. */
const storeKeys = (queue: typeof queueWithoutTenants): Promise<boolean[]> =>
  fixture.db.transaction(async (tx) => {
    await queue.schedule(tx, "index", { tenant }, { key: "daily", cron: "0 8 * * *" });
    return [
      await queue.enqueue(tx, "parent", { tenant }),
      await queue.enqueue(tx, "index", { tenant }),
      await queue.send(tx, "approved", key({ tenant }), "", { idempotencyKey: "once" }),
    ].map(({ created }) => created);
  });

async function runUntil(
  queue: typeof queueWithoutTenants,
  name: "parent" | "child",
  event: "job.waits" | "job.done",
): Promise<void> {
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: [name],
    retention: { done: "journal" },
    instrumentation: fixture.spy.listener,
    handlers: {
      parent: ({ step }) =>
        Promise.all([step.job("child", { tenant }), step.waitFor("approved", "k")]),
      child: () => "of child",
    },
  });
  await worker.start();
  await fixture.spy.next(event, ({ jobName }) => jobName === name);
}

test("add-tenants.sql assigns existing keys, schedules and waiting jobs to a tenant", async () => {
  expect(await storeKeys(queueWithoutTenants)).toEqual([true, true, true]);
  await runUntil(queueWithoutTenants, "parent", "job.waits");
  await runUntil(queueWithoutTenants, "child", "job.done");

  await fixture.pool.query(readFileSync("examples/sql/add-tenants.sql", "utf8"));

  const schedules = await fixture.rows("select key, settings from queue_user_schedules");
  expect(await storeKeys(queueWithTenants)).toEqual([false, false, false]);
  expect(await fixture.rows("select key, settings from queue_user_schedules")).toEqual(schedules);
  expect(await queueWithTenants.enqueueNow(fixture.db, "child", { tenant })).toMatchObject({
    created: false,
  });

  await fixture.db.transaction(async (tx) => {
    await queueWithTenants.send(tx, "approved", "k", "foreign", {
      context: { tenant: "other" } as never,
    });
    await queueWithTenants.send(tx, "approved", "k", "own");
  });
  await runUntil(queueWithTenants, "parent", "job.done");
  const parent = await queueWithTenants.enqueueNow(fixture.db, "parent", { tenant });
  expect(await queueWithTenants.waitForJob(fixture.db, parent)).toMatchObject({
    result: ["of child", "own"],
  });
});
