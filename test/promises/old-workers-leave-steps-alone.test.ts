import { expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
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

test("an earlier job that a worker of the first release ends with `done: 0` answers the step that waits for it", async () => {
  const database = await createFirstTables();
  await upgradeTables(database);
  const { db, pool } = database;
  const app = appOn(present);
  const spy = createEventSpy();
  const runPresentUntil = async (type: "job.waits" | "job.done") => {
    await using worker = present.worker.createWorker({
      queue: app,
      db,
      instrumentation: spy.listener,
      only: ["durable"],
      handlers: {
        durable: async ({ step }) => void (await step.job("child", 1, { idempotencyKey: "k" })),
      },
    });
    await worker.start();
    await spy.next(type);
  };
  await app.enqueueNow(db, "child", 1, { idempotencyKey: "k" });
  await app.enqueueNow(db, "durable", "has a child");
  await runPresentUntil("job.waits");

  const old = first.worker.createWorker({
    queue: appOn(first),
    db,
    retention: { done: 0 },
    handlers: { durable() {}, child() {}, plain() {} },
  });
  await old.start();
  const left = async () => (await pool.query("select name, status from queue_jobs")).rows;
  await expect.poll(left, { timeout: 10_000 }).toEqual([{ name: "durable", status: "queued" }]);
  await old.stop();

  await runPresentUntil("job.done");
  expect(await left()).toEqual([{ name: "durable", status: "done" }]);
  await database.drop();
});
