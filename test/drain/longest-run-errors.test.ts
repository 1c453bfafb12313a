/** What `longestRun` does to the step after one that threw. */

import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { createSkippableClock } from "../support/timing.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

class Listed extends Error {}
class Unlisted extends Error {}

interface Tools {
  /** A step that takes 25 minutes, and throws the row's error. */
  readonly primary: (options?: { maxAttempts: number }) => Promise<unknown>;
  /** Whether the callback of `primary` has run in this run of the handler. */
  readonly hasRun: () => boolean;
  readonly step: (name: string, work?: () => unknown) => Promise<unknown>;
  readonly skip: (minutes: number) => void;
}

type Handler = (tools: Tools) => Promise<unknown>;

/**
 * Runs calls of 50 minutes, with a `longestRun` of 30, until the job has finished. Returns the
 * steps that each call started, and then the outcome.
 */
async function runCalls(handler: Handler, error: unknown) {
  const definition = { payload: z.null(), lease: { days: 1 }, timeout: null, backoff: () => 0 };
  const post = defineJob({ ...definition, maxAttempts: 2 });
  const queue = createQueue({
    jobs: { post },
    errorClasses: { Listed },
  });
  await queue.enqueueNow(db, "post", null);

  const clock = createSkippableClock(fixture.spy);
  const skip = (minutes: number): void => clock.skip(minutes * 60_000);
  const calls: string[][] = [];
  const logged = (name: string, work?: () => unknown) => async () => {
    calls.at(-1)?.push(name);
    await work?.();
  };
  const drain = createDrain({
    queue,
    db,
    handlers: {
      post: async ({ step }) => {
        let hasRun = false;
        const fail = logged("primary", () => {
          hasRun = true;
          skip(25);
          throw error;
        });
        await handler({
          primary: (options) => (options ? step("primary", fail, options) : step("primary", fail)),
          step: (name, work) => step(name, logged(name, work)),
          hasRun: () => hasRun,
          skip,
        });
      },
    },
    concurrency: 1,
    maxDuration: { minutes: 50 },
    longestRun: { post: { minutes: 30 } },
    instrumentation: [fixture.spy.listener],
  });

  let outcomes: (string | null)[] = [null];
  while (outcomes.includes(null) && calls.length < 12) {
    calls.push([]);
    await drain.now();
    const rows = await fixture.rows<{ outcome: string | null }>("select outcome from queue_jobs");
    outcomes = rows.map(({ outcome }) => outcome);
  }
  const started = calls.filter((steps) => steps.length > 0).map((steps) => steps.join(" "));
  return `${started.join(" | ")}: ${outcomes.join(" ")}`;
}

const raise = (error: unknown): never => {
  throw error;
};

const plain = new Error("No.");
const listed = new Listed("No.");
const unlisted = new Unlisted("No.");

type Condition = (error: unknown, tools: Tools) => boolean;
type Row = [title: string, Condition, error: unknown, options?: { maxAttempts: number }];

const WORKS_WITH_A_COPY: Row[] = [
  ["ignores the error", () => true, plain],
  ["ignores an unlisted class", () => true, unlisted],
  ["catches a string", (error) => error === "No.", "No."],
  ["tests a listed class", (error) => error instanceof Listed, listed],
  ["catches the last try of a step with options", () => true, unlisted, { maxAttempts: 1 }],
];

test.each<Row>([
  ...WORKS_WITH_A_COPY,
  ["compares errors with ===", (error) => error === plain, plain],
  ["reads a variable that the step has set", (_, { hasRun }) => hasRun(), plain],
  ["reads it after a step with options", (_, { hasRun }) => hasRun(), plain, { maxAttempts: 1 }],
])(
  "the fallback of a call's first step starts at once, in a handler that %s",
  async (...[, matches, error, options]) => {
    const handler: Handler = (tools) =>
      tools
        .primary(options)
        .catch((caught: unknown) => matches(caught, tools) && tools.step("fallback"));
    expect(await runCalls(handler, error)).toBe("primary fallback: done");
  },
);

test("a handler that tests an unlisted class is refused before its fallback", async () => {
  const handler: Handler = ({ primary, step }) =>
    primary().catch((caught: unknown) => caught instanceof Unlisted && step("fallback"));
  expect(await runCalls(handler, unlisted)).toBe("primary: failed");
});

test("a cleanup step sees the variable that a call's failed first step has set", async () => {
  const seen: boolean[] = [];
  const handler: Handler = ({ primary, step, hasRun }) =>
    primary().catch(() => step("cleanup", () => seen.push(hasRun())));
  await runCalls(handler, plain);
  expect(seen).toEqual([true]);
});

test.each<Row>(WORKS_WITH_A_COPY)(
  "an empty step leaves the fallback for the next call, in a handler that %s",
  async (...[, matches, error, options]) => {
    const handler: Handler = (tools) =>
      tools.primary(options).catch(async (caught: unknown) => {
        if (!matches(caught, tools)) throw caught;
        await tools.step("empty");
        await tools.step("fallback");
      });
    expect(await runCalls(handler, error)).toBe("primary empty | fallback: done");
  },
);

test("a step with options is not repeated if a finally block is left for the next call", async () => {
  const handler: Handler = async ({ primary, step }) => {
    try {
      await primary({ maxAttempts: 1 });
    } finally {
      await step("empty");
      await step("cleanup");
    }
  };
  expect(await runCalls(handler, plain)).toBe("primary empty | cleanup: failed");
});

test.each<[string, Handler, string]>([
  [
    "after slow code",
    ({ step, skip }) => {
      skip(21);
      return Promise.all([step("a"), step("b"), step("c")]);
    },
    "a b c: done",
  ],
  [
    "if the first is slow",
    ({ step, skip }) => Promise.all([step("a", () => skip(25)), step("b"), step("c")]),
    "a b c: done",
  ],
  [
    "with a fallback, while one that will throw is running",
    ({ primary, step }) => {
      let finish = (): void => {};
      const finished = new Promise<void>((resolve) => (finish = resolve));
      return Promise.all([
        step("slow", () => finished.then(() => raise(plain))).catch(() => {}),
        primary().catch(() => step("fallback").finally(finish)),
      ]);
    },
    "slow primary fallback: done",
  ],
])("parallel steps start in one call %s", async (_, handler, expected) => {
  expect(await runCalls(handler, plain)).toBe(expected);
});
