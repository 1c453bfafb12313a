import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { expect } from "vitest";
import { z } from "zod";
import { type Flow, queue } from "./fixture.js";

/** An untyped error, as a JavaScript handler sees it. */
export type Caught = ReturnType<typeof JSON.parse>;
export type Read = (error: Caught) => Caught;

/** A handler that reads a step's error, falls back, and waits. `seen` has an entry for each run. */
export function catching(call: () => Promise<unknown>, hasOptions: boolean, read: Read) {
  const seen: unknown[] = [];
  const flow: Flow = async ({ step }) => {
    try {
      const ship = async (): Promise<void> => void (await call());
      await (hasOptions ? step("ship", ship, { maxAttempts: 1 }) : step("ship", ship));
    } catch (error) {
      seen.push(await read(hasOptions ? Object(error).cause : error));
      await step("fallback", () => null);
    }
    return step.waitFor("approved", "ada");
  };
  return { flow, seen };
}

/** Runs a handler in the test kit until it waits, and then replays it. */
export async function replayInKit(flow: Flow, errorClasses = {}): Promise<void> {
  const jobs = defineJobs({ flow: defineJob({ payload: z.string(), maxAttempts: 1 }) });
  const kit = createQueue({ jobs, messages: queue.messages, errorClasses });
  const options = {
    queue: kit,
    handlers: { flow: flow as never },
    name: "flow",
    payload: "ada",
    steps: createTestSteps(kit),
  } as const;
  const outcomes = [await runHandler(options), await runHandler(options)];
  expect(outcomes).toMatchObject([{ kind: "wait" }, { kind: "wait" }]);
}

/** What a replay reads from the error of `call`. */
export async function readCopy(call: () => Promise<unknown>, read: Read, hasOptions = false) {
  const { flow, seen } = catching(call, hasOptions, read);
  await replayInKit(flow);
  expect(seen).toHaveLength(hasOptions ? 2 : 3);
  expect(seen.at(-1)).toEqual(seen.at(-2));
  return seen.at(-1) as Caught;
}
