import fc from "fast-check";
import { z } from "zod";
import { createQueue } from "../../../src/create-queue.js";
import { defineJob } from "../../../src/define/define-job.js";

/** The jobs and messages that generated handlers use. */
export const queue = createQueue({
  jobs: {
    plan: defineJob({
      payload: z.object({}),
      result: z.string(),
      maxAttempts: 100,
      backoff: { seconds: 0.001 },
      // The errors of steps are final from the second attempt, and injected faults never.
      retryIf: (error, { attempt }) => attempt < 2 || Object(error).code !== "NO",
    }),
    other: defineJob({ payload: z.object({}), result: z.number() }),
  },
  messages: { word: z.number() },
});

/** A step whose function runs for `turns` event loop iterations. */
export interface StepNode {
  /** A `stream` step returns a partial result on abort instead of throwing. */
  readonly is: "step" | "stream" | "error";
  readonly turns: number;
  /** Whether the step runs through the process-wide concurrency limiter. */
  readonly isLimited: boolean;
}

export type LeafNode =
  | StepNode
  /** A step with `maxAttempts: 3`. */
  | { readonly is: "tries"; readonly failures: number }
  | { readonly is: "sleep"; readonly days: number }
  | { readonly is: "message" | "job" | "failed job" }
  /** A `step.race` between sleeps, an optional step and a message that is never sent. */
  | { readonly is: "first"; readonly days: readonly number[]; readonly hasStep: boolean }
  /**
   * A `step.race` between two messages that were both sent. A later wait receives the losing one.
   */
  | { readonly is: "both" }
  /** A wait that loses `step.race` to a sleep `rounds` times before its message is sent. */
  | { readonly is: "reminders"; readonly rounds: number };

/** The control flow of a generated handler, as a tree. */
export type Plan =
  | LeafNode
  | { readonly is: "sequence" | "all" | "settled"; readonly of: readonly Plan[] }
  /** A `Promise.race` in which each branch first sleeps for a different duration. */
  | { readonly is: "race"; readonly runners: readonly { days: number; next: Plan }[] }
  /** A loop that calls the same step until it succeeds. */
  | { readonly is: "loop"; readonly failures: number; readonly between: Plan }
  | { readonly is: "try"; readonly body: Plan; readonly rescue: Plan; readonly last: Plan };

const days = fc.integer({ min: 1, max: 30 });
const stepArbitrary = (...kinds: StepNode["is"][]) =>
  fc.record({ is: fc.constantFrom(...kinds), turns: fc.nat(3), isLimited: fc.boolean() });

const leaf = fc.oneof(
  { arbitrary: stepArbitrary("step", "stream"), weight: 4 },
  fc.record({ is: fc.constant("tries"), failures: fc.nat(2) }),
  fc.record({ is: fc.constant("sleep"), days }),
  fc.record({ is: fc.constantFrom("message", "job", "both") }),
  fc.record({
    is: fc.constant("first"),
    days: fc.uniqueArray(days, { minLength: 1, maxLength: 2 }),
    hasStep: fc.boolean(),
  }),
  fc.record({ is: fc.constant("reminders"), rounds: fc.nat(2) }),
);

const failingLeaf = fc.oneof(
  { arbitrary: stepArbitrary("error"), weight: 4 },
  fc.constant({ is: "tries", failures: 3 }),
  fc.constant({ is: "failed job" }),
);

/** Generates plans that eventually succeed, because every error is caught. */
export const planArbitrary = fc.letrec((tie) => {
  const list = (of: string, minLength = 0) => fc.array(tie(of), { minLength, maxLength: 3 });
  const runners = fc.uniqueArray(fc.record({ days, next: tie("any") }), {
    selector: (runner) => runner.days,
    minLength: 1,
    maxLength: 3,
  });
  const depth = { maxDepth: 3, depthSize: "medium", depthIdentifier: "plan" } as const;
  const composite = fc.record({ is: fc.constantFrom("sequence", "all"), of: list("any", 2) });
  return {
    whole: composite,
    any: fc.oneof(
      depth,
      leaf,
      composite,
      fc.record({ is: fc.constant("race"), runners }),
      fc.record({ is: fc.constant("settled"), of: list("failing") }),
      fc.record({ is: fc.constant("loop"), failures: fc.nat(2), between: tie("any") }),
      fc.record({
        is: fc.constant("try"),
        body: tie("failing"),
        rescue: tie("any"),
        last: tie("any"),
      }),
    ),
    failing: fc.oneof(
      depth,
      failingLeaf,
      fc.record({
        is: fc.constant("sequence"),
        of: fc.tuple(list("any"), tie("failing")).map(([before, last]) => [...before, last]),
      }),
      fc.record({
        is: fc.constant("all"),
        of: fc.tuple(tie("failing"), list("any")).map(([first, siblings]) => [first, ...siblings]),
      }),
    ),
  };
}).whole as fc.Arbitrary<Plan>;
