import { describe, expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import { createGate } from "../worker/room.js";
import { createFirstTables, upgradeTables } from "./first-database.js";
import { first, present, type Release } from "./releases.js";

const KINDS = ["sleeps", "hangs", "has a child"] as const;
const DAY_MS = 86_400_000;

/** One app on either release. */
const appOn = ({ queue: { createQueue, defineJob, defineJobs } }: Release) =>
  createQueue({
    jobs: defineJobs({
      durable: defineJob({ payload: z.enum(KINDS) }),
      child: defineJob({ payload: z.number() }),
      plain: defineJob({ payload: z.number() }),
    }),
  });

test("a worker of the first release runs no job that has taken a step, and none that a step has enqueued", async () => {
  const database = await createFirstTables();
  await upgradeTables(database);
  const { db, pool } = database;
  const app = appOn(present);
  let hangs = true;
  const startPresent = async () => {
    const spy = createEventSpy();
    const worker = present.worker.createWorker({
      queue: app,
      db,
      instrumentation: spy.listener,
      handlers: {
        async durable({ payload, step }) {
          await step("first", () => payload);
          if (payload === "sleeps") await step.sleep("nap", { days: 1 });
          if (payload === "has a child") await step.job("child", 1, { delayMs: DAY_MS });
          if (payload === "hangs" && hangs) await new Promise(() => undefined);
        },
        child: () => undefined,
        plain: () => undefined,
      },
    });
    await worker.start();
    return { worker, spy };
  };

  // A deploy that is taken back: the jobs of the new version are all due, and only old workers are there.
  const before = await startPresent();
  for (const kind of KINDS) await app.enqueueNow(db, "durable", kind);
  await before.spy.next("job.waits");
  await before.spy.next("job.waits");
  await before.spy.next("step.done", ({ jobId }) => jobId === 2);
  await before.worker.stop({ gracePeriodMs: 0 });
  await pool.query("update queue_jobs set lease_until = now() where lease_until is not null");
  const { rows } = await pool.query<{ id: string }>(
    "select id from queue_jobs where status = 'queued' and (name = 'child' or payload = '\"sleeps\"')",
  );
  const admin = present.admin.createAdmin({ queue: app });
  for (const { id } of rows) expect(await admin.runNow(db, Number(id))).toBe("due");

  const ran: string[] = [];
  const old = first.worker.createWorker({
    queue: appOn(first),
    db,
    pollIntervalMs: 20,
    handlers: {
      durable: () => void ran.push("durable"),
      child: () => void ran.push("child"),
      plain: () => void ran.push("plain"),
    },
  });
  await old.start();
  for (const count of [1, 2, 3]) {
    await app.enqueueNow(db, "plain", count);
    await expect.poll(() => ran.length, { timeout: 10_000 }).toBeGreaterThanOrEqual(count);
  }
  await old.stop();
  expect(ran).toEqual(["plain", "plain", "plain"]);

  hangs = false;
  const after = await startPresent();
  for (const _job of [...KINDS, "child"]) await after.spy.next("job.done", undefined, 20_000);
  await after.worker.stop();
  const open = await pool.query("select from queue_jobs where finished_at is null");
  expect(open.rowCount).toBe(0);
  await database.drop();
});

/** A job with an idempotency key is there, and a step is about to wait for it. Old workers delete what is done. */
async function withEarlierJob(result: z.ZodType) {
  const database = await createFirstTables();
  await upgradeTables(database);
  const { db, pool } = database;
  const keyedOn = ({ queue: { createQueue, defineJob } }: Release) =>
    createQueue({
      jobs: {
        durable: defineJob({ payload: z.null(), result: z.unknown(), maxAttempts: 1 }),
        child: defineJob({ payload: z.number(), result, idempotencyKey: String }),
      },
    });
  const app = keyedOn(present);
  const spy = createEventSpy();
  await app.enqueueNow(db, "child", 1);
  const { id } = await app.enqueueNow(db, "durable", null);
  return {
    addChild: (number: number) => app.enqueueNow(db, "child", number),
    parent: async () =>
      (await pool.query("select status, result, last_error from queue_jobs where id = $1", [id]))
        .rows[0],
    async startOld(child: (number: number) => Promise<string> | string) {
      const worker = first.worker.createWorker({
        queue: keyedOn(first),
        db,
        retention: { done: 0 },
        only: ["child"],
        handlers: { child: ({ payload }) => child(payload) },
      });
      await worker.start();
      return worker;
    },
    async runPresentUntil(type: "job.waits" | "job.done" | "job.failed") {
      await using worker = present.worker.createWorker({
        queue: app,
        db,
        instrumentation: spy.listener,
        only: type === "job.waits" ? ["durable"] : ["durable", "child"],
        handlers: { durable: ({ step }) => step.job("child", 1), child: () => "new" },
      });
      await worker.start();
      await spy.next(type, ({ jobId }) => jobId === id);
    },
    [Symbol.asyncDispose]: database.drop,
  };
}

test("a worker of the first release leaves an earlier job alone once a step waits for it", async () => {
  await using app = await withEarlierJob(z.string());
  await app.runPresentUntil("job.waits");
  await app.addChild(2);
  const ran: number[] = [];
  const old = await app.startOld((number) => `old ${ran.push(number)}`);
  await expect.poll(() => ran, { timeout: 10_000 }).toContain(2);
  await old.stop();
  expect(ran).toEqual([2]);
  await app.runPresentUntil("job.done");
  expect(await app.parent()).toMatchObject({ result: "new" });
});

describe("an earlier job that a worker of the first release has begun, and ends with `done: 0`", () => {
  async function endByOld(app: Awaited<ReturnType<typeof withEarlierJob>>) {
    const [started, waits] = [createGate(), createGate()];
    const old = await app.startOld(() => {
      started.open();
      return waits.opened.then(() => "old");
    });
    await started.opened;
    await app.runPresentUntil("job.waits");
    waits.open();
    await old.stop();
  }

  test("answers the step, without the result that this worker has dropped", async () => {
    await using app = await withEarlierJob(z.string().nullable());
    await endByOld(app);
    await app.runPresentUntil("job.done");
    expect(await app.parent()).toMatchObject({ status: "done", result: null });
  });

  test("makes the step say what to do, if it needs the result", async () => {
    await using app = await withEarlierJob(z.string());
    await endByOld(app);
    await app.runPresentUntil("job.failed");
    expect((await app.parent()).last_error).toContain("Let the schema take null");
  });
});
