import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, failedJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { queueJobs } from "drizzle-queue/schema";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers, type WorkerSettings } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { getJobFields } from "../../../src/operator/job/job-fields.js";
import {
  createGate,
  type Fixture,
  openFixture,
  waitUntilRegistered,
} from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

// Deadlines are five minutes away. Tests expire them by backdating `start_by`.

const payload = z.object({ key: z.string().optional(), does: z.string().optional() });
const startWithin = { minutes: 5 };
const orderingKey = ({ key }: z.output<typeof payload>) => key ?? null;
const debounce = { delay: { seconds: 0 }, maxDelay: { seconds: 1 } };
const backoff = { seconds: 0 };
const queue = createQueue({
  jobs: defineJobs({
    code: defineJob({ payload, startWithin, orderingKey, backoff, whenFailed: "missed" }),
    limited: defineJob({ payload, startWithin, queue: "limited" }),
    many: defineJob({ payload, startWithin }),
    latest: defineJob({ payload, startWithin, orderingKey, debounce }),
    plain: defineJob({ payload, orderingKey }),
    missed: defineJob({ payload: failedJob(payload), queue: "failures" }),
  }),
  limits: { limited: { running: 1 } },
});
const admin = createAdmin({ queue });
const DEADLINE_MISSED = "START_DEADLINE_MISSED";
const NO_POLL = { pollInterval: { hours: 1 } };

let fixture: Fixture;
let ran: number[] = [];
let followUpPayloads: unknown[] = [];
let gate = createGate();
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.clear();
  [ran, followUpPayloads, gate] = [[], [], createGate()];
});
afterAll(() => fixture.close());

/** Moves the jobs' deadlines, if any, into the past. */
const expireDeadlines = (...jobs: readonly { readonly id: number }[]) =>
  fixture.rows("update queue_jobs set start_by = start_by - interval '1 hour' where id = any($1)", [
    jobs.map(({ id }) => id),
  ]);

async function run({
  job,
  payload,
}: {
  job: { id: number };
  payload: { does?: string | undefined };
}) {
  ran.push(job.id);
  if (payload.does === "hang") await gate.opened;
}

const handlers = defineHandlers(queue, {
  async code(context) {
    const { job, payload, step } = context;
    await run(context);
    if (payload.does === undefined || ran.length > 1) return;
    await expireDeadlines(job);
    if (payload.does === "retry") throw new Error("Again.");
    if (payload.does === "snooze") throw new SnoozeJob({ delay: { seconds: 0 } });
    if (payload.does === "sleep") await step.sleep("a moment", { seconds: 0.3 });
  },
  limited: run,
  many: { batch: { max: 10 }, run: ({ jobs }) => void ran.push(...jobs.map(({ job }) => job.id)) },
  latest: run,
  async plain(context) {
    await run(context);
    if (context.payload.does === "parent") await context.step.job("limited", {});
    if (context.payload.does === "nap") await context.step.sleep("nap", { minutes: 4 });
  },
  missed: ({ payload }) => void followUpPayloads.push(payload),
});

async function start(settings: WorkerSettings = {}) {
  const instrumentation = fixture.spy.listener;
  const options = {
    queue,
    db: fixture.db,
    handlers,
    instrumentation,
    pollInterval: { milliseconds: 20 },
  };
  const worker = createWorker({ ...options, ...settings });
  await worker.start();
  return {
    async [Symbol.asyncDispose]() {
      gate.open();
      await worker.stop();
    },
  };
}

const enqueue = (
  name: Exclude<keyof typeof queue.jobs, "missed">,
  input: z.input<typeof payload> = {},
) => queue.enqueueNow(fixture.db, name as "plain", input);
const drainScheduled = () => drainJobs({ queue, db: fixture.db, handlers, runsScheduled: true });
const waitForDone = ({ id }: { readonly id: number }) =>
  fixture.spy.next("job.done", ({ jobId }) => jobId === id);
const waitForStart = ({ id }: { readonly id: number }) =>
  waitUntil("the job runs", () => ran.includes(id));

async function expectMissed({ id }: { readonly id: number }): Promise<void> {
  const { error } = await fixture.spy.next("job.failed", ({ jobId }) => jobId === id);
  expect(error.code).toBe(DEADLINE_MISSED);
  expect(await fixture.job(id)).toMatchObject({
    status: "failed",
    attempts: 1,
    errors: [{ code: DEADLINE_MISSED }],
  });
  expect(ran).not.toContain(id);
}

/**
 * Starts a worker whose background search for late jobs has run once and will not run again, so
 * only a claim can find a late job.
 */
