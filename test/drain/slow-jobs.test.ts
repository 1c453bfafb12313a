import { once } from "node:events";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { RunTimes } from "../../src/drain/run-times.js";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { createSkippableClock, NEVER_MS, setTiming } from "../support/timing.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The payload is the job's time in minutes, on a skipped clock. A call has 52 of them. */
const settings = { payload: z.number(), lease: { days: 1 }, timeout: null };
const job = defineJob(settings);
const queue = createQueue({
  jobs: {
    plain: job,
    stepped: job,
    short: job,
    gated: job,
    batched: job,
    finishing: defineJob({ ...settings, doneOnReturn: true }),
    single: defineJob({ ...settings, maxAttempts: 1 }),
    ordered: defineJob({ ...settings, orderingKey: () => "a" }),
    limited: defineJob({ ...settings, queue: "limited" }),
    perKey: defineJob({ ...settings, queue: "perKey", limitKey: () => "a" }),
  },
  limits: { limited: { running: 1 }, perKey: { perKey: { running: 1 } } },
});
type Name = keyof typeof queue.jobs;
type Context = { payload: number; signal: AbortSignal };

const enqueue = (name: Name, minutes: readonly number[]) =>
  fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      minutes.map((payload) => ({ name, payload })),
    ),
  );

function createScene(concurrency = 1) {
  setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
  const clock = createSkippableClock(fixture.spy);
  const gate = createGate();
  const batchSizes: number[] = [];
  let minutesLeft = 0;
  async function work({ payload, signal }: Context) {
    signal.throwIfAborted();
    clock.skip(Math.min(payload, minutesLeft) * 60_000);
    minutesLeft -= payload;
    if (minutesLeft <= 0) await once(signal, "abort");
    signal.throwIfAborted();
  }
  const batch = {
    batch: { max: 10 },
    async run({ jobs }: { jobs: readonly (Context & { reject: (error: unknown) => void })[] }) {
      batchSizes.push(jobs.length);
      for (const each of jobs) await work(each).catch(each.reject);
    },
  };
  const handlers = defineHandlers(queue, {
    plain: work,
    short: work,
    single: work,
    ordered: work,
    limited: work,
    perKey: work,
    stepped: (context) => context.step("work", () => work(context)),
    gated: () => gate.opened,
    batched: batch,
    finishing: batch,
  });
  const { db, spy } = fixture;
  const maxDuration = { minutes: 52 };
  const drain = createDrain({
    queue,
    db,
    handlers,
    concurrency,
    maxDuration,
    longestRun: { single: { minutes: 15 } },
    instrumentation: spy.listener,
  });
  function call() {
    minutesLeft = 52;
    return drain.now();
  }
  return { call, gate, batchSizes };
}

test.for(["plain", "single", "stepped", "ordered", "limited", "perKey"] as const)(
  "a drain leaves a %s job that would not fit for its next call",
  async (name) => {
    await enqueue(name, [15, 15, 15, 15]);
    const { call } = createScene();
    const first = await call();
    expect(first).toMatchObject({ done: 3, cutOff: 0 });
    expect(first.nextDueAt?.getTime()).toBeLessThanOrEqual(Date.now());
    expect(await call()).toMatchObject({ done: 1, cutOff: 0, nextDueAt: null });
    expect(fixture.spy.all("job.claimed")).toHaveLength(4);
    expect(fixture.spy.all("worker.started")).toHaveLength(2);
  },
);

test("short jobs still run behind slow jobs that no longer fit", async () => {
  await enqueue("plain", [20, 20, 20]);
  await enqueue("short", [1, 1, 1]);
  expect(await createScene().call()).toMatchObject({ done: 5, cutOff: 0 });
});

test("one slow job does not hold back short jobs of its name", async () => {
  await enqueue("plain", [40, 1, 1, 1, 1, 1, 1]);
  expect(await createScene().call()).toMatchObject({ done: 7, nextDueAt: null });
});

