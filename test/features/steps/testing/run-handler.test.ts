import { FailJob, type PgDatabase } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { defineHandlers, type HandlerFor } from "drizzle-queue/worker";
import { beforeEach, describe, expect, test, vi } from "vitest";
import { type Onboard, payload, queue } from "./onboarding-fixture.js";

let steps = createTestSteps(queue);
beforeEach(() => {
  steps = createTestSteps(queue);
});
const run = (onboard: Onboard) =>
  runHandler({ queue, name: "onboard", payload, handlers: { onboard }, steps });

test("runHandler walks a job through a step, a two-week sleep, a message and a child job", async () => {
  const created: string[] = [];
  const handlers = defineHandlers(queue, {
    async onboard({ payload: { userId }, step }) {
      const customer = await step("customer", (key) => {
        created.push(key);
        return { id: "c1" };
      });
      await step.sleep("trial", { days: 14 });
      const approval = await step.waitFor("approved", userId, { days: 7 });
      if (approval === undefined) throw new FailJob("Nobody approved it.");
      const { receipt } = await step.job("charge", { userId });
      return `${customer.id}, approved by ${approval.by}, paid by ${receipt}`;
    },
    charge: () => ({ receipt: "" }),
    refund: () => undefined,
    page: () => 0,
  });
  const onboard = () => runHandler({ queue, handlers, name: "onboard", payload, steps });

  expect(await onboard()).toMatchObject({ kind: "wait" });
  expect(steps.taken).toEqual([{ kind: "step", name: "customer", value: { id: "c1" } }]);
  expect(steps.waits).toMatchObject([{ kind: "sleep", name: "trial" }]);

  steps.pass({ days: 14 });
  expect(await onboard()).toMatchObject({ kind: "wait" });
  expect(steps.waits).toMatchObject([{ kind: "message", name: "approved ada" }]);

  steps.send("approved", "ada", { by: "bob" });
  expect(await onboard()).toEqual({ kind: "wait", dueInMs: Number.POSITIVE_INFINITY });
  expect(steps.jobs).toEqual([{ id: 2, name: "charge", payload, status: "open" }]);

  steps.endJob("charge", { receipt: "r1" });
  expect(await onboard()).toMatchObject({
    kind: "done",
    result: "c1, approved by bob, paid by r1",
  });
  expect(created).toEqual([expect.stringMatching(/^[\da-f-]{36}$/)]);
});

test("a retry resumes at the failed step, and completing a step resets the attempts", async () => {
  const calls: string[] = [];
  const onboard: Onboard = async ({ step, job }) => {
    await step("first", () => void calls.push("first"));
    await step("second", () => {
      calls.push(`second ${job.attempt}`);
      if (calls.length < 4) throw new Error("Not yet.");
    });
    throw new Error("Behind both.");
  };
  expect(await run(onboard)).toMatchObject({ kind: "retry", delayMs: 1_000 });
  expect(await run(onboard)).toMatchObject({ kind: "retry" });
  expect(calls).toEqual(["first", "second 1", "second 2"]);
  expect(await run(onboard)).toMatchObject({ kind: "retry", error: { message: "Behind both." } });
  expect(await run(onboard)).toMatchObject({ kind: "retry" });
  expect(await run(onboard)).toMatchObject({ kind: "fail" });
  expect(calls).toEqual(["first", "second 1", "second 2", "second 3"]);
});

