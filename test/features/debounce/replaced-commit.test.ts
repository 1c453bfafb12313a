/** With `cancelsRunning`, a job commits only if no newer job has replaced it. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: {
    answer: defineJob({
      payload: z.string(),
      orderingKey: () => "chat",
      debounce: { cancelsRunning: true },
    }),
  },
});
const fixture = await openFixture();
const { db } = fixture;
await fixture.rows("create table answers (text text)");
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from answers");
});
afterAll(() => fixture.close());

/**
 * Runs the job "old" up to the end of its commit callback. The worker neither listens nor polls, so
 * only the commit can notice a newer job.
 */
async function startOldJob() {
  const [hasWritten, mayCommit] = [createGate(), createGate()];
  const { id } = await queue.enqueueNow(db, "answer", "old");
  const worker = createWorker({
    queue,
    db,
    pollInterval: { hours: 1 },
    throughPooler: true,
    instrumentation: fixture.spy.listener,
    handlers: {
      answer: ({ payload, commit }) =>
        commit(async (tx) => {
          await tx.execute(sql`insert into answers values (${payload})`);
          // Like a tenant's role, this one has no privileges on the queue's tables.
          await tx.execute(sql`set local role pg_monitor`);
          hasWritten.open();
          await mayCommit.opened;
        }),
    },
  });
  await worker.start();
  await hasWritten.opened;
  return { id, mayCommit, [Symbol.asyncDispose]: () => worker[Symbol.asyncDispose]() };
}

test("rejects a replaced job's commit even if its worker was not notified", async () => {
  await using old = await startOldJob();
  const latest = await queue.enqueueNow(db, "answer", "new");
  old.mayCommit.open();
  await fixture.spy.next("job.done", ({ jobId }) => jobId === latest.id);
  expect(await fixture.rows("table answers")).toEqual([{ text: "new" }]);
  expect(await fixture.job(old.id)).toMatchObject({ status: "cancelled", attempts: 1 });
});

test("a commit waits for an uncommitted enqueue without keeping locks, and succeeds if that rolls back", async () => {
  await using old = await startOldJob();
  const enqueued = db.transaction(async (tx) => {
    await queue.enqueue(tx, "answer", "new");
    old.mayCommit.open();
    // This is granted once the older job's transaction has ended.
    await tx.execute(sql`lock table answers`);
    expect(await fixture.job(old.id)).toMatchObject({ status: "running" });
    tx.rollback();
  });
  await expect(enqueued).rejects.toThrow("Rollback");
  await fixture.spy.next("job.done");
  expect(await fixture.rows("table answers")).toEqual([{ text: "old" }]);
  expect(fixture.spy.all("job.started")).toHaveLength(1);
});
