/** Runs the hook of examples/recipes/holds.ts on each kind of job. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { useDatabase } from "./app.js";

vi.mock("../../../examples/recipes/db.js", () => import("./app.js"));

const fixture = await openFixture();
const { db } = fixture;
useDatabase(fixture);
const { hold, snoozeIfHeld } = await import("../../../examples/recipes/holds.js");
await fixture.rows("create table job_holds (tenant text primary key, until timestamptz)");
afterAll(() => fixture.close());

// With a single attempt, a pause that used one would fail its job.
const job = { payload: z.string(), maxAttempts: 1 };
const queue = createQueue({
  context: { schema: z.object({ tenant: z.string() }), tenant: ({ tenant }) => tenant },
  messages: { go: z.boolean() },
  jobs: {
    plain: defineJob(job),
    ordered: defineJob({ ...job, orderingKey: () => "key" }),
    batch: defineJob({ ...job, maxAttempts: 2 }), // the minimum for a batch handler
    durable: defineJob(job),
    perKey: defineJob({ ...job, queue: "sync", limitKey: () => "key" }),
    loginCode: defineJob({ ...job, startWithin: { minutes: 5 } }),
    offer: defineJob({ ...job, startWithin: { minutes: 5 } }),
  },
  limits: { sync: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });

let log: string[];
const record = ({ payload }: { payload: string }): void => void log.push(payload);
const handlers = defineHandlers(queue, db, {
  plain: record,
  ordered: record,
  batch: { batch: { max: 10 }, run: ({ jobs }) => jobs.forEach(record) },
  async durable({ payload, step }) {
    await step("first", () => record({ payload }));
    if (payload !== "waits") return;
    await step.waitFor("go", "key");
    await step("second", () => record({ payload: "resumed" }));
  },
  perKey: record,
  loginCode: record,
  offer: record,
});

beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from job_holds");
  log = [];
});

type Name = keyof typeof queue.jobs;
const enqueue = (name: Name, payload: string, tenant = "acme") =>
  queue.enqueueNow(db, name, payload, { context: { tenant } });
const pause = (tenant: string) => hold(tenant, new Date(Date.now() + 3_600_000));

/** Runs a worker until `count` handlers have logged, and `snoozed` jobs are paused. */
async function runUntil(count: number, snoozed: number): Promise<void> {
  const worker = createWorker({
    queue,
    db,
    handlers,
    around: async ({ job, context }, run) => {
      await snoozeIfHeld(job.name, context?.tenant);
      return run();
    },
    instrumentation: [],
  });
  await worker.start();
  await waitUntil(`${count} jobs have run, and ${snoozed} are paused`, async () => {
    const rows = await fixture.rows(
      "select from queue_jobs where waits_for = 'snooze' and available_at > now()",
    );
    return log.length >= count && rows.length === snoozed;
  });
  await worker.stop();
}

/** Ends every pause, and wakes the snoozed jobs. */
async function resume(): Promise<void> {
  await fixture.rows("delete from job_holds");
  const rows = await fixture.rows<{ id: number }>(
    "select id::int from queue_jobs where waits_for = 'snooze' order by id",
  );
  for (const { id } of rows) await admin.runNow(db, id);
}

const KINDS = ["plain", "ordered", "batch", "durable", "perKey"] as const;

test("a paused tenant holds only its own jobs of each kind, until it is resumed", async () => {
  await pause("acme");
  for (const kind of KINDS)
    for (const tenant of ["acme", "globex"]) await enqueue(kind, `${tenant} ${kind}`, tenant);
  await runUntil(KINDS.length, KINDS.length);
  expect(log.splice(0).toSorted()).toEqual(KINDS.map((kind) => `globex ${kind}`).toSorted());

  await resume();
  await runUntil(KINDS.length, 0);
  expect(log.toSorted()).toEqual(KINDS.map((kind) => `acme ${kind}`).toSorted());
});

test("a durable function pauses when it resumes, and keeps its steps and its message", async () => {
  await enqueue("durable", "waits");
  await runUntil(1, 0);
  await pause("acme");
  await db.transaction((tx) => queue.send(tx, "go", "key", true, { context: { tenant: "acme" } }));
  await runUntil(1, 1);
  expect(log).toEqual(["waits"]);

  await resume();
  await runUntil(2, 0);
  expect(log).toEqual(["waits", "resumed"]);
});

test("a pause removes the deadline of startWithin, so such a job is exempt", async () => {
  await pause("acme");
  await enqueue("loginCode", "code");
  const { id } = await enqueue("offer", "offer");
  await runUntil(1, 1);
  expect(log).toEqual(["code"]);
  expect(await fixture.rows("select start_by from queue_jobs where id = $1", [id])).toEqual([
    { start_by: null },
  ]);
});
