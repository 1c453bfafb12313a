import { once } from "node:events";
import { createQueue, defineJob } from "drizzle-queue";
import { runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { NEVER_MS, setTiming, skipTime, withPatientShutdown } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Settings = { doneOnReturn?: boolean | undefined; maxAttempts?: number };
type Style = "returns" | "throws" | "steps" | "batch" | "hands over";

function createApp(settings: Settings, style: Style, listeners = [fixture.spy.listener]) {
  // Each name warns once in a process.
  const name = crypto.randomUUID() as "job";
  const job = defineJob({ payload: z.number(), lease: { hours: 1 }, timeout: null, ...settings });
  const queue = createQueue({ jobs: { [name]: job } });
  let waiting = 0;
  async function untilAborted({ signal }: { signal: AbortSignal }) {
    waiting += 1;
    if (!signal.aborted) await once(signal, "abort");
    waiting -= 1;
  }
  const styles = {
    returns: job,
    throws: job,
    steps: job,
    batch: defineJob({ payload: z.number() }),
    "hands over": job,
  };
  const handler = defineHandlers(createQueue({ jobs: styles }), fixture.db, {
    returns: untilAborted,
    throws: (context) => untilAborted(context).then(() => context.signal.throwIfAborted()),
    steps: (context) => context.step("wait", () => untilAborted(context)).catch(() => undefined),
    batch: {
      batch: { max: 10 },
      async run({ jobs }) {
        // Reads the signal of only one job.
        for (const each of jobs)
          if (each.payload === 1)
            await untilAborted(each).then(() => each.reject(each.signal.reason));
      },
    },
    async "hands over"(context) {
      await untilAborted(context);
      await context.commit((tx) => queue.enqueue(tx, name, context.payload + 1));
    },
  })[style];
  const handlers = { [name]: handler as never };
  async function start(...payloads: number[]) {
    const { db } = fixture;
    for (const payload of payloads) await queue.enqueueNow(db, name, payload);
    const worker = createWorker({
      queue,
      db,
      handlers,
      concurrency: 1,
      instrumentation: listeners,
    });
    await worker.start();
    await waitUntil("the handler waits", () => waiting > 0);
    return () => withPatientShutdown(() => worker.stop({ gracePeriod: { seconds: 0 } }));
  }
  const deploy = async (...payloads: number[]) => (await start(...payloads))();
  return { name, queue, handlers, start, deploy };
}

const statuses = async () =>
  (await fixture.rows<{ status: string }>("select status from queue_jobs order by id")).map(
    ({ status }) => status,
  );
const warnings = () =>
  fixture.spy.all().flatMap(({ type }) => (type.startsWith("handler.") ? type : []));
const RETURNED = "handler.returned_after_abort";
const KIT_OUTCOMES = { done: "done", queued: "release", failed: "fail" };

test.for([
  ["returns", {}, "queued", [RETURNED]],
  ["returns", { maxAttempts: 1 }, "failed", [RETURNED]],
  ["returns", { doneOnReturn: false }, "queued", []],
  ["returns", { doneOnReturn: false, maxAttempts: 1 }, "failed", []],
  ["returns", { doneOnReturn: true, maxAttempts: 1 }, "done", []],
  ["throws", {}, "queued", []],
  ["throws", { doneOnReturn: true, maxAttempts: 1 }, "failed", []],
  ["steps", { doneOnReturn: true, maxAttempts: 1 }, "queued", []],
] as const)(
  "at a shutdown, a handler that %s with %o leaves its job %s, and two workers warn with %o",
  async ([style, settings, status, expected]) => {
    const { name, queue, handlers, deploy } = createApp(settings, style);
    await deploy(0);
    expect(await statuses()).toEqual([status]);
    await deploy(0);
    expect(warnings()).toEqual(expected);
    const inKit = await runHandler({ queue, handlers, name, payload: 0, abort: "WORKER_STOPPING" });
    expect(inKit.kind).toBe(KIT_OUTCOMES[status]);
  },
);

test.for([
  [undefined, ["queued", "queued", "queued"], [RETURNED]],
  [true, ["done", "queued", "done"], []],
] as const)(
  "with doneOnReturn %s, a batch that rejects its second job at a shutdown ends as %o",
  async ([doneOnReturn, ends, expected]) => {
    const { name, queue, handlers, deploy } = createApp({ doneOnReturn }, "batch");
    await deploy(0, 1, 2);
    expect([await statuses(), warnings()]).toEqual([ends, expected]);
    const inKit = await runBatch({
      queue,
      handlers,
      name,
      payloads: [0, 1, 2],
      abort: "WORKER_STOPPING",
    });
    expect(inKit.map(({ kind }) => kind)).toEqual(ends.map((status) => KIT_OUTCOMES[status]));
  },
);

test.for([
  ["still its own", 0, "done"],
  ["taken over", 1, "running"],
] as const)(
  "after a lost lease, doneOnReturn respects the fence of a job that is %s",
  async ([, claims, status]) => {
    const stop = await createApp({ doneOnReturn: true }, "returns").start(0);
    await fixture.rows("update queue_jobs set lease_version = lease_version + $1", [claims]);
    skipTime(3_600_000);
    await fixture.spy.next("lease.lost");
    await stop();
    expect(await statuses()).toEqual([status]);
  },
);

test("a worker without listeners stores the same outcomes at a shutdown", async () => {
  await createApp({ maxAttempts: 1 }, "throws", []).deploy(0);
  await createApp({ maxAttempts: 1 }, "returns", []).deploy(0);
  expect(await fixture.rows("select status, last_error from queue_jobs order by id")).toEqual([
    { status: "failed", last_error: expect.stringMatching(/stopping|shut/i) },
    { status: "failed", last_error: expect.stringMatching(/stopping|shut/i) },
  ]);
});

test("by default, a return after a lost lease warns and does not finish the job", async () => {
  const stop = await createApp({}, "returns").start(0);
  skipTime(3_600_000);
  await fixture.spy.next("lease.lost");
  await stop();
  expect(await statuses()).not.toContain("done");
  expect(warnings()).toEqual([RETURNED]);
});

test("with doneOnReturn, a job that enqueues its rest inside commit leaves one open job at each deploy", async () => {
  setTiming({ poolPauseMs: NEVER_MS });
  const { deploy } = createApp({ doneOnReturn: true }, "hands over");
  await deploy(0);
  await deploy();
  expect([await statuses(), warnings()]).toEqual([["done", "done", "queued"], []]);
});

test("doneOnReturn must be a boolean", () => {
  expect(() => defineJob({ payload: z.number(), doneOnReturn: "false" as never })).toThrow(
    "doneOnReturn",
  );
});
