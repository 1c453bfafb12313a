import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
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

/** Runs a handler twice in the test kit, and returns the dropped fields of the second run. */
export async function replayInKit(flow: Flow, errorClasses = {}): Promise<readonly string[]> {
  const jobs = defineJobs({ flow: defineJob({ payload: z.string() }) });
  const kit = createQueue({ jobs, messages: queue.messages, errorClasses });
  const options = {
    queue: kit,
    handlers: { flow: flow as never },
    name: "flow",
    payload: "ada",
    steps: createTestSteps(kit),
  } as const;
  await runHandler(options);
  const { warnings = [] } = await runHandler(options);
  return warnings.flatMap((each) => ("field" in each ? String(each.field) : []));
}
