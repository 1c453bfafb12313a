import { setTimeout as sleep } from "node:timers/promises";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

const releases = [await importRelease(PREVIOUS_VERSION), currentRelease];
const fixture = await openFixture();
afterAll(() => fixture.close());

const define = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: { sync: defineJob({ payload: z.string(), limitKey: (customer) => customer }) },
    limits: { default: { running: 5, perKey: { running: 2 } } },
  });

test(`rounds end and limits hold beside a ${PREVIOUS_VERSION} worker, while keys grow`, async () => {
  const { db } = fixture;
  const queue = define(currentRelease);
  let enqueued = 0;
  // Each customer has more jobs than it may run at once, so a round leaves some behind.
  const enqueueNext = () => queue.enqueueNow(db, "sync", `${10_000 + Math.floor(enqueued++ / 4)}`);
  while (enqueued < 40) await enqueueNext();
  const running: string[] = [];
  const peak = { queue: 0, key: 0 };
  const starts = new Map<Release, number>();
  const workers = releases.map((release) => {
    const sync = async ({ payload }: { payload: string }) => {
      starts.set(release, (starts.get(release) ?? 0) + 1);
      peak.queue = Math.max(peak.queue, running.push(payload));
      peak.key = Math.max(peak.key, running.filter((key) => key === payload).length);
      await Promise.all([enqueueNext(), sleep(40)]);
      running.splice(running.indexOf(payload), 1);
    };
    const options = { queue: define(release), db, concurrency: 4, handlers: { sync } };
    return release.worker.createWorker(options);
  });
  try {
    await Promise.all(workers.map((worker) => worker.start()));
    await waitUntil("both releases are busy", () =>
      releases.every((release) => (starts.get(release) ?? 0) > 50),
    );
    const { id } = await queue.enqueueNow(db, "sync", "1");
    const unfinished = "select from queue_jobs where id <= $1 and finished_at is null";
    await expect.poll(() => fixture.rows(unfinished, [id])).toEqual([]);
  } finally {
    await Promise.all(workers.map((worker) => worker.stop()));
  }
  expect(peak).toEqual({ queue: 5, key: 2 });
});