async function startWithoutSearch(settings: WorkerSettings = {}) {
  const worker = await start({ ...NO_POLL, ...settings });
  await waitForDone(await enqueue("plain"));
  ran = [];
  return worker;
}

test.for([300_000, "5m", null, {}, { minutes: 0 }, { minutes: -1 }, { ms: 5 }, { days: 4_000 }])(
  "rejects startWithin: %j",
  (invalid) => {
    expect(() => defineJob({ payload, startWithin: invalid as never })).toThrow(/startWithin/);
  },
);

test("rejects startWithin combined with holdKeyWhenFailed", () => {
  expect(() => defineJob({ payload, startWithin, orderingKey, holdKeyWhenFailed: true })).toThrow(
    /holdKeyWhenFailed/,
  );
});

describe("jobs that miss their start deadline", () => {
  test("fails a job with START_DEADLINE_MISSED if it is claimed after its deadline", async () => {
    await using _ = await startWithoutSearch();
    const runAt = new Date(Date.now() - 600_000);
    const late = await queue.enqueueNow(fixture.db, "code", {}, { runAt });
    await expectMissed(late);
    await waitUntil("the follow-up has run", () => followUpPayloads.length > 0);
    expect(followUpPayloads).toMatchObject([{ id: late.id, error: { code: DEADLINE_MISSED } }]);
    expect(await queue.waitForJob(fixture.db, late, { timeout: { seconds: 5 } })).toMatchObject({
      status: "failed",
      code: DEADLINE_MISSED,
    });
  });

  test("fails a prefetched job whose deadline passes while it waits for a slot", async () => {
    await using _ = await startWithoutSearch({ concurrency: 1 });
    const short = Array.from({ length: 200 }, () => ({ name: "plain" as const, payload: {} }));
    const last = [
      { name: "plain", payload: { does: "hang" } },
      { name: "code", payload: {} },
    ] as const;
    const jobs = await fixture.db.transaction((tx) => queue.enqueueMany(tx, [...short, ...last]));
    const late = jobs.at(-1) as { id: number };
    await fixture.spy.next("job.claimed", ({ jobId }) => jobId === late.id);
    await expireDeadlines(late);
    gate.open();
    await expectMissed(late);
    expect(ran).toHaveLength(jobs.length - 1);
  });

  test("fails a late job in a batch, and runs the other jobs", async () => {
    await using _ = await startWithoutSearch();
    const items = [600_000, 0, 0].map((agoMs) => ({
      name: "many" as const,
      payload: {},
      options: { runAt: new Date(Date.now() - agoMs) },
    }));
    const [late, ...others] = await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    await Promise.all([expectMissed(late as { id: number }), ...others.map(waitForDone)]);
    expect(ran).toEqual(others.map(({ id }) => id));
  });

  test("fails a late job in a paused queue, and runs its whenFailed job", async () => {
    await admin.pauseQueue(fixture.db, "default");
    const [late, inTime] = [await enqueue("code"), await enqueue("code")];
    await using _ = await start();
    await expireDeadlines(late);
    await expectMissed(late);
    await waitUntil("the follow-up has run", () => followUpPayloads.length > 0);
    expect(await fixture.job(inTime.id)).toMatchObject({ status: "queued" });
  });

  test("fails a job at its deadline even if its due time is infinity", async () => {
    const postponed = await enqueue("code");
    await fixture.rows("update queue_jobs set available_at = 'infinity'");
    await expireDeadlines(postponed);
    await using _ = await start();
    await expectMissed(postponed);
    expect(ran).toEqual([]);
  });

  test("fails a late job that is blocked by its ordering key, and keeps the order of the rest", async () => {
    const head = await enqueue("plain", { key: "a", does: "hang" });
    const [late, next] = [
      await enqueue("code", { key: "a" }),
      await enqueue("plain", { key: "a" }),
    ];
    await using _ = await start();
    await waitForStart(head);
    await expireDeadlines(late);
    await expectMissed(late);
    await waitUntil("the follow-up has run", () => followUpPayloads.length > 0);
    expect(ran).toEqual([head.id]);
    gate.open();
    await waitForDone(next);
  });

  test("fails a job at its deadline even if the worker is fully busy and other jobs are queued ahead of it", async () => {
    const first = await enqueue("plain", { does: "hang" });
    await enqueue("plain");
    const late = await enqueue("code");
    await using _ = await start({ concurrency: 1 });
    await waitForStart(first);
    await expireDeadlines(late);
    await expectMissed(late);
    expect(ran).toEqual([first.id]);
  });

  test("a parent gets START_DEADLINE_MISSED if a queue limit keeps its child from starting in time", async () => {
    await using _ = await start();
    await waitForStart(await enqueue("limited", { does: "hang" }));
    const parent = await enqueue("plain", { does: "parent" });
    await fixture.spy.next("job.waits");
    const [child] = await fixture.rows<{ id: number }>(
      "select id::int from queue_jobs where parent_id is not null",
    );
    await expireDeadlines(child as { id: number });
    const { error } = await fixture.spy.next("job.failed", ({ jobId }) => jobId === parent.id);
    expect(error).toMatchObject({ name: "JobFailedError", code: DEADLINE_MISSED });
  });

  test("fails a job past its deadline if the worker that claimed it died before calling the handler", async () => {
    const late = await enqueue("code");
    await fixture.rows(
      "update queue_jobs set status = 'running', attempts = 1, lease_version = 1, started_at = now(), lease_until = now()",
    );
    await expireDeadlines(late);
    await using _ = await start();
    expect((await fixture.spy.next("job.failed")).error.code).toBe(DEADLINE_MISSED);
    expect(ran).toEqual([]);
  });

  test("createDrain enforces the start deadline of a job in a paused queue", async () => {
    await admin.pauseQueue(fixture.db, "default");
    const late = await enqueue("code");
    const drain = createDrain({
      queue,
      db: fixture.db,
      handlers,
      maxDuration: { seconds: 20 },
      instrumentation: fixture.spy.listener,
    });
    const [row] = await fixture.rows<{ start_by: Date }>("select start_by from queue_jobs");
    expect(Number((await drain.now()).nextDueAt)).toBeCloseTo(Number(row?.start_by), -1);
    await expireDeadlines(late);
    expect(await drain.now()).toMatchObject({ failed: 1, done: 1, nextDueAt: null });
  });

  test("fails a scheduled job that the scheduler enqueues after its startWithin deadline", async () => {
    // Daily, so the latest occurrence is eleven to twelve hours old.
    const cron = `59 ${(new Date().getUTCHours() + 12) % 24} * * *`;
    const schedules = {
      code: { job: "code", cron, payload: {} },
      plain: { job: "plain", cron, payload: {} },
    } as const;
    await fixture.db.transaction((tx) => queue.schedule(tx, "code", {}, { key: "ada", cron }));
    await fixture.pool.query(`
      insert into queue_schedules (name, last_due_at) select unnest('{code, plain}'::text[]), now() - interval '1 day';
      update queue_user_schedules set last_due_at = now() - interval '1 day', next_due_at = now()`);
    const options = { queue, db: fixture.db, handlers, instrumentation: fixture.spy.listener };
    await createDrain({
      ...options,
      schedules,
      userSchedules: true,
      maxDuration: { seconds: 20 },
    }).now();
    expect(ran).toHaveLength(1);
    const late = { name: "code", error: { code: DEADLINE_MISSED } };
    expect(followUpPayloads).toMatchObject([late, late]);
  });

  test("drainJobs measures a delayed job's start deadline from when the job is due", async () => {
    const late = await enqueue("code");
    const delayed = await queue.enqueueNow(fixture.db, "code", {}, { delay: { hours: 1 } });
    await expireDeadlines(late);
    await drainScheduled();
    expect(ran).toEqual([delayed.id]);
    expect(followUpPayloads).toMatchObject([{ id: late.id }]);
  });

  test("drainJobs enforces start deadlines while it skips ahead through another job's sleep", async () => {
    await enqueue("plain", { key: "a", does: "nap" });
    const inTime = await enqueue("code", { key: "a" });
    const second = await enqueue("plain", { key: "a", does: "nap" });
    const late = await enqueue("code", { key: "a" });
    const delayed = await queue.enqueueNow(
      fixture.db,
      "code",
      { key: "a" },
      { delay: { minutes: 2 } },
    );
    const report = await drainScheduled();
    expect(report.failed).toMatchObject([{ id: late.id }, { id: delayed.id }]);
    expect(ran).toContain(inTime.id);
    // The late jobs failed at their deadlines, before the second sleep ended.
    expect(report.done.at(-1)).toMatchObject({ id: second.id });
  });

  test("drainJobs fast-forwards to the deadline of a paused job", async () => {
    await admin.pauseQueue(fixture.db, "default");
    const late = await enqueue("code");
    expect((await drainJobs({ queue, db: fixture.db, handlers })).failed).toEqual([]);
    expect((await drainScheduled()).failed).toMatchObject([
      { id: late.id, error: { code: DEADLINE_MISSED } },
    ]);
  });

  test("admin.activity counts such a job as failed, with no wait time or duration", async () => {
    await using worker = await startWithoutSearch();
    const runAt = new Date(Date.now() - 600_000);
    await expectMissed(await queue.enqueueNow(fixture.db, "code", {}, { runAt }));
    await worker[Symbol.asyncDispose]();
    expect(await admin.activity(fixture.db, { period: "day" })).toContainEqual(
      expect.objectContaining({ name: "code", failed: 1, waitedMs: null, tookMs: null }),
    );
  });
});

