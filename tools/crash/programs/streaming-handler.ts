import { randomUUID } from "node:crypto";
import { setTimeout as pauseFor } from "node:timers/promises";
import type { StepTry } from "drizzle-queue/worker";
import { buildStepChunks } from "../plan/numbers.js";
import { type Attempt, PlannedError, writeEffect } from "./attempt.js";

/** Long enough that a step's output spans several flushes. */
const CHUNK_INTERVAL_MS = 25;

/**
 * Writes output outside steps, in a failing step attempt, in concurrent steps, and in `commit()`.
 */
export async function writeOutput(attempt: Attempt): Promise<void> {
  const { step, output, signal } = attempt;
  /** @returns The random marker contained in every chunk of this step attempt. */
  const writeChunks = async (name: string, thisTry: StepTry<string>): Promise<string> => {
    const mark = randomUUID();
    for (const word of buildStepChunks(name, mark)) {
      thisTry.output.write(word);
      await pauseFor(CHUNK_INTERVAL_MS, undefined, { signal });
    }
    return mark;
  };

  output.write("begin");
  await step(
    "first",
    async (_, thisTry) => {
      const mark = await writeChunks("first", thisTry);
      if (thisTry.attempt === 1) throw new PlannedError("cut short");
      return mark;
    },
    { maxAttempts: 1_000, backoff: { seconds: 0.05 } },
  );
  // Suspend the job, so that the next run replays the steps above.
  await step.sleep("nap", { seconds: 0.1 });
  output.write("middle");
  await Promise.all(
    ["left", "right"].map((name) => step(name, (_, thisTry) => writeChunks(name, thisTry))),
  );
  await attempt.commit(async (tx) => {
    await writeEffect(tx, attempt);
    output.write("end");
  });
}
