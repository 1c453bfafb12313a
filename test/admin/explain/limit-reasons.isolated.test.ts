/** With a real worker, a job far behind a limit is never said to wait for a slot. */
import { setTimeout as sleep } from "node:timers/promises";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { createLimitedQueue, viewsOf } from "./limited-views.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const starts = { count: 2, per: { milliseconds: 100 } };

test.each([
  ["the queue's rate", { starts }],
  ["a key's rate", { perKey: { starts } }],
  ["the queue's concurrency", { running: 1 }],
  ["a key's concurrency", { perKey: { running: 1 } }],
])("a job behind %s is limited in every view, at every moment", async (_, limit) => {
  const queue = createLimitedQueue(limit);
  const jobs = Array.from({ length: 3_000 }, () => ({ name: "sync" as const, payload: {} }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, jobs));
  const { id } = await queue.enqueueNow(fixture.db, "sync", {});
  await using worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { sync: () => sleep(20) },
  });
  await worker.start();
  await fixture.spy.next("job.done");
  await waitUntil(
    "the worker has registered",
    async () => (await fixture.rows("select from queue_workers")).length > 0,
  );
  const views = Object.entries(viewsOf(fixture, queue, id));
  const answers = new Set<string>();
  for (let round = 0; round < 12; round += 1)
    for (const [view, ask] of views) answers.add(`${view}: ${await ask()}`);
  expect([...answers]).toEqual(views.map(([view]) => `${view}: limited`));
});
