import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob, FailJob, failedJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { type BatchHandlerFor, defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { getJobFields } from "../../../src/operator/job/job-fields.js";
import { importRelease, PREVIOUS_VERSION } from "../../compatibility/releases.js";
import { RUNNERS, start, useDatabase } from "../../examples/recipes/app.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { skipTime } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
const { db } = fixture;
useDatabase(fixture);
afterAll(() => fixture.close());

const MISSED = "FINISH_DEADLINE_MISSED";
const HOUR_MS = 3_600_000;
const finishWithin = { hours: 1 };
/** A deadline that a running handler can skip to without losing its lease. */
const SOON = { finishWithin: { seconds: 15 } };
const skipToDeadline = (): void => skipTime(15_000);
const payload = z.string();
const queue = createQueue({
  messages: { packed: z.boolean() },
  jobs: {
    ship: defineJob({ payload, finishWithin, backoff: { days: 1 }, whenFailed: "undo" }),
    ordered: defineJob({ payload, finishWithin, orderingKey: () => "key" }),
    latest: defineJob({
      payload,
      finishWithin,
      debounce: { key: () => 1, delay: { hours: 2 }, maxDelay: { days: 1 } },
    }),
    many: defineJob({ payload, finishWithin }),
    pack: defineJob({ payload }),
    plain: defineJob({ payload, whenFailed: "undo" }),
    undo: defineJob({ payload: failedJob(payload), queue: "follow-ups" }),
  },
});
const admin = createAdmin({ queue });

let log: unknown[] = [];
beforeEach(async () => {
  await fixture.clear();
  log = [];
});

const handlers = defineHandlers(queue, db, {
  async ship({ payload: does, step }) {
    if (does === "restarted") return step.sleep("again", { days: 1 });
    await step("charge", () => "ch_1");
    if (does === "retries") throw new Error("Down.");
    if (does === "snoozes") throw new SnoozeJob({ delay: { days: 1 } });
    try {
      if (does === "sleeps") await step.sleep("nap", { days: 1 });
      if (does === "naps") await step.sleep("nap", { minutes: 59 });
      if (does === "waits for a message") await step.waitFor("packed", "A7");
      if (does === "waits for a child") await step.job("pack", does);
      if (does === "restarts") await step.restart("restarted");
    } catch (error) {
      log.push("catch");
      throw error;
    }
  },
  ordered: async ({ payload: does, step }) => {
    if (does === "sleeps") await step.sleep("nap", { days: 1 });
  },
  latest: () => undefined,
  many: { batch: { max: 10 }, run: ({ jobs }) => void log.push(jobs.map((job) => job.payload)) },
  pack: async ({ step }) => void (await step.waitFor("packed", "A7")),
  async plain({ step }) {
    await step("charge", () => "ch_1");
    throw new FailJob("No.");
  },
  undo: ({ payload: { error, steps } }) => void log.push({ code: error.code, steps }),
});
const CHARGE = [{ name: "charge", value: "ch_1" }];

const passDeadline = (id: number) =>
  fixture.rows("update queue_jobs set finish_by = finish_by - interval '1 hour' where id = $1", [
    id,
  ]);
const waitForJob = (id: number, condition: string) =>
  waitUntil(condition, async () => {
    const rows = await fixture.rows(`select from queue_jobs where id = $1 and ${condition}`, [id]);
    return rows.length === 1;
  });
const waitForLog = (length: number) => waitUntil("the log is full", () => log.length >= length);
/** The time from a job's due time to its deadline. */
const readAllowedMs = async (id: number) => {
  const job = await admin.getJob(db, id);
  return job?.finishBy && Math.round(job.finishBy.getTime() - job.availableAt.getTime());
};

const WAITS = [
  "retries",
  "snoozes",
  "sleeps",
  "waits for a message",
  "waits for a child",
  "restarts",
];

describe.for(RUNNERS)("on a %s", (runner) => {
  test.for(WAITS)("a job that %s fails, and its follow-up gets its steps", async (does) => {
    const { id } = await queue.enqueueNow(db, "ship", does);
    const other = await queue.enqueueNow(db, "ship", "sleeps");
    await start(runner, { queue, handlers });
    await waitForJob(id, "status = 'queued' and available_at > now() + interval '1 hour'");
    await passDeadline(id);
    await waitForLog(1);
    expect(log).toEqual([{ code: MISSED, steps: does === "restarts" ? [] : CHARGE }]);
    expect(await fixture.rows("select id::int from queue_jobs where status = 'failed'")).toEqual([
      { id },
    ]);
    expect((await fixture.job(other.id))?.outcome).toBeNull();
    expect(await fixture.rows("select from queue_jobs where status = 'cancelled'")).toEqual([]);
  });

  test("a late job never starts, even in a paused queue or in a batch", async () => {
    const late = await queue.enqueueNow(db, "many", "late");
    const paused = await queue.enqueueNow(db, "ship", "done", { queue: "follow-ups" });
    await queue.enqueueNow(db, "many", "in time");
    await admin.pauseQueue(db, "follow-ups");
    for (const { id } of [late, paused]) await passDeadline(id);
    await start(runner, { queue, handlers });
    for (const { id } of [late, paused]) await waitForJob(id, `last_error like '${MISSED}%'`);
    await waitForLog(1);
    expect(log).toEqual([["in time"]]);
    expect(await fixture.rows("select from queue_steps")).toEqual([]);
  });

  test("a running job is aborted and cannot commit, and its follow-up waits for it", async () => {
    const gate = createGate();
    const ship: typeof handlers.ship = async ({ step, signal, commit }) => {
      await step("charge", () => "ch_1");
      skipToDeadline();
      await once(signal, "abort");
      log.push(signal.reason.code);
      await gate.opened;
      await commit(() => log.push("committed")).catch((error) => log.push(error.code));
    };
    await start(runner, { queue, handlers: { ...handlers, ship } });
    await queue.enqueueNow(db, "ship", "runs", SOON);
    await waitForLog(1);
    await sleep(300);
    expect(await fixture.rows("select status from queue_jobs")).toEqual([{ status: "running" }]);
    gate.open();
    await waitForLog(3);
    expect(log).toEqual([MISSED, MISSED, { code: MISSED, steps: CHARGE }]);
  });

  test("a late job frees its ordering key", async () => {
    const first = await queue.enqueueNow(db, "ordered", "sleeps");
    const blocked = await queue.enqueueNow(db, "ordered", "late");
    const last = await queue.enqueueNow(db, "ordered", "done");
    await start(runner, { queue, handlers });
    await waitForJob(first.id, "waits_for = 'sleep'");
    for (const { id } of [blocked, first]) {
      await passDeadline(id);
      await waitForJob(id, "status = 'failed'");
    }
    await waitForJob(last.id, "status = 'done'");
    expect(await fixture.rows("select job_id::int from queue_steps")).toEqual([
      { job_id: first.id },
    ]);
  });
});

test("the follow-up waits five seconds at most for a handler that ignores its signal", async () => {
  const gate = createGate();
  const ship = () => (skipToDeadline(), gate.opened);
  const stop = await start("worker", { queue, handlers: { ...handlers, ship } });
  await queue.enqueueNow(db, "ship", "hangs", SOON);
  await waitUntil("the follow-up has run", () => log.length > 0, { timeoutMs: 20_000 });
  gate.open();
  await stop();
  expect(log).toEqual([{ code: MISSED, steps: [] }]);
});

test("a deadline that passes during a batch's commit does not repeat the batch", async () => {
  const many: BatchHandlerFor<typeof queue, "many", typeof db> = {
    batch: { max: 10 },
    async run({ jobs, signal, commit }) {
      log.push([jobs.length, signal.aborted]);
      await commit(async () => {
        if (jobs.length === 1) return;
        skipToDeadline();
        await Promise.any(jobs.map((job) => once(job.signal, "abort")));
      });
    },
  };
  const { id } = await queue.enqueueNow(db, "many", "in time");
  await queue.enqueueNow(db, "many", "late", SOON);
  await start("worker", { queue, handlers: { ...handlers, many } });
  await waitForJob(id, "status = 'done'");
  expect(log).toEqual([[2, false]]);
});

test("a job that has committed is not aborted", async () => {
  const ship: typeof handlers.ship = async ({ commit, signal }) => {
    await commit(() => undefined);
    skipToDeadline();
    await sleep(300);
    log.push(signal.aborted);
  };
  await start("worker", { queue, handlers: { ...handlers, ship } });
  await queue.enqueueNow(db, "ship", "runs", SOON);
  await waitForLog(1);
  expect(log).toEqual([false]);
});

test("a drain reports the deadline as its next due time", async () => {
  const { id } = await queue.enqueueNow(db, "ship", "waits for a message");
  const drain = createDrain({ queue, db, handlers, maxDuration: { minutes: 5 } });
  const { nextDueAt } = await drain.now();
  expect(Number(nextDueAt) - Number((await admin.getJob(db, id))?.finishBy)).toBeCloseTo(0, -1);
});

describe("the stored deadline", () => {
  const inADay = () => new Date(Date.now() + 24 * HOUR_MS);

  test.for<[string, () => Promise<{ id: number } | undefined>, number]>([
    ["an enqueue", () => queue.enqueueNow(db, "ship", "a"), 1],
    ["a delay", () => queue.enqueueNow(db, "ship", "a", { delay: { days: 1 } }), 1],
    ["an override", () => queue.enqueueNow(db, "ship", "a", { finishWithin: { hours: 3 } }), 3],
    [
      "a mixed batch",
      async () => {
        const items = [
          { name: "pack", payload: "a" },
          { name: "ship", payload: "a", options: { finishWithin: { hours: 2 } } },
        ] as const;
        const [none, job] = await db.transaction((tx) => queue.enqueueMany(tx, items));
        expect(await readAllowedMs(none?.id ?? 0)).toBeUndefined();
        return job;
      },
      2,
    ],
    [
      "a debounced replacement",
      async () => {
        await queue.enqueueNow(db, "latest", "a", { finishWithin: { minutes: 1 } });
        return queue.enqueueNow(db, "latest", "b");
      },
      1,
    ],
    [
      "a rescheduled job",
      async () => {
        const job = await queue.enqueueNow(db, "ship", "a");
        await admin.reschedule(db, job.id, { runAt: inADay() });
        return job;
      },
      1,
    ],
    [
      "a child",
      async () => {
        await queue.enqueueNow(db, "pack", "a");
        const pack: typeof handlers.pack = async ({ step }) =>
          void (await step.job("ship", "a", { finishWithin: { hours: 2 } }));
        await drainJobs({ queue, db, handlers: { pack }, only: ["pack"] });
        return (await admin.listJobs(db, { name: "ship", status: "queued" })).jobs[0];
      },
      2,
    ],
  ])("of %s counts from its due time", async ([, add, hours]) => {
    expect(await readAllowedMs((await add())?.id ?? 0)).toBe(hours * HOUR_MS);
  });

  test("counts from the enqueue if runAt has passed", async () => {
    const { id } = await queue.enqueueNow(db, "ship", "a", { runAt: new Date(0) });
    await drainJobs({ queue, db, handlers });
    expect((await fixture.job(id))?.status).toBe("done");
  });

  test("is shown and explained", async () => {
    const { id } = await queue.enqueueNow(db, "ship", "a");
    const job = await admin.getJob(db, id);
    expect(JSON.stringify(job && getJobFields(job, null, new Date()))).toContain("finish by");
    const explain = async () => JSON.stringify(await admin.explainJob(db, id));
    expect(await explain()).toContain("Will fail unless it finishes by its finishWithin deadline");
    await passDeadline(id);
    expect(await explain()).toContain("Missed its finishWithin deadline");
  });

  test("stops a bulk requeue, and is removed by a requeue by id", async () => {
    const { id } = await queue.enqueueNow(db, "ship", "sleeps");
    await drainJobs({ queue, db, handlers, runsScheduled: true });
    expect(await admin.requeueMany(db, [id])).toMatchObject([
      { answer: "gave_up", note: expect.stringContaining("missed its finishWithin deadline") },
    ]);
    await admin.requeue(db, id);
    await drainJobs({ queue, db, handlers, runsScheduled: true });
    expect(await admin.getJob(db, id)).toMatchObject({ status: "done" });
    expect(await readAllowedMs(id)).toBeUndefined();
  });

  test(`outlasts a run on ${PREVIOUS_VERSION}`, async () => {
    const previous = await importRelease(PREVIOUS_VERSION);
    const old = previous.queue.createQueue({
      jobs: { ship: previous.queue.defineJob({ payload }) },
    });
    const { id } = await queue.enqueueNow(db, "ship", "sleeps");
    await previous.testing.drainJobs({
      queue: old,
      db,
      handlers: { ship: handlers.ship as never },
    });
    await passDeadline(id);
    await drainJobs({ queue, db, handlers });
    expect(log).toEqual([{ code: MISSED, steps: CHARGE }]);
  });
});

describe("the test kit", () => {
  test.for(WAITS)("drainJobs reaches the deadline of a job that %s", async (does) => {
    await queue.enqueueNow(db, "ship", does, { delay: { days: 3 } });
    await drainJobs({ queue, db, handlers, runsScheduled: true });
    expect(log).toEqual([{ code: MISSED, steps: does === "restarts" ? [] : CHARGE }]);
  });

  test("drainJobs lets a delayed job finish in time", async () => {
    const { id } = await queue.enqueueNow(db, "ship", "naps", { delay: { days: 3 } });
    await queue.enqueueNow(db, "ordered", "done", { delay: { days: 1 } });
    await drainJobs({ queue, db, handlers, runsScheduled: true });
    expect((await fixture.job(id))?.status).toBe("done");
  });

  test("drainJobs adds up the waits", async () => {
    await queue.enqueueNow(db, "ship", "twice");
    const ship: typeof handlers.ship = async ({ step }) => {
      for (const name of ["a", "b"]) await step.sleep(name, { minutes: 40 });
    };
    await drainJobs({ queue, db, handlers: { ...handlers, ship }, runsScheduled: true });
    expect(log).toEqual([{ code: MISSED, steps: [] }]);
  });

  test("runHandler fails a job whose wait outlasts the deadline", async () => {
    const steps = createTestSteps(queue);
    const run = () =>
      runHandler({ queue, handlers, steps, name: "ship", payload: "waits for a message" });
    expect(await run()).toMatchObject({ kind: "wait", dueInMs: expect.closeTo(HOUR_MS, -5) });
    steps.pass({ hours: 1 });
    expect(await run()).toMatchObject({
      kind: "fail",
      error: { code: MISSED },
      followUp: { name: "undo", payload: { steps: CHARGE } },
    });
  });

  test("runHandler can abort a run for the deadline", async () => {
    expect(
      await runHandler({ queue, handlers, name: "ship", payload: "a", abort: MISSED }),
    ).toMatchObject({ kind: "fail", error: { code: MISSED } });
  });
});

describe("the steps of a failed job", () => {
  test("reach the follow-up after any failure", async () => {
    await queue.enqueueNow(db, "plain", "a");
    await drainJobs({ queue, db, handlers });
    expect(log).toEqual([{ code: null, steps: CHARGE }]);
  });

  test("are left out for a strict schema of the app's own", async () => {
    const [id, name, attempts, error] = [z.int(), z.string(), z.int(), z.looseObject({})];
    const undo = defineJob({ payload: z.strictObject({ id, name, attempts, payload, error }) });
    const strict = createQueue({ jobs: { plain: queue.jobs.plain, undo } as never });
    await queue.enqueueNow(db, "plain", "a");
    const own = { plain: handlers.plain, undo: () => void log.push("undone") };
    await drainJobs({ queue: strict, db, handlers: own as never });
    expect(log).toEqual(["undone"]);
  });

  test("are read again after an error, before the job fails", async () => {
    const { id } = await queue.enqueueNow(db, "ship", "sleeps");
    const instrumentation = fixture.spy.listener;
    await start("worker", { queue, handlers, instrumentation });
    await waitForJob(id, "waits_for = 'sleep'");
    await fixture.rows("alter table queue_steps rename column kind to hidden");
    try {
      await passDeadline(id);
      await fixture.spy.next("statement.errored", ({ statement }) => statement === "read steps");
      expect((await fixture.job(id))?.status).toBe("running");
    } finally {
      await fixture.rows("alter table queue_steps rename column hidden to kind");
    }
    await waitForLog(1);
    expect(log).toEqual([{ code: MISSED, steps: CHARGE }]);
  });
});

test.for<[string, () => unknown, RegExp]>([
  ["a number", () => defineJob({ payload, finishWithin: 5 as never }), /finishWithin/],
  [
    "holdKeyWhenFailed",
    () => defineJob({ payload, finishWithin, orderingKey: () => 1, holdKeyWhenFailed: true }),
    /omitted when holdKeyWhenFailed/,
  ],
  [
    "an override without a definition",
    () => queue.enqueueNow(db, "pack", "a", { finishWithin }),
    /also give the job a finishWithin/,
  ],
  [
    "an override of zero",
    () => queue.enqueueNow(db, "ship", "a", { finishWithin: { seconds: 0 } }),
    /finishWithin/,
  ],
])("finishWithin refuses %s", async ([, call, message]) => {
  await expect(async () => call()).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message: expect.stringMatching(message),
  });
});
