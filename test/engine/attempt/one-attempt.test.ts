/** A plain job with one attempt never starts twice, whatever a deploy or a drain's deadline does. */
import { once } from "node:events";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { RELEASE_RUNNING_JOBS } from "../../../src/worker/stop.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { createSkippableClock, NEVER_MS, setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const settings = { payload: z.null(), lease: { days: 1 }, timeout: null };
const single = defineJob({ ...settings, maxAttempts: 1 });
const several = defineJob(settings);
const jobs = {
  throws: single,
  fails: single,
  spreads: single,
  "enqueued with one": several,
  "batched with one": several,
  snoozes: single,
  "no retries": defineJob({ ...settings, retryIf: () => false }),
  function: single,
  "resumed function": single,
  "step with one": several,
};
type Name = keyof typeof jobs;
const queue = createQueue({ jobs });
const admin = createAdmin({ queue });
const NAMES = Object.keys(jobs) as Name[];
const FAILING = NAMES.slice(0, 5);
const getOptions = (name: Name) => (name.endsWith("ed with one") ? { maxAttempts: 1 } : {});
const longestRun = Object.fromEntries(NAMES.map((name) => [name, { minutes: 1 }]));

type Context = { readonly job: { readonly name: string }; readonly signal: AbortSignal };

/** @param replaysFirst Whether the resumed function replays a step before it hangs. */
function createApp(replaysFirst = false) {
  const app = { hangs: true, charges: [] as string[], keys: [] as string[], waiting: 0 };
  let isResumed = false;
  const isLastAttempt = new Map<string, boolean>();
  async function charge({ job, signal }: Context): Promise<void> {
    app.charges.push(job.name);
    if (!app.hangs) return;
    app.waiting += 1;
    if (!signal.aborted) await once(signal, "abort");
    signal.throwIfAborted();
  }
  const chargeWithKey = (context: Context) => (key: string) => {
    app.keys.push(key);
    return charge(context);
  };
  const handlers = defineHandlers(queue, {
    throws: charge,
    fails: (context) => charge(context).catch(() => Promise.reject(new FailJob("Declined."))),
    spreads: ({ ...context }) =>
      charge(context).finally(() => isLastAttempt.set("spreads", context.job.isLastAttempt)),
    "enqueued with one": charge,
    "batched with one": { batch: { max: 10 }, run: ({ jobs }) => charge(jobs[0] as Context) },
    snoozes: (context) =>
      charge(context).catch(() => Promise.reject(new SnoozeJob({ delay: { seconds: 0 } }))),
    "no retries": charge,
    function: (context) => context.step("charge", chargeWithKey(context)),
    async "resumed function"(context) {
      if (!isResumed || replaysFirst) await context.step("prepare", () => null);
      if (isResumed) return charge(context);
      isResumed = true;
      throw new SnoozeJob({ delay: { seconds: 0 } });
    },
    "step with one": (context) =>
      context.step("charge", chargeWithKey(context), { maxAttempts: 1 }),
  });
  return { app, handlers, isLastAttempt };
}

const readJobs = () =>
  fixture.rows<{ name: Name; status: string; error: string | null }>(
    "select name, status, last_error as error from queue_jobs order by id",
  );

