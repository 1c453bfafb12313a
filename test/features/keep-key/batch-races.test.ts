/** A batch that loses the race for a key holds later keys, so it must not free that one. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    sync: defineJob({ payload: z.string(), idempotencyKey: (key) => key, keepKey: "while open" }),
  },
});
const BATCH = ["a", "b"].map((payload) => ({ name: "sync", payload }) as const);

const untilBlocked = (count: number) =>
  waitUntil(`${count} sessions wait for a lock`, async () => {
    const text =
      "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
    return (await fixture.rows(text)).length === count;
  });

/** Enqueues a job that has already finished when its transaction commits, at `commit()`. */
async function enqueueFinished(key: string) {
  const [written, mayCommit] = [createGate(), createGate()];
  const committed = fixture.db.transaction(async (tx) => {
    const { id } = await queue.enqueue(tx, "sync", key);
    await tx.execute(
      sql`update queue_jobs set status = 'done', outcome = 'done', finished_at = now() where id = ${id}`,
    );
    written.open();
    await mayCommit.opened;
    return id;
  });
  await written.opened;
  return () => (mayCommit.open(), committed);
}

describe.for(DRIVERS)("on $driver", (driver) => {
  function open() {
    const { db, close } = driver.open(fixture.url);
    onTestFinished(close);
    return db;
  }

  test("a batch returns the job that won the race, even if that has finished", async () => {
    const commit = await enqueueFinished("a");
    const batch = open().transaction((tx) => queue.enqueueMany(tx, BATCH));
    await untilBlocked(1);
    const id = await commit();
    expect(await batch).toMatchObject([{ id, created: false }, { created: true }]);
  });

  test("a batch frees the key of a job that had finished before the call", async () => {
    await (await enqueueFinished("a"))();
    const results = await open().transaction((tx) => queue.enqueueMany(tx, BATCH));
    expect(results).toMatchObject([{ created: true }, { created: true }]);
  });
});
