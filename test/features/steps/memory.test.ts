import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { queue } from "./handler-generator.js";

setFlagsFromString("--expose-gc");
const collectGarbage = runInNewContext("gc") as () => void;

test("suspended handlers and their local variables are garbage collected", async () => {
  const weakRefs: WeakRef<object>[] = [];
  const plan: HandlerFor<typeof queue, "plan", never> = async ({ step, signal }) => {
    const large = { bytes: Array.from({ length: 1_000 }, () => weakRefs.length) };
    weakRefs.push(new WeakRef(large));
    signal.addEventListener("abort", () => large.bytes.length);
    await step("first", () => "");
    await Promise.race([
      step.sleep("day", { days: 1 }),
      step.waitFor("word", "key"),
      step.job("other", {}),
    ]);
    return String(large.bytes.length);
  };
  for (let run = 0; run < 500; run += 1) {
    const steps = createTestSteps(queue);
    const outcome = await runHandler({
      queue,
      name: "plan",
      payload: {},
      handlers: { plan },
      steps,
    });
    expect(outcome.kind).toBe("wait");
  }
  const countAlive = () => {
    collectGarbage();
    return weakRefs.filter((ref) => ref.deref() !== undefined).length;
  };
  await expect.poll(countAlive).toBeLessThan(10);
}, 60_000);