describe.for(DRIVERS)("on $driver", ({ open }) => {
  test.for(["a shutdown", "a second signal", "a drain's deadline"] as const)(
    "%s fails a plain job with one attempt, and resumes the others",
    async (interruption) => {
      const { db, close } = open(fixture.url);
      onTestFinished(close);
      setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
      setTiming({ releaseMs: NEVER_MS });
      const clock = createSkippableClock(fixture.spy);
      // A second signal does not wait until the worker has looked for a job's earlier steps.
      const { app, handlers, isLastAttempt } = createApp(interruption === "a second signal");
      const options = { queue, db, handlers, instrumentation: fixture.spy.listener };
      const drain = createDrain({ ...options, longestRun, maxDuration: { minutes: 50 } });

      async function interrupt(count: number): Promise<void> {
        app.waiting = 0;
        const worker = createWorker(options);
        const isDrain = interruption === "a drain's deadline";
        // Each job starts late in the call, so none of them has timed out.
        const startLate = fixture.spy.next("worker.started").then(() => clock.skip(30 * 60_000));
        const running = isDrain ? drain.now() : worker.start();
        await startLate;
        await waitUntil("the handlers hang", () => app.waiting === count);
        if (isDrain) clock.skip(20 * 60_000 - 3_000);
        else if (interruption === "a second signal") await worker.stop(RELEASE_RUNNING_JOBS);
        else await worker.stop({ gracePeriod: { seconds: 0 } });
        await running;
      }

      const ids: number[] = [];
      for (const name of NAMES)
        ids.push((await queue.enqueueNow(db, name, null, getOptions(name))).id);
      await interrupt(NAMES.length);
      app.hangs = false;
      await drain.now();

      // A second signal does not wait for the snooze.
      const failed = interruption === "a second signal" ? [...FAILING, "snoozes"] : FAILING;
      const error = expect.stringMatching(/^WORKER_STOPPING.* only attempt.* retryIf: \(\) => f/);
      expect(await readJobs()).toEqual(
        NAMES.map((name) =>
          failed.includes(name)
            ? { name, status: "failed", error }
            : { name, status: "done", error: null },
        ),
      );
      const repeated = NAMES.filter((name) => !failed.includes(name));
      expect(app.charges.toSorted()).toEqual([...NAMES, ...repeated].toSorted());
      expect([app.keys.length, new Set(app.keys).size]).toEqual([4, 2]);
      expect(isLastAttempt.get("spreads")).toBe(true);

      // A requeue allows one more start, and no more than that.
      const requeue = () => admin.requeueMany(db, ids.slice(0, FAILING.length));
      app.hangs = true;
      await requeue();
      await interrupt(FAILING.length);
      const statuses = (await readJobs()).map(({ status }) => status);
      expect(statuses.slice(0, FAILING.length)).toEqual(FAILING.map(() => "failed"));
      app.hangs = false;
      await requeue();
      expect(await drain.now()).toMatchObject({ done: FAILING.length, nextDueAt: null });
    },
  );
});

test.for([
  ["throws", "fail"],
  ["fails", "fail"],
  ["spreads", "fail"],
  ["enqueued with one", "fail"],
  ["batched with one", "fail"],
  ["snoozes", "release"],
  ["no retries", "release"],
  ["function", "release"],
  ["step with one", "release"],
] as const)("the test kit ends the job %j as %j at a shutdown", async ([name, kind]) => {
  const { app, handlers } = createApp();
  const abort = waitUntil("it hangs", () => app.waiting > 0).then(() => "WORKER_STOPPING" as const);
  const options = getOptions(name);
  const end = await runHandler({ queue, handlers, name, payload: null, options, abort });
  expect(end.kind).toBe(kind);
});

describe("createDrain", () => {
  const app = createQueue({
    jobs: {
      charge: defineJob({ ...settings, maxAttempts: 1, earlierNames: ["bill"] }),
      "pay out": defineJob({ ...settings, maxAttempts: 1, queue: "bank" }),
      mail: defineJob({ ...settings, retryIf: () => false }),
    },
  });
  const handlers = { charge() {}, "pay out"() {}, mail() {} };
  const options = { queue: app, db: fixture.db, handlers, maxDuration: { minutes: 1 } };
  const time = { seconds: 15 };

  test.for([
    [{}, '{ "charge": { seconds: 15 }, "pay out": { seconds: 15 } }'],
    [{ longestRun: { "pay out": time, charge: undefined } }, '{ "charge": { seconds: 15 } }'],
    [{ only: ["charge", "mail"] }, '{ "charge": { seconds: 15 } }'],
    [{ queues: ["bank"] }, '{ "pay out": { seconds: 15 } }'],
  ] as const)("with %j asks for longestRun: %s", ([more, example]) => {
    const message = expect.stringContaining(`as in longestRun: ${example}.`);
    expect(() => createDrain({ ...options, ...more })).toThrow(
      expect.objectContaining({ code: "INVALID_OPTION", message }),
    );
  });

  test("runs the jobs once longestRun names them, or leaves them to another drain", async () => {
    for (const name of ["charge", "pay out", "mail"] as const)
      await app.enqueueNow(fixture.db, name, null);
    expect(await createDrain({ ...options, only: ["mail"] }).now()).toMatchObject({ done: 1 });
    const stated = createDrain({ ...options, longestRun: { charge: time, "pay out": time } });
    expect(await stated.now()).toMatchObject({ done: 2 });
  });
});
