/** A cancel by key needs the definition to say whether the key can be enqueued again. */
import { createQueue, defineJob, type KeepKey } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.string();
const KEY = { name: "remind", idempotencyKey: "ada" };
const REFUSAL = 'to cancel "remind" by its key, add keepKey to its definition';

function createApp(keepKey?: KeepKey, db: AppDatabase["db"] | typeof fixture.db = fixture.db) {
  const remind = defineJob({ payload, idempotencyKey: String, keepKey, earlierNames: ["nudge"] });
  const queue = createQueue({
    jobs: { remind, stop: defineJob({ payload, retryIf: () => false }) },
    instrumentation: fixture.spy.listener,
  });
  const enqueue = () => queue.enqueueNow(db, "remind", "ada", { delay: { days: 1 } });
  return { queue, admin: createAdmin({ queue }), enqueue };
}

const statuses = async (): Promise<unknown[]> =>
  (await fixture.rows("select status from queue_jobs order by id")).map((row) => row["status"]);

describe.each(DRIVERS)("on $driver", ({ open }) => {
  const { db, close } = open(fixture.url);
  afterAll(close);

  test("without keepKey, cancel refuses a key under any name, even if no job has it", async () => {
    const { admin, enqueue } = createApp(undefined, db);
    const refusal = { code: "INVALID_OPTION", message: expect.stringContaining(REFUSAL) };
    await expect(admin.cancel(db, KEY)).rejects.toMatchObject(refusal);
    await enqueue();
    await expect(admin.cancel(db, { ...KEY, name: "nudge" })).rejects.toMatchObject(refusal);
    await expect(db.transaction((tx) => admin.cancel(tx, KEY))).rejects.toMatchObject(refusal);
    expect(await statuses()).toEqual(["queued"]);
  });

  test.each([
    ["while open", ["cancelled", "queued"]],
    ["always", ["cancelled"]],
    [{ hours: 1 }, ["cancelled"]],
  ] as const)(
    "after adding keepKey: %j, a cancel and an enqueue leave %j",
    async (keepKey, left) => {
      await createApp(undefined, db).enqueue();
      const { admin, enqueue } = createApp(keepKey, db);
      expect(await admin.cancel(db, KEY)).toBe("cancelled");
      await enqueue();
      expect(await statuses()).toEqual(left);
    },
  );

  test.each([undefined, "always"] as const)(
    "with keepKey: %s, redeliveries after a cancel by id neither run nor throw",
    async (keepKey) => {
      const { admin, enqueue } = createApp(keepKey, db);
      const { id } = await enqueue();
      await admin.cancel(db, id);
      const duplicate = { id, created: false, status: "cancelled" };
      expect(await Promise.all([enqueue(), enqueue()])).toMatchObject([duplicate, duplicate]);
    },
  );
});

test("a job that is no longer defined can be cancelled by its key", async () => {
  await createApp().enqueue();
  const admin = createAdmin({ queue: createQueue({ jobs: { stop: defineJob({ payload }) } }) });
  expect(await admin.cancel(fixture.db, { ...KEY, name: "nudge" })).toBe("cancelled");
});

test("a handler whose cancel was refused finishes after the fix and a requeue", async () => {
  const { db } = fixture;
  const run = ({ queue, admin }: ReturnType<typeof createApp>) =>
    createDrain({
      queue,
      db,
      handlers: { remind() {}, stop: async () => void (await admin.cancel(db, KEY)) },
      maxDuration: { minutes: 1 },
    }).now();
  const app = createApp();
  await app.enqueue();
  const { id } = await app.queue.enqueueNow(db, "stop", "");
  await run(app);
  expect((await fixture.job(id))?.lastError).toContain(REFUSAL);
  await app.admin.requeue(db, id);
  await run(createApp("while open"));
  expect(await statuses()).toEqual(["cancelled", "done"]);
});

test('keepKey: "always" keeps a done job\'s key, and compares payloads', async () => {
  const { db } = fixture;
  const pay = defineJob({
    payload,
    idempotencyKey: () => "k",
    keepKey: "always",
    comparePayloads: true,
    orderingKey: () => "k",
    holdKeyWhenFailed: true,
  });
  const queue = createQueue({ jobs: { pay } });
  await queue.enqueueNow(db, "pay", "a");
  await drainJobs({ queue, db, handlers: { pay() {} } });
  expect(await queue.enqueueNow(db, "pay", "a")).toMatchObject({ created: false, status: "done" });
  await expect(queue.enqueueNow(db, "pay", "b")).rejects.toMatchObject({
    code: "IDEMPOTENCY_CONFLICT",
  });
  expect(() => defineJob({ payload, keepKey: "always", on: "paid" })).not.toThrow();
});

test("the command refuses a key until a worker has stored a definition with keepKey", async () => {
  const deploy = async (keepKey?: KeepKey) => {
    const { queue, enqueue } = createApp(keepKey);
    const options = { db: fixture.db, maxDuration: { minutes: 1 } };
    await createDrain({ ...options, queue, handlers: { remind() {}, stop() {} } }).now();
    await enqueue();
    return runInProcess("cancel --name remind --key ada".split(" "), fixture.url);
  };
  expect(await deploy()).toMatchObject({ code: 2, errors: expect.stringContaining(REFUSAL) });
  expect(await statuses()).toEqual(["queued"]);
  expect(await deploy("while open")).toMatchObject({ code: 0 });
  expect(await statuses()).toEqual(["cancelled"]);
});
