import { setImmediate as turn } from "node:timers/promises";
import { createQueue, defineJob, defineJobs, JobFailedError } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import type { HandlerFor } from "drizzle-queue/worker";
import fc from "fast-check";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";

const queue = createQueue({
  jobs: defineJobs({
    flow: defineJob({ payload: z.string(), maxAttempts: 100 }),
    child: defineJob({ payload: z.string() }),
  }),
  messages: { word: z.number() },
});
type Flow = HandlerFor<typeof queue, "flow", never>;
type Step = Parameters<Flow>[0]["step"];

type Program =
  /** A step that runs for `turns` event loop iterations. */
  | { readonly kind: "step"; readonly turns: number; readonly failsOnce: boolean }
  | { readonly kind: "sleep" | "timed wait"; readonly days: number }
  | { readonly kind: "wait" | "job" }
  | Group;
interface Group {
  readonly kind: "sequence" | "all" | "race";
  readonly parts: readonly Program[];
}

const anyLeaf: fc.Arbitrary<Program> = fc.oneof(
  fc.record({ kind: fc.constant("step"), turns: fc.nat(4), failsOnce: fc.boolean() }),
  fc.record({ kind: fc.constantFrom("sleep", "timed wait"), days: fc.integer({ min: 1, max: 3 }) }),
  fc.record({ kind: fc.constantFrom("wait", "job") }),
);
const anyProgram = (depth: number): fc.Arbitrary<Program> =>
  fc.record({
    kind: fc.constantFrom("race", "sequence", "all"),
    parts: fc.array(depth === 0 ? anyLeaf : fc.oneof(anyLeaf, anyProgram(depth - 1)), {
      minLength: 2,
      maxLength: 3,
    }),
  });

const EVENTS = ["message", "day", "job done", "job failed"] as const;
type Event = (typeof EVENTS)[number];
/** Generates the external events that occur before each of the first runs. */
const anyHistory = fc.array(fc.array(fc.constantFrom(...EVENTS), { maxLength: 3 }));

/** Only `steps.pass` advances time, so the machine's speed cannot decide a race. */
beforeAll(() => void vi.useFakeTimers({ toFake: ["Date"] }));
afterAll(() => void vi.useRealTimers());

/** Runs a generated program to completion, and returns the invariant violations found. */
async function runProgram(
  program: Program,
  history: readonly (readonly Event[])[],
): Promise<string[]> {
  const steps = createTestSteps(queue);
  const violations: string[] = [];
  const winners = new Map<string, number>();
  const failed = new Set<string>();

  async function runNode(step: Step, node: Program, as: string): Promise<unknown> {
    // Simulate a helper that awaits something before it calls its step.
    if (as.endsWith("1")) await Promise.resolve();
    if ("parts" in node) return runGroup(step, node, as);
    switch (node.kind) {
      case "step":
        return step(as, async () => {
          if (steps.taken.some(({ name }) => name === as)) violations.push(`${as} ran again`);
          for (let left = node.turns; left > 0; left -= 1) await turn();
          if (!node.failsOnce || failed.has(as)) return;
          failed.add(as);
          throw new Error("Down.");
        });
      case "sleep":
        return step.sleep(as, { days: node.days });
      case "timed wait":
        return step.waitFor("word", "key", { as, days: node.days });
      case "wait":
        return step.waitFor("word", "key", { as });
      case "job":
        return step.job("child", as, { as }).catch((error: unknown) => {
          // After a run has ended, its other branches get `RUN_ENDED`, which wins no race.
          if (!(error instanceof JobFailedError)) throw error;
        });
    }
  }

  async function runGroup(step: Step, node: Group, as: string): Promise<unknown> {
    const branch = (each: Program, at: number) => runNode(step, each, `${as}.${at}`).then(() => at);
    switch (node.kind) {
      case "sequence":
        for (const [at, each] of node.parts.entries()) await branch(each, at);
        return undefined;
      case "all":
        return Promise.all(node.parts.map(branch));
      case "race": {
        const winner = await Promise.race(node.parts.map(branch));
        const before = winners.get(as) ?? winner;
        if (before !== winner) violations.push(`${as} was won by ${before}, then by ${winner}`);
        return winners.set(as, winner);
      }
    }
  }

  const flow: Flow = async ({ step }) => {
    await runNode(step, program, "root");
    // A final sleep forces a replay of the last race too.
    await step.sleep("end", { days: 1 });
  };

  const applyEvent = (event: Event): void => {
    const hasJob = steps.jobs.some(({ status }) => status === "open");
    if (event === "message") steps.send("word", "key", 0);
    if (event === "day") steps.pass({ days: 1 });
    if (event === "job done" && hasJob) steps.endJob("child");
    if (event === "job failed" && hasJob) steps.failJob("child", "No.");
  };

  for (let run = 0; run < 100; run += 1) {
    for (const event of history[run] ?? EVENTS) applyEvent(event);
    const outcome = await runHandler({
      queue,
      name: "flow",
      payload: "",
      handlers: { flow },
      steps,
    });
    if (outcome.kind === "done") return violations;
    const canContinue =
      outcome.kind === "retry"
        ? String(outcome.error) === "Error: Down."
        : outcome.kind === "wait" && steps.waits.length > 0;
    if (!canContinue) return [...violations, `run ${run} ended with an unexpected ${outcome.kind}`];
  }
  return [...violations, `it still waits for ${JSON.stringify(steps.waits)}`];
}

test("a random handler replays deterministically and finishes for any order of events", async () => {
  await fc.assert(
    fc.asyncProperty(anyProgram(2), anyHistory, async (program, history) => {
      expect(await runProgram(program, history)).toEqual([]);
    }),
    { numRuns: 80 },
  );
});