test("each call starts a job that needs nearly all of its time", async () => {
  await enqueue("plain", [50, 50, 50]);
  const { call } = createScene();
  for (let calls = 0; calls < 3; calls += 1)
    expect(await call()).toMatchObject({ done: 1, cutOff: 0 });
});

test("a call that joins a running drain starts the jobs that it had skipped", async () => {
  await enqueue("gated", [0]);
  await enqueue("plain", [20, 20, 20]);
  await enqueue("short", [0]);
  // Too old for any scan but a full one.
  await fixture.rows("update queue_jobs set available_at = available_at - interval '1 hour'");
  const { call, gate } = createScene(2);
  const first = call();
  await fixture.spy.next("job.done", ({ jobName }) => jobName === "short");
  expect(fixture.spy.all("job.done")).toHaveLength(3);
  const second = call();
  await expect.poll(() => fixture.spy.all("job.done").length, { timeout: 20_000 }).toBe(4);
  gate.open();
  await Promise.all([first, second]);
});

// Each cut-off waits for the drain's grace period of two seconds.
describe("a batch that outlasts a call", () => {
  test("stays a batch once, and is then retried singly without using attempts", async () => {
    await enqueue("batched", [20, 20, 20]);
    const { call, batchSizes } = createScene();
    expect(await call()).not.toHaveProperty("advice");
    const { advice, ...counts } = await call();
    expect(counts).toMatchObject({ done: 0, retrying: 0, cutOff: 3 });
    expect(advice?.[0]).toContain("Lower batch.max");
    expect(advice?.[0]).not.toContain("steps");
    expect([(await call()).done, (await call()).done]).toEqual([2, 1]);
    expect(batchSizes).toEqual([3, 3, 1, 1, 1]);
    expect(await fixture.rows("select distinct attempts from queue_jobs")).toEqual([
      { attempts: 1 },
    ]);
  });

  test("stays a batch, without a warning, while some of its jobs finish", async () => {
    await enqueue("finishing", [20, 20, 20, 20, 20, 20]);
    const { call, batchSizes } = createScene();
    for (let calls = 0; calls < 3; calls += 1) expect(await call()).toMatchObject({ done: 2 });
    expect(batchSizes).toEqual([6, 4, 2]);
    expect(fixture.spy.all("job.cut_off")).toEqual([]);
  });
});

describe("the time that a job needs in a drain of 55 seconds", () => {
  function neededAfter(times: readonly number[]) {
    const runTimes = new RunTimes();
    for (const ms of times) runTimes.record("a", ms);
    return runTimes.neededMs("a", { budgetMs: 52_000, graceMs: 2_000 });
  }
  const short = (length: number) => Array.from({ length }, () => 20);

  test("covers jobs of 3 to 5 seconds, even if most jobs of their name are short", () => {
    expect(neededAfter([3_000, 4_000, 4_800])).toBe(6_000);
    expect(neededAfter([4_800, ...short(50)])).toBeGreaterThan(5_000);
  });

  test("leaves short jobs 90 % of their 50 seconds after a slow one, which is then forgotten", () => {
    expect(neededAfter([...short(10), 40_000])).toBeLessThan(7_000);
    expect(neededAfter([40_000, ...short(100)])).toBe(25);
  });
});

test.each([
  ["forgets the times of a name that no longer gets to run", false, 0],
  ["keeps the times of a name that runs in each call", true, 32_000],
])("a drain %s", (_, runsInEachCall, neededMs) => {
  const runTimes = new RunTimes();
  for (let run = 0; run < 2; run += 1) runTimes.record("report", 30_000);
  for (let call = 0; call < 3; call += 1) {
    if (runsInEachCall) runTimes.record("report", 30_000);
    runTimes.recordSkip("report");
  }
  expect(runTimes.neededMs("report", { budgetMs: 52_000, graceMs: 2_000 })).toBe(neededMs);
});
