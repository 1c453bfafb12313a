import { setTimeout as pause } from "node:timers/promises";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import type { Step } from "drizzle-queue/worker";
import { beforeEach, expect, test } from "vitest";
import { queue } from "./handler-generator.js";

type Handler = (
  step: Step<typeof queue.jobs, typeof queue.messages, unknown>,
) => Promise<string> | string;

const log: string[] = [];
beforeEach(() => {
  log.length = 0;
});

/** Runs a handler to completion, advancing the clock whenever it suspends. */
async function runToCompletion(handler: Handler): Promise<unknown> {
  const steps = createTestSteps(queue);
  for (;;) {
    const handlers = {
      plan: ({ step }: { readonly step: Parameters<Handler>[0] }) => handler(step),
    };
    const outcome = await runHandler({ queue, name: "plan", payload: {}, steps, handlers });
    if (outcome.kind === "done") return outcome.result;
    expect(outcome.kind).toBe("wait");
    log.push("waits");
    const next = Math.min(...steps.waits.map(({ dueInMs }) => dueInMs ?? Number.POSITIVE_INFINITY));
    steps.pass({ seconds: Math.max(next, 1) / 1_000 });
  }
}
const logStep = (text: string) => () => void log.push(text);

test("a step.sleep that suspends the job inside `try` does not trigger the `catch` block", async () => {
  const outcome = await runToCompletion(async (step) => {
    try {
      await step("pay", logStep("pay"));
      await step.sleep("day", { days: 1 });
      return "kept";
    } catch {
      await step("refund", logStep("refund"));
      return "refunded";
    }
  });
  expect([outcome, log]).toEqual(["kept", ["pay", "waits"]]);
});

test("`finally` runs only when the handler completes, not when it suspends", async () => {
  await runToCompletion(async (step) => {
    try {
      await step.sleep("day", { days: 1 });
      return "";
    } finally {
      log.push("finally");
    }
  });
  expect(log).toEqual(["waits", "finally"]);
});

test("a step in parallel with a sleep is recorded before the job suspends", async () => {
  await runToCompletion(async (step) => {
    await Promise.all([
      step("slow", async () => {
        await pause(10);
        log.push("slow");
      }),
      step.sleep("day", { days: 1 }),
    ]);
    return "";
  });
  expect(log).toEqual(["slow", "waits"]);
});

test("Promise.allSettled sees a step.sleep that suspends the job as fulfilled once the job resumes", async () => {
  const outcome = await runToCompletion(async (step) => {
    const results = await Promise.allSettled([
      step("a", logStep("a")),
      step.sleep("day", { days: 1 }),
    ]);
    return results.map(({ status }) => status).join();
  });
  expect([outcome, log]).toEqual(["fulfilled,fulfilled", ["a", "waits"]]);
});

test("a step wins a race against a longer sleep", async () => {
  const outcome = await runToCompletion((step) =>
    Promise.race([
      step("slow", () => pause(10, "step")),
      step.sleep("day", { days: 1 }).then(() => "sleep"),
    ]),
  );
  expect([outcome, log]).toEqual(["step", []]);
});

test("`Promise.race` has the same winner on every replay", async () => {
  const outcome = await runToCompletion(async (step) => {
    const winner = await Promise.race([
      step.sleep("seven", { days: 7 }).then(() => "seven"),
      step.sleep("three", { days: 3 }).then(() => "three"),
    ]);
    await step(`by ${winner}`, logStep(`by ${winner}`));
    await step.sleep("later", { days: 10 });
    return winner;
  });
  expect([outcome, log.filter((line) => line !== "waits")]).toEqual(["three", ["by three"]]);
});

test("a loop resumes at the iteration where it suspended", async () => {
  await runToCompletion(async (step) => {
    for (const at of [0, 1, 2]) {
      await step(`step ${at}`, logStep(`step ${at}`));
      await step.sleep(`day ${at}`, { days: 1 });
    }
    return "";
  });
  expect(log).toEqual(["step 0", "waits", "step 1", "waits", "step 2", "waits"]);
});

test("a step called after the job has suspended throws RUN_ENDED without running", async () => {
  const steps = createTestSteps(queue);
  let callLateStep = (): Promise<unknown> => Promise.resolve();
  const outcome = await runHandler({
    queue,
    name: "plan",
    payload: {},
    steps,
    handlers: {
      async plan({ step }) {
        callLateStep = () => step("save", logStep("saved"));
        await step.sleep("day", { days: 1 });
        return "";
      },
    },
  });
  expect(outcome.kind).toBe("wait");
  await expect(callLateStep()).rejects.toMatchObject({ code: "RUN_ENDED" });
  expect([log, steps.taken]).toEqual([[], []]);
});
