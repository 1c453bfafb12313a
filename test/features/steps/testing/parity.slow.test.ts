import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  type PgDatabase,
  SnoozeJob,
} from "drizzle-queue";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../../support/fixture.js";

const HOUR_MS = 3_600_000;
class Declined extends Error {}
class Unlisted extends Error {}
const payload = z.object({ round: z.number().default(0) });
const backoff = { milliseconds: HOUR_MS };
const queue = createQueue({
  jobs: defineJobs({
    main: defineJob({ payload, backoff, maxAttempts: 3 }),
    child: defineJob({ payload }),
  }),
  messages: { paid: z.number() },
  errorClasses: { Declined },
  maxStepBytes: 2_048,
});
type Main = HandlerFor<typeof queue, "main", PgDatabase>;
/** A handler that logs events through `note`, which appends the simulated hour and the attempt. */
type Scenario = (context: Parameters<Main>[0], note: (event: unknown) => void) => Promise<void>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const fail = (error: Error) => (): never => {
  throw error;
};

function withNotes(scenario: Scenario): { readonly main: Main; readonly notes: string[] } {
  const startMs = Date.now();
  const notes: string[] = [];
  const main: Main = (context) =>
    scenario(context, (event) => {
      const hour = Math.round((Date.now() - startMs) / HOUR_MS);
      notes.push(`${String(event)} at ${hour}, attempt ${context.job.attempt}`);
    });
  return { main, notes };
}

async function inMemory(scenario: Scenario): Promise<readonly string[]> {
  const { main, notes } = withNotes(scenario);
  const steps = createTestSteps(queue);
  steps.send("paid", "early", 1);
  const warnings: string[] = [];
  for (;;) {
    const { db } = fixture;
    const outcome = await runHandler({
      queue,
      db,
      name: "main",
      payload: {},
      handlers: { main },
      steps,
    });
    warnings.push(...(outcome.warnings ?? []).map(({ type }) => type));
    if (outcome.kind === "done" || outcome.kind === "fail")
      return [...notes, outcome.kind, ...warnings];
    if (steps.jobs.some(({ status }) => status === "open")) steps.endJob("child");
    else if (outcome.kind === "wait" && outcome.dueInMs > 0)
      steps.pass({ seconds: outcome.dueInMs / 1_000 });
  }
}

async function onWorker(scenario: Scenario): Promise<readonly string[]> {
  const { main, notes } = withNotes(scenario);
  const { db } = fixture;
  await queue.enqueueNow(db, "main", {});
  await db.transaction((tx) => queue.send(tx, "paid", "early", 1));
  const handlers = { main, child: () => undefined };
  const warnings: string[] = [];
  for (;;) {
    const report = await drainJobs({ queue, db, handlers, runsScheduled: true });
    warnings.push(...(report.warnings ?? []).map(({ type }) => type));
    if (report.snoozed.length > 0) continue;
    return [...notes, report.failed.length > 0 ? "fail" : "done", ...warnings];
  }
}