test("explainJob reports an upcoming and a missed deadline", async () => {
  await using _ = await startWithoutSearch();
  await waitUntilRegistered(fixture);
  await admin.pauseQueue(fixture.db, "default");
  const job = await enqueue("code");
  expect(await admin.explainJob(fixture.db, job.id)).toMatchObject([
    { reason: "paused" },
    { reason: "deadline", text: expect.stringContaining("Will fail unless it starts by") },
  ]);
  await expireDeadlines(job);
  expect(await admin.explainJob(fixture.db, job.id)).toMatchObject([
    { reason: "deadline", text: expect.stringContaining("Missed its startWithin deadline of") },
    { reason: "paused" },
  ]);
});

describe("jobs that the start deadline does not fail", () => {
  test("drainJobs fast-forwards many different delays without missing a deadline", async () => {
    const items = Array.from({ length: 25 }, (_, hours) => ({
      name: "code" as const,
      payload: {},
      options: { delay: { milliseconds: hours * 3_600_000 } },
    }));
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    expect((await drainScheduled()).done).toHaveLength(25);
  });

  test.for(["retry", "snooze", "sleep"])(
    "a started job continues after a %s that ends past its deadline",
    async (does) => {
      const job = await enqueue("code", { does });
      await using _ = await start();
      await waitForDone(job);
      expect(ran).toEqual([job.id, job.id]);
    },
  );

  test("clears the deadline before the handler runs, so it does not apply after a crash", async () => {
    await using _ = await start();
    await waitForStart(await enqueue("limited", { does: "hang" }));
    expect(await fixture.rows("select start_by from queue_jobs")).toEqual([{ start_by: null }]);
  });

  test("a job that missed its start deadline runs after admin.requeue", async () => {
    const late = await enqueue("code");
    await expireDeadlines(late);
    await using _ = await start();
    await expectMissed(late);
    await admin.requeue(fixture.db, late.id);
    await waitForDone(late);
    expect(ran).toEqual([late.id]);
  });

  test.for(["enqueue", "SQL"])(
    "replacing a debounced job through %s renews its deadline",
    async (entryPoint) => {
      const job = await enqueue("latest", { key: "a" });
      await fixture.rows("update queue_jobs set available_at = available_at - interval '1 hour'");
      await expireDeadlines(job);
      await fixture.pool.query(enqueueFunctionSql(queue.tables, 1_000));
      if (entryPoint === "SQL")
        await fixture.rows("select queue_debounce('latest', '{}', 'a', '0', '0')");
      else await enqueue("latest", { key: "a" });
      await using _ = await start();
      await waitForDone(job);
      expect(ran).toEqual([job.id]);
    },
  );
});

