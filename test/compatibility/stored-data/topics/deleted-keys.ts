import { expect } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../../../support/events.js";
import { type Deployment, defineTopic } from "../topic.js";

const DAY = { days: 1 };
const LARGE = "x".repeat(2 ** 20 - 2);

/** The payloads of the invoices that were deleted, by their outcome. */
const DELETED = { done: 1, failed: -3, cancelled: 2 };

export function openBilling({ release, db }: Deployment) {
  const { cancelledJob, createQueue, defineJob, failedJob } = release.queue;
  const options = { payload: z.number(), queue: "billing", maxAttempts: 1 };
  const key = (n: number): number => n;
  const jobs = {
    // An invoice and its correction, such as -5 and 5, share a key.
    invoice: defineJob({ ...options, idempotencyKey: (n) => Math.abs(n), result: z.number() }),
    bill: defineJob({ ...options, result: z.number() }),
    deliver: defineJob({ ...options, whenFailed: { job: "refund", compensates: true } }),
    refund: defineJob({ ...options, payload: failedJob(z.number()) }),
    total: defineJob({ ...options, debounce: { key, delay: DAY, maxDelay: DAY } }),
    preview: defineJob({
      ...options,
      debounce: { key, cancelsRunning: true },
      whenCancelled: "discard",
    }),
    discard: defineJob({ ...options, payload: cancelledJob(z.number()), result: z.boolean() }),
    archive: defineJob({ ...options, payload: z.string(), result: z.string() }),
  };
  const app = createQueue({ jobs });

  /** Starts a worker whose jobs fail if their payload is negative. */
  async function start() {
    const spy = createEventSpy();
    const check = ({ payload }: { readonly payload: number }): undefined => {
      if (payload < 0) throw new Error("Negative.");
    };
    const worker = release.worker.createWorker({
      queue: app,
      db,
      instrumentation: spy.listener,
      pollInterval: { milliseconds: 20 },
      handlers: {
        invoice: (job) => check(job) ?? job.payload,
        bill: ({ payload, step }) => step.job("invoice", payload),
        deliver: check,
        refund: () => undefined,
        total: check,
        preview: ({ step }) => step.sleep("render", DAY),
        discard: ({ payload }) => payload.isReplaced === true,
        async archive({ payload, step }) {
          const copy = await step("copy", () => payload);
          await step.sleep("settle", DAY);
          return copy;
        },
      },
    });
    await worker.start();
    return { spy, [Symbol.asyncDispose]: async () => void (await worker.stop()) };
  }
  return { app, admin: release.admin.createAdmin({ queue: app }), start };
}

export const deletedKeys = defineTopic({
  title: "deleted jobs, follow-ups and a large payload",
  since: "0.4.0",
  async write(writer) {
    const { db } = writer;
    const { app, admin, start } = openBilling(writer);
    const add = async (name: "invoice" | "deliver" | "total" | "preview", n: number) =>
      (await app.enqueueNow(db, name as "invoice", n)).id;
    const ids = {
      done: await add("invoice", DELETED.done),
      failed: await add("invoice", DELETED.failed),
      cancelled: await add("invoice", DELETED.cancelled),
      rescheduled: await add("invoice", 4),
      compensated: await add("deliver", -1),
      debounced: await add("total", 1),
      failedDebounced: await add("total", -1),
      replaced: await add("preview", 1),
      large: (await app.enqueueNow(db, "archive", LARGE)).id,
    };
    await admin.cancel(db, ids.cancelled);
    await admin.reschedule(db, ids.rescheduled, { delay: DAY });
    await admin.runNow(db, ids.failedDebounced);
    {
      await using deployed = await start();
      await deployed.spy.next("job.done", ({ jobId }) => jobId === ids.done);
      for (const id of [ids.failed, ids.compensated, ids.failedDebounced])
        await deployed.spy.next("job.failed", ({ jobId }) => jobId === id);
      for (const id of [ids.replaced, ids.large])
        await deployed.spy.next("job.waits", ({ jobId }) => jobId === id);
    }
    await add("preview", 1);
    for (const id of [ids.done, ids.failed, ids.cancelled]) await admin.deleteJob(db, id);
    return ids;
  },
  tests: {
    async "an enqueue is merged into the job with its debounce.key"(upgraded, ids) {
      const merged = await openBilling(upgraded).app.enqueueNow(upgraded.db, "total", 1);
      expect(merged).toMatchObject({ id: ids.debounced, created: false });
    },

    async "a bulk requeue skips the failed job that was compensated"(upgraded, ids) {
      const { admin } = openBilling(upgraded);
      expect(
        await admin.requeueMany(upgraded.db, [ids.compensated, ids.failedDebounced]),
      ).toMatchObject([{ answer: "gave_up" }, { answer: "requeued" }]);
    },

    async "the rescheduled, debounced, replaced and 1 MiB jobs finish"(upgraded, ids) {
      const { db } = upgraded;
      const { admin, start } = openBilling(upgraded);
      const delayed = [ids.rescheduled, ids.debounced, ids.large];
      await admin.runNowMany(db, delayed);
      await using deployed = await start();
      for (const id of delayed) await deployed.spy.next("job.done", ({ jobId }) => jobId === id);
      expect((await admin.getJob(db, ids.large))?.result).toBe(LARGE);
      const followUp = await deployed.spy.next("job.done", ({ jobName }) => jobName === "discard");
      expect((await admin.getJob(db, followUp.jobId))?.result).toBe(true);
    },

    async "a deleted job's key has its outcome, for an enqueue and for a parent"(upgraded, ids) {
      const { db } = upgraded;
      const { app, admin, start } = openBilling(upgraded);
      await using deployed = await start();
      for (const [status, outcome, error] of [
        ["done", { code: "JOB_DELETED" }, /no longer stored/],
        ["failed", { status: "failed" }, /failed/],
        ["cancelled", { status: "cancelled" }, /cancelled/],
      ] as const) {
        expect(await admin.getJob(db, ids[status])).toBeUndefined();
        const job = await app.enqueueNow(db, "invoice", DELETED[status]);
        expect(job).toMatchObject({ id: ids[status], created: false, status });
        expect(await app.waitForJob(db, job).catch((e: unknown) => e)).toMatchObject(outcome);
        const { id } = await app.enqueueNow(db, "bill", DELETED[status]);
        await deployed.spy.next("job.failed", ({ jobId }) => jobId === id);
        expect((await admin.getJob(db, id))?.lastError).toMatch(error);
      }
      expect(deployed.spy.all("job.started").map(({ jobName }) => jobName)).not.toContain(
        "invoice",
      );
    },

    async "the keys of deleted jobs that were not done end with their retention"(upgraded) {
      const { release, db } = upgraded;
      const { app } = openBilling(upgraded);
      await db.execute("update queue_processed_keys set processed_at = now() - interval '31 days'");
      const options = {
        queue: app,
        db,
        maxDuration: { minutes: 1 },
        longestRun: { refund: { seconds: 1 } },
      };
      const handlers = { refund: () => undefined };
      await release.drain.createDrain({ ...options, only: ["refund"], handlers }).now();
      const enqueues = Object.values(DELETED).map((n) => app.enqueueNow(db, "invoice", n));
      const jobs = await Promise.all(enqueues);
      expect(jobs.map(({ created }) => created)).toEqual([false, true, true]);
    },
  },
});
