import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin, type QueueAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const delay = { days: 1 };
const payload = z.object({ id: z.int(), amount: z.int() });
const byId = ({ id }: z.output<typeof payload>): number => id;
const queue = createQueue({
  jobs: {
    keyed: defineJob({
      payload,
      idempotencyKey: byId,
      startWithin: delay,
      tags: ({ amount }) => ({ amount }),
    }),
    ordered: defineJob({ payload, orderingKey: byId }),
    debounced: defineJob({ payload, debounce: { key: byId, delay, maxDelay: delay } }),
    limited: defineJob({ payload, queue: "limited", limitKey: byId }),
    owned: defineJob({ payload, tags: ({ id }) => ({ tenant: id }) }),
    note: defineJob({ payload: z.string() }),
  },
  limits: { limited: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });
const OLD = { id: 7, amount: 1 };
const NEW = { id: 7, amount: 2 };
const KEY = { name: "keyed", idempotencyKey: 7 } as const;

test.for(["keyed", "ordered", "debounced", "limited", "owned"] as const)(
  "a job that is %s keeps its time and keys",
  async (name) => {
    const { id } = await queue.enqueueNow(db, name as "ordered", OLD, { delay });
    const before = await admin.getJob(db, id);
    await expect(admin.updateJob(db, id, { payload: { ...NEW, id: 8 } })).rejects.toThrow(
      "would change its",
    );
    expect(await admin.updateJob(db, id, { priority: 1 })).toBe("updated");
    expect(await admin.getJob(db, id)).toEqual({ ...before, priority: 1 });
    expect(await admin.updateJob(db, id, { payload: NEW })).toBe("updated");
    expect(await admin.getJob(db, id)).toEqual({
      ...before,
      ...(name === "keyed" && { tags: { amount: "2" } }),
      priority: 1,
      payload: NEW,
      payloadEditedAt: expect.any(Date),
    });
  },
);

test("rolls back with the transaction, and respects locks and tenants", async () => {
  const { id } = await queue.enqueueNow(db, "keyed", OLD);
  const changes = { payload: NEW };
  const rolledBack = db.transaction(async (tx) => {
    expect(await admin.updateJob(tx, KEY, changes)).toBe("updated");
    expect(await admin.updateJob(db, id, changes)).toBe("busy");
    throw new Error("Rolled back.");
  });
  await expect(rolledBack).rejects.toThrow("Rolled back.");
  expect(await admin.updateJob(db, { id, tenant: "other" }, changes)).toBe("missing");
  expect(await admin.updateJob(db, id + 1, changes)).toBe("missing");
  expect((await admin.getJob(db, id))?.payload).toEqual(OLD);
});

test("rejects bad changes", async () => {
  await queue.enqueueNow(db, "keyed", OLD);
  // @ts-expect-error -- The payload of another job.
  await expect(admin.updateJob(db, KEY, { payload: "text" })).rejects.toThrow("is invalid");
  const untyped: QueueAdmin = admin;
  for (const changes of [{}, { priority: 10 }, { priority: 1, delay }])
    await expect(untyped.updateJob(db, KEY, changes)).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
});

test("changes nothing once a job has started", async () => {
  const notes = createQueue({
    jobs: { note: defineJob({ payload: z.string(), backoff: () => delay }) },
  });
  const kinds = ["retrying", "snoozed", "sleeping", "done"];
  const ids: number[] = [];
  for (const kind of kinds) ids.push((await notes.enqueueNow(db, "note", kind)).id);
  const answers: string[] = [];
  const update = async (id = 0) => answers.push(await admin.updateJob(db, id, { payload: "new" }));
  await drainJobs({
    queue: notes,
    db,
    handlers: {
      async note({ payload: kind, step }) {
        if (kind === "retrying") throw new Error("Down.");
        if (kind === "snoozed") throw new SnoozeJob({ delay });
        await (kind === "sleeping" ? step.sleep("trial", delay) : update(ids[3]));
      },
    },
  });
  for (const id of ids) await update(id);
  expect(answers).toEqual(["started", "started", "started", "started", "ended"]);
  expect(await fixture.rows("select from queue_jobs where payload = '\"new\"'")).toEqual([]);
});

test.for(["default", "limited"])(
  "a worker of the %s queue finds a job behind its new priority's cursor",
  async (name) => {
    const notes = createQueue({
      jobs: {
        note: defineJob({
          payload: z.string(),
          queue: name,
          limitKey: name === "limited" ? (text) => text.length : undefined,
        }),
      },
      ...(name === "limited" && { limits: queue.limits }),
    });
    const { id } = await notes.enqueueNow(db, "note", "old", { priority: 9 });
    await fixture.rows("update queue_jobs set available_at = now() - interval '1 hour'");
    const seen: string[] = [];
    const worker = createWorker({
      queue: notes,
      db,
      instrumentation: fixture.spy.listener,
      handlers: { note: (job) => void seen.push(job.payload) },
    });
    await db.transaction(async (tx) => {
      await createAdmin({ queue: notes }).updateJob(tx, id, { payload: "new", priority: 0 });
      await notes.enqueueNow(db, "note", "other", { priority: 0 });
      await worker.start();
      await expect.poll(() => seen).toEqual(["other"]);
    });
    await expect.poll(() => seen).toEqual(["other", "new"]);
    await worker.stop();
  },
);

test("the CLI and the dashboard update a waiting job, and do not revive a cancelled one", async () => {
  const { id } = await queue.enqueueNow(db, "note", "old", { delay });
  await runInProcess(["update", "--name", "note", "--priority", "2"], fixture.url);
  const browser = browse(fixture, { queue, allow: ["edit-payload"], showPayloads: true });
  const path = `/edit-payload?job=${id}&name=note&waiting=1`;
  expect((await browser.get(`/jobs/${id}`)).body).toContain(path.replaceAll("&", "&amp;"));
  expect((await browser.post(path, { payload: '"new"' })).text).toMatch(/^Updated/);
  await admin.cancel(db, id);
  expect((await browser.post(path, { payload: '"late"' })).text).toMatch(/not saved.*late/);
  expect(await admin.getJob(db, id)).toMatchObject({ payload: "new", priority: 2 });
});
