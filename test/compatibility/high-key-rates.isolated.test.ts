import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../support/fixture.js";
import { seedKeyStarts } from "../support/key-starts.js";
import { waitUntil } from "../support/wait-until.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

const previous = await importRelease(PREVIOUS_VERSION);

const define = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: { call: defineJob({ payload: z.null(), limitKey: () => "all" }) },
    limits: { default: { perKey: { starts: { count: 1_000, per: { minutes: 6 } } } } },
  });

test(`an override of 10,000 starts per key is exact beside a ${PREVIOUS_VERSION} worker`, async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const { db, pool } = fixture;
  const queue = define(currentRelease);
  const perKey = { starts: { count: 10_000, per: { hours: 1 } } };
  await currentRelease.admin.createAdmin({ queue }).setLimit(db, { queue: "default" }, { perKey });
  await seedKeyStarts(pool, "default", "all", 9_940);
  for (let n = 0; n < 70; n++) await queue.enqueueNow(db, "call", null);
  const callers: object[] = [];
  const bothRun = createGate();
  const optionsOf = (release: Release) => {
    const call = (): Promise<void> => {
      callers.push(release);
      if (new Set(callers).size === 2) bothRun.open();
      return bothRun.opened;
    };
    return {
      queue: define(release),
      db,
      concurrency: 2,
      instrumentation: fixture.spy.listener,
      handlers: { call },
    };
  };
  const releases = [previous, currentRelease];
  const workers = releases.map((release) => release.worker.createWorker(optionsOf(release)));
  try {
    await Promise.all(workers.map((worker) => worker.start()));
    await waitUntil("the rate is used up", () => callers.length >= 60);
  } finally {
    await Promise.all(workers.map((worker) => worker.stop()));
  }
  const { createDrain } = previous.drain;
  await createDrain({ ...optionsOf(previous), maxDuration: { minutes: 1 } }).now();
  expect(callers).toHaveLength(60);
});