describe("waits in runHandler", () => {
  const wait: Onboard = async ({ step, payload: { userId } }) => {
    const first = await step.waitFor("approved", userId, { days: 7 });
    const second = await step.waitFor("approved", userId, { days: 7, as: "again" });
    return `${first?.by} ${second?.by}`;
  };

  test("step.waitFor returns undefined once its timeout has passed", async () => {
    await run(wait);
    steps.pass({ days: 6, hours: 23 });
    expect(await run(wait)).toMatchObject({ kind: "wait" });
    steps.pass({ hours: 1 });
    expect(await run(wait)).toMatchObject({ kind: "wait" });
    steps.pass({ days: 7 });
    expect(await run(wait)).toMatchObject({ result: "undefined undefined" });
  });

  test("step.waitFor receives messages sent before the wait, each only once", async () => {
    steps.send("approved", "bob", { by: "eve" });
    steps.send("approved", "ada", { by: "bob" });
    steps.send("approved", "ada", { by: "eve" });
    expect(await run(wait)).toMatchObject({ result: "bob eve" });
  });

  test("step.sleep with a Date ends at that date", async () => {
    const inAWeek = new Date(Date.now() + 7 * 86_400_000);
    const onboard: Onboard = async ({ step }) => {
      await step.sleep("until then", inAWeek);
      return "later";
    };
    expect(await run(onboard)).toMatchObject({ kind: "wait" });
    steps.pass({ days: 7 });
    expect(await run(onboard)).toMatchObject({ result: "later" });
  });

  test("the sleep that was due first wins a race on every replay", async () => {
    const onboard: Onboard = async ({ step }) => {
      const winner = await Promise.race([
        step.sleep("seven", { days: 7 }).then(() => "seven"),
        step.sleep("three", { days: 3 }).then(() => "three"),
      ]);
      await step.sleep("rest", { days: 10 });
      return winner;
    };
    await run(onboard);
    steps.pass({ days: 30 });
    await run(onboard);
    steps.pass({ days: 30 });
    expect(await run(onboard)).toMatchObject({ result: "three" });
    expect(steps.taken.map(({ name }) => name)).toEqual(["three", "seven", "rest"]);
  });
});

describe("step.commit", () => {
  /**
   * A fake database that rolls back if the callback throws, and fails its first `failures` commits.
   */
  const createFakeDb = (failures = 0) => {
    let failuresLeft = failures;
    const written: string[] = [];
    const transaction = async (effect: (tx: object) => Promise<void>) => {
      const rows: string[] = [];
      await effect({ write: (row: string) => rows.push(row) });
      failuresLeft -= 1;
      if (failuresLeft >= 0) throw new Error("COMMIT errored.");
      written.push(...rows);
    };
    return { written, db: { transaction } as unknown as PgDatabase };
  };
  const onboard: HandlerFor<typeof queue, "onboard", PgDatabase> = async ({ step }) => {
    const write = (row: string) => async (tx: object) => {
      (tx as { write(row: string): void }).write(row);
      return row;
    };
    const rows = await Promise.all([
      step.commit("one", write("one")),
      step.commit("two", write("two")),
    ]);
    return rows.join();
  };
  const runOn = (db?: PgDatabase) =>
    runHandler({ queue, name: "onboard", payload, handlers: { onboard }, steps, db });

  test("writes to the database passed to runHandler, and does not write again on replay", async () => {
    const { db, written } = createFakeDb();
    expect(await runOn(db)).toMatchObject({ result: "one,two" });
    expect(await runOn(db)).toMatchObject({ result: "one,two" });
    expect(written).toEqual(["one", "two"]);
  });

  test("does not record the step if its transaction fails to commit", async () => {
    const { db, written } = createFakeDb(1);
    expect(await runOn(db)).toMatchObject({ kind: "retry", error: { message: "COMMIT errored." } });
    expect(steps.taken).toHaveLength(1);
    expect(await runOn(db)).toMatchObject({ result: "one,two" });
    expect(written.toSorted()).toEqual(["one", "two"]);
  });

  test("throws that db is required if none was passed", async () => {
    await expect(runOn()).rejects.toThrow(
      "the handler calls commit or step.commit, so db is required",
    );
  });
});

