import { setImmediate as turn } from "node:timers/promises";
import { createQueue, defineJob } from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
type Step = Parameters<Flow>[0]["step"];
const work = (): never => Promise.reject(new Error("No.")) as never;

test.each<readonly [string, (step: Step) => Promise<unknown>]>([
  ["in a race", (step) => step.race([work(), step.sleep("limit", { hours: 1 })])],
  [
    "chained to a step in a refused race",
    (step) => step.race([step("a", () => 1).then(work), 1 as never]),
  ],
  ["as a race's list", (step) => step.race(work())],
  ["as a race's second argument", (step) => Reflect.apply(step.race, step, [1, work()])],
  ["in a race's nested list", (step) => step.race([[work()]] as never)],
  ["in a race's set", (step) => step.race(new Set([work()]) as never)],
  ["in a race's object", (step) => step.race({ work: work() } as never)],
  ["as a step's function", (step) => step("a", work())],
  ["as a commit's function", (step) => step.commit("a", work())],
  ["as a time", (step) => step.sleep("a", work())],
  ["as a message key", (step) => step.waitFor("approved", work())],
  ["as a payload", (step) => step.job("child", work())],
  ["among payloads", (step) => step.jobs("child", [work()])],
  ["as a restart's payload", (step) => step.restart(work())],
])("a rejected promise %s fails the job, not the process", async (_, call) => {
  const onUnhandled = vi.fn<() => void>();
  process.on("unhandledRejection", onUnhandled);
  onTestFinished(() => void process.off("unhandledRejection", onUnhandled));
  const flow: Flow = ({ step }) => call(step);
  const run = runHandler({
    db: app.fixture.db,
    queue,
    handlers: { flow: flow as never },
    name: "flow",
    payload: "ada",
  });
  expect((await run).kind).toBe("fail");
  await turn();
  expect(onUnhandled).not.toHaveBeenCalled();
});

test.each([
  ["commit", "single-job"],
  ["commit", "batch"],
  ["defer", "single-job"],
  ["defer", "batch"],
] as const)("a rejected promise passed to %s in a %s handler is handled", async (method, kind) => {
  const onUnhandled = vi.fn<() => void>();
  process.on("unhandledRejection", onUnhandled);
  onTestFinished(() => void process.off("unhandledRejection", onUnhandled));
  const run = vi.fn<Flow>((context) => context[method](work()) as never);
  const flow = (kind === "batch" ? { batch: { max: 2 }, run } : run) as never;
  const retrying = createQueue({ jobs: { flow: defineJob({ payload: z.null() }) } });
  await Promise.allSettled([
    runHandler({ queue: retrying, handlers: { flow }, name: "flow", payload: null }),
  ]);
  await turn();
  expect(run).toHaveBeenCalled();
  expect(onUnhandled).not.toHaveBeenCalled();
});
