import { describe, expect, test, vi } from "vitest";
import { type Flow, useFlows } from "./flow.js";
import { createGate } from "./room.js";

const app = useFlows();
const fails = (): never => {
  throw new Error("No.");
};
const ends: Record<string, Flow> = { return: () => 1, commit: ({ commit }) => commit(() => 1) };

describe.for(Object.entries(ends))("before the handler's %s", ([, end]) => {
  test("the error of a step that nobody awaits fails the attempt", async () => {
    await using _worker = await app.start(async (context) => {
      void context.step("forgotten", fails);
      await context.step("later", () => 1);
      return end(context);
    });
    expect(await app.error(await app.add())).toMatchObject({ message: "No." });
  });

  test("a step that nobody awaits and that is refused at once fails the attempt", async () => {
    await using _worker = await app.start(async (context) => {
      await context.step("twice", () => 1);
      void context.step("twice", () => 1);
      return end(context);
    });
    expect(await app.error(await app.add())).toMatchObject({ code: "STEP_MISUSED" });
  });

  test("the error of a step does not count if the handler catches it later", async () => {
    await using _worker = await app.start(async (context) => {
      const [first, second] = [context.step("first", fails), context.step("second", fails)];
      await context.step("later", () => 1);
      await Promise.allSettled([first]);
      try {
        await second;
      } catch {
        // The function goes on without it.
      }
      return end(context);
    });
    expect(await app.result(await app.add())).toBe(1);
  });

  test("a step that a stopping worker does not begin any more gives the job back", async () => {
    const aborted = createGate();
    const audit = vi.fn<() => number>(() => 1);
    const flow: Flow = async (context) => {
      context.signal.addEventListener("abort", aborted.open);
      await aborted.opened;
      void context.step("audit", audit);
      return end(context);
    };
    const stopping = await app.start(flow);
    const id = await app.add();
    await app.room.spy.next("job.started");
    await stopping.stop({ gracePeriodMs: 0 });
    expect(await app.room.job(id)).toMatchObject({ status: "queued", attempts: 0 });
    await using _next = await app.start(flow);
    expect(await app.result(id)).toBe(1);
    expect(audit).toHaveBeenCalledOnce();
  });
});

test("a child that nobody awaits fails by itself", async () => {
  await using _worker = await app.start(async ({ step }) => {
    void step.job("child", "x");
    return (await step.waitFor("approved", "ada")) ?? null;
  }, fails);
  const id = await app.add();
  await app.room.spy.next("job.failed");
  await app.approve();
  expect(await app.result(id)).toBe("yes");
});
