import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";

const options = {
  payload: z.object({ key: z.string(), n: z.number() }),
  orderingKey: ({ key }: { readonly key: string }) => key,
  backoff: () => 0,
};
const queue = createQueue({
  jobs: { edit: defineJob(options), post: defineJob({ ...options, holdKeyWhenFailed: true }) },
});
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("two workers run each key's jobs one at a time and in order, through retries", async () => {
  const log: Record<string, string[]> = { a: [], b: [], c: [] };
  const numbers = [0, 1, 2, 3, 4, 5];
  for (const _ of [1, 2])
    await createWorker({
      queue,
      db,
      only: ["edit"],
      pollInterval: { milliseconds: 20 },
      instrumentation: fixture.spy.listener,
      handlers: {
        async edit({ payload: { key, n }, job }) {
          log[key]?.push(`${n} starts`);
          await fixture.rows("select");
          log[key]?.push(`${n} ends`);
          if (n === 2 && job.attempt === 1) throw new Error("Again.");
        },
      },
    }).start();
  // Later jobs are more urgent, so only the key keeps them back.
  for (const n of numbers)
    await db.transaction(async (tx) => {
      for (const key of Object.keys(log))
        await queue.enqueue(tx, "edit", { key, n }, { priority: 9 - n });
    });
  for (let n = 0; n < 3 * numbers.length; n += 1) await fixture.spy.next("job.done");

  const runs = [0, 1, 2, 2, 3, 4, 5].flatMap((n) => [`${n} starts`, `${n} ends`]);
  expect(log).toEqual({ a: runs, b: runs, c: runs });
});

test("with holdKeyWhenFailed, a failed job blocks its key until it is skipped", async () => {
  const admin = createAdmin({ queue });
  const post = (key: string, n: number) => queue.enqueueNow(db, "post", { key, n });
  const [failed, behind] = [await post("a", 0), await post("a", 1)];
  await createWorker({
    queue,
    db,
    only: ["post"],
    instrumentation: fixture.spy.listener,
    handlers: {
      post({ payload: { n } }) {
        if (n === 0) throw new FailJob("No.");
      },
    },
  }).start();
  await fixture.spy.next("job.failed");
  const other = await post("b", 1);
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: other.id });
  expect(await admin.explainJob(db, behind.id)).toMatchObject([{ reason: "key_held" }]);

  expect(await admin.skip(db, failed.id)).toBe("skipped");
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: behind.id });
});