test.for(["0050", "2300"])(
  "admin.getJob and a Drizzle select return the exact start deadline if it is in the year %s",
  async (year) => {
    const runAt = new Date(`${year}-01-01T08:00:00Z`);
    const startBy = new Date(`${year}-01-01T08:05:00Z`);
    const { id } = await queue.enqueueNow(fixture.db, "code", {}, { runAt });
    const job = await admin.getJob(fixture.db, id);
    expect(job).toMatchObject({ startBy });
    expect(job && getJobFields(job, null, new Date())).toContainEqual(
      expect.objectContaining({ name: "start by", richValue: { kind: "time", at: startBy } }),
    );
    expect(await fixture.db.select().from(queueJobs)).toMatchObject([{ startBy }]);
  },
);

test("a debounced enqueue names the missing grant if the role may not update start_by", async () => {
  const role = `${fixture.name}_web`;
  await fixture.pool.query(`create role ${role};
    grant select on queue_workers, queue_processed_keys to ${role}; grant usage on sequence queue_jobs_id_seq to ${role};
    grant insert, select, update (payload, priority, max_attempts, available_at, trace_context) on queue_jobs to ${role}`);
  const client = await fixture.pool.connect();
  try {
    await client.query(`set role ${role}`);
    await queue.enqueueNow(drizzle(client), "code", {});
    await expect(queue.enqueueNow(drizzle(client), "latest", { key: "a" })).rejects.toThrow(
      /grant update \(start_by\) on/,
    );
  } finally {
    await client.query(`reset role; drop owned by ${role}; drop role ${role}`);
    client.release();
  }
});
