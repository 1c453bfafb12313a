import { expect, test } from "vitest";
import { useFlows } from "./fixture.js";

const app = useFlows();
const backoff = (): number => 0;
const broken = (): never => {
  throw new Error("Broken.");
};

test("a step keeps its retries if its retryIf and backoff throw, and both are reported", async () => {
  await using _worker = await app.start(({ step }) =>
    step("card", () => Promise.reject(new Error("No.")), {
      maxAttempts: 100,
      retryIf: broken,
      backoff: broken,
    }),
  );
  await app.enqueue("ada", "retried");
  await app.fixture.spy.next("job.waits");
  expect(await app.fixture.rows("select kind, name from queue_steps")).toEqual([
    { kind: "retry", name: "card" },
  ]);
  expect(app.fixture.spy.all("option.errored").slice(0, 2)).toMatchObject([
    { jobName: "retried", option: "retryIf", error: { message: "Broken." } },
    { jobName: "retried", option: "backoff", error: { message: "Broken." } },
  ]);
});

test("a step is aborted at its timeout, which discards the partial result", async () => {
  await using _worker = await app.start(({ step }) =>
    step(
      "write",
      (_key, { attempt, signal }) =>
        attempt > 1
          ? "whole"
          : new Promise<string>((end) => signal.addEventListener("abort", () => end("half"))),
      { timeout: { seconds: 0.02 }, backoff },
    ),
  );
  expect(await app.result(await app.enqueue("ada", "retried"))).toBe("whole");
  expect(app.fixture.spy.all("step.errored")).toMatchObject([{ error: { name: "TimeoutError" } }]);
});