describe("the abort option", () => {
  /** Aborts during the first of two steps, which still runs to completion. */
  const abortDuringFirstStep = async (code: "WORKER_STOPPING" | "LEASE_LOST") => {
    let triggerAbort: (code: "WORKER_STOPPING" | "LEASE_LOST") => void;
    const abort = new Promise<typeof code>((resolve) => {
      triggerAbort = resolve;
    });
    const onboard: Onboard = async ({ step }) => {
      await step("first", async () => {
        triggerAbort(code);
        await new Promise(setImmediate);
      });
      return step("second", () => "done");
    };
    return runHandler({ queue, name: "onboard", payload, handlers: { onboard }, steps, abort });
  };

  test("after a WORKER_STOPPING abort, the next run resumes after the step that was in progress", async () => {
    expect(await abortDuringFirstStep("WORKER_STOPPING")).toEqual({ kind: "release" });
    expect(steps.taken).toMatchObject([{ name: "first" }]);
    const resumed: Onboard = async ({ step }) => {
      await step("first", () => expect.fail("It has been taken."));
      return step("second", () => "done");
    };
    expect(await run(resumed)).toMatchObject({ kind: "done", result: "done" });
  });

  test("a step that is aborted with LEASE_LOST is not recorded", async () => {
    expect(await abortDuringFirstStep("LEASE_LOST")).toEqual({ kind: "lost" });
    expect(steps.taken).toEqual([]);
  });
});

test("without the `steps` option, runHandler reruns steps on every call and rejects step.sleep", async () => {
  let calls = 0;
  const quick: Onboard = ({ step }) => step("first", () => String((calls += 1)));
  const runWithoutSteps = (onboard: Onboard) =>
    runHandler({ queue, name: "onboard", payload, handlers: { onboard } });
  expect(await runWithoutSteps(quick)).toMatchObject({ kind: "done", result: "1" });
  expect(await runWithoutSteps(quick)).toMatchObject({ kind: "done", result: "2" });
  const slow: Onboard = async ({ step }) => {
    await step.sleep("nap", { hours: 1 });
    return "";
  };
  await expect(runWithoutSteps(slow)).rejects.toThrow(
    "the handler waits in a step, so steps is required",
  );
});

test("runHandler rejects fake timers and a `steps` object not made by createTestSteps", async () => {
  const onboard: Onboard = ({ step }) => step("first", () => "");
  const handlers = { onboard };
  await expect(
    runHandler({ queue, name: "onboard", payload, handlers, steps: { ...steps } }),
  ).rejects.toThrow("runHandler(): steps must be created by createTestSteps()");
  vi.useFakeTimers();
  try {
    await expect(run(onboard)).rejects.toThrow("the test uses fake timers");
  } finally {
    vi.useRealTimers();
  }
});

test("steps.record supplies a step's value, so that the step does not run", async () => {
  const create = vi.fn<() => { id: string }>();
  steps.record("customer", { id: "c1" });
  expect(await run(async ({ step }) => (await step("customer", create)).id)).toMatchObject({
    result: "c1",
  });
  expect(create).not.toHaveBeenCalled();
  expect(() => steps.record("customer")).toThrow("already recorded");
});

test("runHandler allows fake timers if the handler spreads its context but calls no step", async () => {
  vi.useFakeTimers();
  const outcome = await run((context) => ({ ...context }).payload.userId).finally(vi.useRealTimers);
  expect(outcome).toMatchObject({ result: "ada" });
});

test("in runHandler, the first message sent wins step.race, even if others follow in the same millisecond", async ({
  onTestFinished,
}) => {
  vi.setSystemTime(Date.now());
  onTestFinished(() => void vi.useRealTimers());
  const onboard: Onboard = async ({ step }) =>
    step.race([
      step.job("charge", payload).then(() => "charge"),
      step.waitFor("approved", "later").then(() => "later"),
      step.waitFor("approved", "first").then(() => "first"),
    ]);
  await run(onboard);
  steps.send("approved", "first", { by: "bob" });
  steps.send("approved", "later", { by: "bob" });
  steps.endJob("charge", { receipt: "r1" });
  expect(await run(onboard)).toMatchObject({ kind: "done", result: "first" });
});