const SCENARIOS: Readonly<Record<string, readonly [Scenario, ...string[]]>> = {
  "the retry backoff of a step": [
    async ({ step }, note) => {
      const call = (_: string, { attempt }: { readonly attempt: number }): void => {
        note(`call ${attempt}`);
        throw new Error("No.");
      };
      await step("card", call, { maxAttempts: 3, backoff }).catch(({ name }) => note(name));
    },
    "call 1 at 0, attempt 1",
    "call 2 at 1, attempt 1",
    "call 3 at 2, attempt 1",
    "StepFailedError at 2, attempt 1",
    "done",
  ],
  "attempts around a snooze and a sleep": [
    async ({ step, job }, note) => {
      note("run");
      const hour = Math.round((Date.now() - job.createdAt.getTime()) / HOUR_MS);
      if (hour === 1) throw new SnoozeJob({ delay: { milliseconds: HOUR_MS } });
      if (hour > 0) await step.sleep("nap", { hours: 1 });
      throw new Error("No.");
    },
    "run at 0, attempt 1",
    "run at 1, attempt 2",
    "run at 2, attempt 2",
    "run at 3, attempt 1",
    "run at 4, attempt 2",
    "run at 5, attempt 3",
    "fail",
  ],
  "a snooze between two attempts of a step": [
    async ({ step, job }, note) => {
      const call = (_: string, { attempt }: { readonly attempt: number }): void => {
        note(`call ${attempt}`);
        const hour = Math.round((Date.now() - job.createdAt.getTime()) / HOUR_MS);
        throw hour === 1 || hour === 2
          ? new SnoozeJob({ delay: { milliseconds: HOUR_MS } })
          : new Error("No.");
      };
      await step("card", call, { maxAttempts: 2, backoff }).catch(({ name }) => note(name));
    },
    "call 1 at 0, attempt 1",
    "call 2 at 1, attempt 1",
    "call 2 at 2, attempt 1",
    "call 2 at 3, attempt 1",
    "StepFailedError at 3, attempt 1",
    "done",
  ],
  "a snoozed step that loses to a shorter sleep": [
    async ({ step }, note) => {
      const card = (): void => {
        note("card");
        throw new SnoozeJob({ delay: { hours: 3 } });
      };
      await step.race([
        step("card", card, { maxAttempts: 1 }).catch(() => note("catch")),
        step.sleep("limit", { hours: 1 }),
      ]);
      await step("invoice", () => note("invoice"));
      await step.sleep("nap", { hours: 5 });
    },
    "card at 0, attempt 1",
    "invoice at 1, attempt 1",
    "done",
  ],
  "a snoozed step that wins against a longer sleep": [
    async ({ step, job }, note) => {
      const card = (): string => {
        note("card");
        if (Date.now() - job.createdAt.getTime() > HOUR_MS / 2) return "paid";
        throw new SnoozeJob({ delay: { hours: 1 } });
      };
      note(await step.race([step("card", card), step.sleep("limit", { hours: 3 })]));
    },
    "card at 0, attempt 1",
    "card at 1, attempt 1",
    "paid at 1, attempt 1",
    "done",
  ],
  "the classes of caught errors": [
    async ({ step }, note) => {
      const listed = await step("card", fail(new Declined())).catch((error: unknown) => error);
      await step("invoice", () => note(listed instanceof Declined));
      const other = await step("bank", fail(new Unlisted())).catch((error: unknown) => error);
      await step(other instanceof Unlisted ? "cash" : "alert", () => note("went on"));
    },
    "true at 2, attempt 1",
    "fail",
    "step.repeated",
    "step.repeated",
    "step.error_class_dropped",
  ],
  "a step that is retried before its catch goes on": [
    async ({ step, job }, note) => {
      const card = (): void => {
        note("card");
        if (job.attempt === 1) throw new Error("No.");
      };
      await step("card", card).catch(() => step("invoice", () => note("invoice")));
    },
    "card at 0, attempt 1",
    "card at 1, attempt 2",
    "done",
    "step.repeated",
  ],
  "races, early messages and dates": [
    async ({ step, job }, note) => {
      const child = step
        .job("child", {}, { delay: { milliseconds: 2 * HOUR_MS } })
        .then(() => "child");
      const first = await step.race([child, step.waitFor("paid", "never", { days: 7 })]);
      const early = await step.waitFor("paid", "early", { hours: 1 });
      const until = new Date(job.createdAt.getTime() + 5 * HOUR_MS);
      note([first, early, await step.waitFor("paid", "early", { until, as: "again" })]);
    },
    "child,1, at 5, attempt 1",
    "done",
  ],
  "a value that is too large": [
    async ({ step }, note) => {
      await step("fits", () => "x".repeat(2_000));
      note("fits");
      await step("large", () => "x".repeat(2_100));
    },
    "fits at 0, attempt 1",
    "fail",
  ],
};

test.for(Object.entries(SCENARIOS))(
  "a handler behaves the same in memory (runHandler) and on a worker (drainJobs): %s",
  async ([, [scenario, ...expected]]) => {
    expect({ inMemory: await inMemory(scenario), onWorker: await onWorker(scenario) }).toEqual({
      inMemory: expected,
      onWorker: expected,
    });
  },
);

test("createTestSteps reports a step in retry backoff as waiting, but not a step.waitFor that lost a race", async () => {
  const steps = createTestSteps(queue);
  const main: Main = async ({ step }) => {
    await step.race([step.waitFor("paid", "never"), step.sleep("limit", { hours: 1 })]);
    await step("bank", fail(new FailJob("No."))).catch(() => undefined);
    await step("card", fail(new Error("No.")), { maxAttempts: 2, backoff });
  };
  const run = () => runHandler({ queue, name: "main", payload: {}, handlers: { main }, steps });
  await run();
  steps.pass({ hours: 1 });
  const outcome = await run();
  const dueInMs = expect.closeTo(HOUR_MS, -5);
  expect(outcome).toStrictEqual({ kind: "wait", dueInMs });
  expect(outcome.warnings).toEqual([]);
  expect(steps.taken).toEqual([{ kind: "sleep", name: "limit" }]);
  const pause = { attempts: 1, error: { name: "Error", message: "No." } };
  expect(steps.waits).toEqual([{ kind: "sleep", name: "card", dueInMs, pause }]);
});
