import { once } from "node:events";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, type Instrumentation, SnoozeJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createGate, openFixture } from "../support/fixture.js";
import { createSkippableClock, NEVER_MS, setTiming } from "../support/timing.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const settings = { payload: z.null(), lease: { days: 1 }, timeout: null };
const queue = createQueue({
  jobs: {
    urgent: defineJob({ ...settings, priority: 0 }),
    report: defineJob({ ...settings, backoff: { hours: 1 } }),
  },
});

const CALL_MINUTES = 50;
/** With less than four fifths of each call left, no abort counts as a timeout. */
const STARTUP_MINUTES = 15;

/** What happens to the report in one call. */
type Run =
  | "aborted"
  | "aborted after a late start"
  | "aborted after a step"
  | "handed over after a step"
  | "snoozed"
  | "errored"
  | "prefetched";

/** Makes one call with a new drain for each run, and returns the advice of each. */
async function listAdvice(runs: readonly Run[]): Promise<string[]> {
  const { db, spy } = fixture;
  setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
  const clock = createSkippableClock(spy);
  await queue.enqueueNow(db, "report", null);
  const slowStartup: Instrumentation = {
    event: ({ type }) => void (type === "worker.started" && clock.skip(STARTUP_MINUTES * 60_000)),
  };
  const advice: string[] = [];
  for (const [index, run] of runs.entries()) {
    if (run === "prefetched") {
      await fixture.rows(
        "update queue_jobs set lease_version = lease_version + 1, started_at = now()",
      );
      advice.push("");
      continue;
    }
    const lateMinutes = run === "aborted after a late start" ? 30 : 0;
    const handlers = defineHandlers(queue, {
      urgent: () => clock.skip(lateMinutes * 60_000),
      async report({ signal, step }) {
        if (run === "snoozed") throw new SnoozeJob({ delay: { hours: 1 } });
        if (run === "errored") throw new Error("not now");
        if (run === "aborted after a step") await step(`part ${index}`, () => null);
        if (run === "handed over after a step") {
          await step(`part ${index}`, () => clock.skip(30 * 60_000));
          await step("next", () => null);
        }
        clock.skip((CALL_MINUTES - STARTUP_MINUTES - lateMinutes) * 60_000);
        await once(signal, "abort");
        signal.throwIfAborted();
      },
    });
    if (lateMinutes > 0) await queue.enqueueNow(db, "urgent", null);
    const maxDuration = { minutes: CALL_MINUTES };
    const options = {
      queue,
      db,
      handlers,
      maxDuration,
      instrumentation: [spy.listener, slowStartup],
    };
    const result = await createDrain({ ...options, concurrency: 1 }).now();
    expect(result.cutOff).toBe(run.startsWith("aborted") ? 1 : 0);
    advice.push(result.advice?.join() ?? "");
    await fixture.rows("update queue_jobs set available_at = least(available_at, now())");
  }
  expect(spy.all("job.cut_off").map((event) => event.advice)).toEqual(advice.filter(Boolean));
  return advice;
}

const TOO_LONG: string = expect.stringMatching(/after \d+ s\. Raise maxDuration, split the job/);
const LATE: string = expect.stringMatching(/It started late, .* queueConcurrency\. .* longestRun/);

test.for<[readonly Run[], readonly string[]]>([
  [
    ["aborted after a late start", "aborted after a late start", "aborted"],
    ["", LATE, TOO_LONG],
  ],
  [
    ["snoozed", "prefetched", "aborted", "prefetched", "aborted"],
    ["", "", "", "", TOO_LONG],
  ],
  [
    ["aborted", "errored", "aborted after a late start"],
    ["", "", ""],
  ],
  [
    ["aborted", "aborted after a step", "aborted", "handed over after a step", "aborted"],
    ["", "", "", "", ""],
  ],
])("the advice for a job that is %j", async ([runs, expected]) => {
  expect(await listAdvice(runs)).toEqual(expected);
});

test("a job that ignores its signal and holds the whole pool gets advice too", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  setTiming({ drainGraceMs: 0 });
  const clock = createSkippableClock(fixture.spy);
  await queue.enqueueNow(fixture.db, "report", null);
  await fixture.rows("update queue_jobs set lease_version = 1, attempts = 1");
  const gate = createGate();
  const db = drizzle(pool);
  const report = () =>
    db.transaction(async () => {
      clock.skip(CALL_MINUTES * 60_000);
      await gate.opened;
    });
  const options = { queue, db, maxDuration: { minutes: CALL_MINUTES } };
  const handlers = { urgent: () => undefined, report };
  const call = createDrain({ ...options, handlers, instrumentation: fixture.spy.listener }).now();
  const { advice } = await fixture.spy.next("job.cut_off", undefined, 20_000).finally(gate.open);
  await call;
  await pool.end();
  expect(advice).toContain("ignores its signal");
});
