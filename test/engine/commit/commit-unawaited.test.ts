import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  type CommitHandlers,
  createCommitWorker,
  effects,
  openCommitFixture,
  queue,
} from "./commit-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openCommitFixture();
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

const createTestWorker = (handlers: CommitHandlers) => createCommitWorker(fixture, handlers);

describe("an unawaited commit", () => {
  test("still determines the job's outcome", async () => {
    await using worker = createTestWorker({
      report: ({ job, commit }) => {
        void commit(async (tx) => {
          await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          if (job.attempt === 1) throw new Error("unseen");
        });
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    const job = await fixture.job(id);
    expect(job).toMatchObject({ status: "done", attempts: 2 });
    expect(job?.errors).toMatchObject([{ message: "unseen" }]);
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 2 }]);
  });

  test("causes no unhandled rejection if it fails immediately", async () => {
    const unhandled: unknown[] = [];
    const onUnhandled = (error: unknown) => unhandled.push(error);
    process.on("unhandledRejection", onUnhandled);
    await using worker = createTestWorker({
      report: async ({ job, commit }) => {
        let hasThrown = false;
        void commit(() => {
          hasThrown = job.attempt === 1;
          if (hasThrown) throw new Error("unseen");
        });
        await waitUntil("the commit callback has run", () => hasThrown || job.attempt > 1);
        // Give Node a few event loop iterations to detect unhandled rejections.
        for (let turn = 0; turn < 20; turn += 1) await fixture.rows("select 1");
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    expect((await fixture.job(id))?.errors).toMatchObject([{ message: "unseen" }]);
    process.off("unhandledRejection", onUnhandled);
    expect(unhandled).toEqual([]);
  });

  test("reports COMMITTED_TWICE and writes only once if called twice", async () => {
    const unhandled: unknown[] = [];
    const onUnhandled = (error: unknown) => unhandled.push(error);
    process.on("unhandledRejection", onUnhandled);
    await using worker = createTestWorker({
      report: ({ job, commit }) => {
        for (const _ of [1, 2]) {
          void commit(async (tx) => {
            await tx.insert(effects).values({ jobId: job.id, attempt: job.attempt });
          });
        }
      },
    });
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { reportId: "r1" });
    await fixture.spy.next("job.done");
    const { error } = await fixture.spy.next("handler.errored_after_commit");
    expect(error.code).toBe("COMMITTED_TWICE");
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 1 }]);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1 });
    process.off("unhandledRejection", onUnhandled);
    expect(unhandled).toEqual([]);
  });
});
