import { sql } from "drizzle-orm";
import { FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import pLimit from "p-limit";
import { describe, expect, test, vi } from "vitest";
import { createGate } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
const admin = createAdmin({ queue });
const HOUR_MS = 3_600_000;
const RETRY_OPTIONS = { maxAttempts: 5 };

type Step = Parameters<Flow>[0]["step"];

/** A step function that snoozes on its first call. */
const snoozeOnce = (snooze = new SnoozeJob({ delay: { hours: 1 } })) =>
  vi.fn<() => Promise<string>>().mockRejectedValueOnce(snooze).mockResolvedValue("ok");

const STEP_VARIANTS: Record<string, (step: Step, call: () => Promise<string>) => Promise<unknown>> =
  {
    "a step with one attempt": (step, call) => step("call", call, { maxAttempts: 1 }),
    "step.commit with retries": (step, call) => step.commit("call", call, { maxAttempts: 5 }),
    "a race with a longer sleep": (step, call) =>
      step.race([step("call", call, RETRY_OPTIONS), step.sleep("limit", { days: 1 })]),
    "Promise.all": async (step, call) =>
      (await Promise.all([step("call", call, RETRY_OPTIONS), step("other", () => 1)]))[0],
  };

describe.each(Object.entries(STEP_VARIANTS))("SnoozeJob in %s", (_, runStep) => {
  function createTryCatchHandler() {
    const trace: string[] = [];
    const call = snoozeOnce();
    const flow: Flow = async ({ step, defer }) => {
      defer(() => trace.push("defer"));
      try {
        return await runStep(step, call);
      } catch {
        return trace.push("catch");
      } finally {
        trace.push("finally");
      }
    };
    return { trace, flow };
  }

  test("on a worker, suspends the handler without running its catch or finally blocks", async () => {
    const { trace, flow } = createTryCatchHandler();
    await using _worker = await app.start(flow);
    const id = await app.enqueue();
    expect(await app.fixture.spy.next("job.snoozed")).toMatchObject({ delayMs: HOUR_MS });
    expect(await app.fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
    expect([trace, app.fixture.spy.all("step.errored")]).toEqual([["defer"], []]);
    await app.fixture.rows(
      "update queue_steps set due_at = due_at - interval '1 hour' where ended_at is null",
    );
    await app.fixture.rows("update queue_jobs set available_at = now()");
    expect([await app.result(id), trace]).toEqual(["ok", ["defer", "finally", "defer"]]);
  });

  test("under runHandler, suspends the handler without running its catch or finally blocks", async () => {
    const { trace, flow } = createTryCatchHandler();
    const job = { queue, db: app.fixture.db, name: "flow", payload: "ada" } as const;
    const steps = createTestSteps(queue);
    const run = () => runHandler({ ...job, handlers: { flow }, steps });
    expect([await run(), trace]).toEqual([{ kind: "snooze", delayMs: HOUR_MS }, ["defer"]]);
    expect(await run()).toMatchObject({ kind: "done", result: "ok" });
  });
});

const runOnce = (flow: Flow) =>
  runHandler({ queue, db: app.fixture.db, name: "flow", payload: "ada", handlers: { flow } });

describe.each(["step", "step.commit"])("SnoozeJob in a %s without options", (kind) => {
  const runStep = (step: Step, name: string, call: () => Promise<string>): Promise<string> =>
    kind === "step" ? step(name, call) : step.commit(name, call);

  test("frees the p-limit slot around the step, so that other jobs can use it", async () => {
    const limit = pLimit(1);
    const call = snoozeOnce();
    const flow: Flow = ({ step }) =>
      Promise.all(["a", "b"].map((name) => limit(() => runStep(step, name, call))));
    expect(await runOnce(flow)).toEqual({ kind: "snooze", delayMs: HOUR_MS });
    await expect.poll(() => limit.activeCount).toBe(0);
    expect(await runOnce(flow)).toMatchObject({ kind: "done", result: ["ok", "ok"] });
  });

  test("frees the p-limit slot around a step.race that contains the step", async () => {
    const limit = pLimit(1);
    const outcome = await runOnce(({ step }) =>
      limit(() =>
        step.race([runStep(step, "call", snoozeOnce()), step.sleep("limit", { days: 1 })]),
      ),
    );
    expect([outcome, limit.activeCount]).toEqual([{ kind: "snooze", delayMs: HOUR_MS }, 0]);
  });

  test("snoozes the job without running the steps in the handler's catch and finally blocks", async () => {
    const call = snoozeOnce();
    const trace: string[] = [];
    await using _worker = await app.start(async ({ step }) => {
      try {
        return await runStep(step, "call", call);
      } catch {
        return await step("fallback", () => trace.push("fallback"));
      } finally {
        await step("delete", () => trace.push("delete"));
      }
    });
    const id = await app.enqueue();
    expect(await app.fixture.spy.next("job.snoozed")).toMatchObject({ delayMs: HOUR_MS });
    expect([trace, await app.fixture.job(id)]).toMatchObject([
      [],
      { status: "queued", attempts: 0 },
    ]);
    await admin.runNow(app.fixture.db, id);
    expect([await app.result(id), trace]).toEqual(["ok", ["delete"]]);
  });

  test("snoozes the job even if the handler swallows it", async () => {
    const outcome = await runOnce(({ step }) =>
      runStep(step, "call", snoozeOnce()).catch(() => "fallback"),
    );
    expect(outcome).toEqual({ kind: "snooze", delayMs: HOUR_MS });
  });
});

test.for([undefined, RETRY_OPTIONS])(
  "a job stays done if a step that lost a Promise.any later throws SnoozeJob (step options: %j)",
  async (options) => {
    const returned = createGate();
    const slow = (): Promise<string> => returned.opened.then(snoozeOnce());
    const outcome = await runOnce(({ step }) =>
      Promise.any([
        options ? step("slow", slow, options) : step("slow", slow),
        step("fast", () => "fast"),
      ]).finally(() => setImmediate(returned.open)),
    );
    expect(outcome).toMatchObject({ kind: "done", result: "fast" });
  },
);

test.for([
  ["FailJob", new FailJob("Declined."), { kind: "fail" }],
  [
    "a snooze",
    new SnoozeJob({ delay: { milliseconds: 1 }, throttle: "queue" }),
    { kind: "snooze", holds: "queue" },
  ],
] as const)(
  "the first parallel step to throw (%s) decides the outcome, even if another snoozes later",
  async ([, error, expected]) => {
    const thrown = createGate();
    const outcome = await runOnce(({ step }) =>
      Promise.all([
        step("slow", () => thrown.opened.then(snoozeOnce())),
        step("fast", () => Promise.reject(error)),
      ]).finally(() => setImmediate(thrown.open)),
    );
    expect(outcome).toMatchObject(expected);
  },
);

test("a snooze rolls back the writes of step.commit", async () => {
  await app.fixture.rows("create table snoozed (n int)");
  const outcome = await runOnce(({ step }) =>
    step.commit("write", async (tx) => {
      await tx.execute(sql`insert into snoozed values (1)`);
      throw new SnoozeJob({ delay: { hours: 1 } });
    }),
  );
  expect([outcome.kind, await app.fixture.rows("select from snoozed")]).toEqual(["snooze", []]);
});

test("a step's SnoozeJob can pause the whole queue while the job also waits for a message", async () => {
  const call = snoozeOnce(new SnoozeJob({ delay: { hours: 1 }, throttle: "queue" }));
  const outcome = await runOnce(({ step }) =>
    Promise.all([step("call", call, RETRY_OPTIONS), step.waitFor("approved", "ada")]),
  );
  expect(outcome).toEqual({ kind: "snooze", delayMs: HOUR_MS, holds: "queue" });
});

test("a snooze with throttle: 'limitKey' fails a job that has no limit key", async () => {
  const call = snoozeOnce(new SnoozeJob({ delay: { hours: 1 }, throttle: "limitKey" }));
  const outcome = await runOnce(({ step }) => step("call", call).catch(() => "caught"));
  expect(outcome).toMatchObject({ kind: "fail", error: { code: "INVALID_OPTION" } });
});

test("snoozes for the longest delay of parallel steps", async () => {
  const short = snoozeOnce(new SnoozeJob({ delay: { minutes: 1 } }));
  const outcome = await runOnce(({ step }) =>
    Promise.all([step("a", short, RETRY_OPTIONS), step("b", snoozeOnce(), RETRY_OPTIONS)]),
  );
  expect(outcome).toEqual({ kind: "snooze", delayMs: HOUR_MS });
});

test("snoozes the job even if the snoozing step was not awaited", async () => {
  const outcome = await runOnce(({ step }) => void step("call", snoozeOnce()));
  expect(outcome).toEqual({ kind: "snooze", delayMs: HOUR_MS });
});

test("a snooze in a step neither uses nor resets the job's attempts", async () => {
  const attempts: number[] = [];
  await using _worker = await app.start(({ step, job }) =>
    step("call", () => {
      throw attempts.push(job.attempt) % 2 === 1
        ? new SnoozeJob({ delay: { seconds: 0 } })
        : new Error("No.");
    }),
  );
  await app.error(await app.enqueue("ada", "retried"));
  expect(attempts).toEqual([1, 1, 2, 2, 3, 3]);
});

test("a snoozing step lets a slower parallel step finish before the job is snoozed", async () => {
  const call = snoozeOnce();
  const slow = vi.fn<() => Promise<string>>(async () => {
    await waitUntil("the call is recorded", async () =>
      (await app.recordedSteps()).includes("call"),
    );
    return "slow";
  });
  await using _worker = await app.start(({ step }) =>
    Promise.all([step("call", call, RETRY_OPTIONS), step("slow", slow)]),
  );
  const id = await app.enqueue();
  await app.fixture.spy.next("job.snoozed");
  await admin.runNow(app.fixture.db, id);
  expect([await app.result(id), slow.mock.calls.length]).toEqual([["ok", "slow"], 1]);
});

describe("a snoozed step in step.race", () => {
  test("is not rerun after losing to a message", async () => {
    const call = snoozeOnce();
    await using _worker = await app.start(({ step }) =>
      step.race([step("call", call, RETRY_OPTIONS), step.waitFor("approved", "ada")]),
    );
    const id = await app.enqueue();
    await app.fixture.spy.next("job.waits");
    await app.approve();
    expect([await app.result(id), call.mock.calls.length]).toEqual(["yes", 1]);
  });

  test.for([
    ["before", RETRY_OPTIONS],
    ["after", RETRY_OPTIONS],
    ["before", undefined],
  ] as const)(
    "does not run again after losing (the winner finishes %s the snooze; options: %j)",
    async ([when, options]) => {
      const gate = createGate();
      const call = vi.fn<() => Promise<string>>(async () => {
        if (when === "before") await gate.opened;
        else gate.open();
        throw new SnoozeJob({ delay: { hours: 1 } });
      });
      await using _worker = await app.start(async ({ step }) => {
        const winner = await step.race([
          options ? step("call", call, options) : step("call", call),
          step("other", async () => (when === "after" && (await gate.opened), "other")),
        ]);
        gate.open();
        await step.sleep("nap", { milliseconds: 200 });
        return winner;
      });
      expect([await app.result(await app.enqueue()), call.mock.calls.length]).toEqual(["other", 1]);
      expect(app.fixture.spy.all("job.snoozed")).toEqual([]);
    },
  );
});
