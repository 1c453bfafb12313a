import { drizzle } from "drizzle-orm/node-postgres";
import { createWorker } from "drizzle-queue/worker";
import { expect, onTestFinished, test, vi } from "vitest";
import { watchDbActivity } from "../../../src/db/destination.js";
import {
  createHandlers,
  only,
  queue,
  readJobStates,
  SCENARIOS,
} from "../../drain/background-work-scenarios.js";
import { useDedicatedServer } from "./fixture.js";

const openDedicatedFixture = useDedicatedServer();

test("every change by another process wakes an idle worker, so no work waits for the next poll", async () => {
  const fixture = await openDedicatedFixture();
  onTestFinished(() => fixture.close());
  // Polls are aligned to multiples of their interval. Freezing the date makes each idle period last
  // a full interval.
  vi.useFakeTimers({ toFake: ["Date"], now: Date.UTC(2026, 0, 1) });
  onTestFinished(() => void vi.useRealTimers());
  // With a second database watched, the worker treats the fixture's `db` as another process.
  onTestFinished(watchDbActivity(fixture.db, () => undefined));
  await using worker = createWorker({
    queue,
    db: drizzle(fixture.pool),
    handlers: createHandlers(fixture.db),
    only,
    letDatabaseSleep: { seconds: 4 },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  await fixture.spy.next("worker.resting");
  for (const { name, run, expectedStates } of SCENARIOS) {
    await run({
      fixture,
      async applyAndDrain(change) {
        await fixture.db.transaction(change);
        const { by } = await fixture.spy.next("worker.awake");
        expect.soft(by, name).toBe("notification");
        await fixture.spy.next("worker.resting");
      },
    });
    expect.soft(await readJobStates(fixture), name).toEqual(expectedStates);
    await fixture.pool.query("delete from queue_jobs; delete from queue_processed_keys");
  }
}, 120_000);
