/** What `longestRun` does to the step after one that threw. */

import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { createSkippableClock } from "../support/timing.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

class Listed extends Error {}
class Unlisted extends Error {}
class WithPrivateField extends Error {
  readonly #status = 429;
  isBusy() {
    return this.#status === 429;
  }
}
class Inheriting extends WithPrivateField {}

interface Tools {
  /** A step that takes 25 minutes, and throws the row's error. */
  readonly primary: (options?: { maxAttempts: number }) => Promise<unknown>;
  /** Whether the callback of `primary` has run in this run of the handler. */
  readonly hasRun: () => boolean;
  readonly step: (name: string, work?: () => unknown) => Promise<unknown>;
  readonly sleep: () => Promise<unknown>;
  readonly commit: () => Promise<unknown>;
  readonly skip: (minutes: number) => void;
}

type Handler = (tools: Tools) => Promise<unknown>;

interface Settings {
  readonly jobs?: number;
  readonly maxAttempts?: number;
  readonly retryIf?: (error: unknown) => boolean;
}

/**
 * Runs calls of 50 minutes, with a `longestRun` of 30, until all jobs have finished. Returns the
 * steps that each call started, and then the outcomes and the warnings of a skipped step.
 */
async function runCalls(handler: Handler, error: unknown, { jobs = 1, ...settings }: Settings) {
  const definition = { payload: z.null(), lease: { days: 1 }, timeout: null, backoff: () => 0 };
  const post = defineJob({ ...definition, maxAttempts: 2, ...settings });
  const queue = createQueue({
    jobs: { post },
    errorClasses: { Listed, WithPrivateField, Inheriting },
  });
  for (let job = 0; job < jobs; job += 1) await queue.enqueueNow(db, "post", null);

  const clock = createSkippableClock(fixture.spy);
  const skip = (minutes: number): void => clock.skip(minutes * 60_000);
  const calls: string[][] = [];
  let warnings = "";
  const logged = (name: string, work?: () => unknown) => async () => {
    calls.at(-1)?.push(name);
    await work?.();
  };
  const drain = createDrain({
    queue,
    db,
    handlers: {
      post: async ({ step, commit }) => {
        let hasRun = false;
        const fail = logged("primary", () => {
          hasRun = true;
          skip(25);
          throw error;
        });
        await handler({
          primary: (options) => (options ? step("primary", fail, options) : step("primary", fail)),
          step: (name, work) => step(name, logged(name, work)),
          sleep: () => step.sleep("nap", { milliseconds: 1 }),
          commit: () => commit(logged("commit")),
          hasRun: () => hasRun,
          skip,
        });
      },
    },
    concurrency: 1,
    maxDuration: { minutes: 50 },
    longestRun: { post: { minutes: 30 } },
    instrumentation: [
      fixture.spy.listener,
      {
        event(event) {
          if (event.type === "step.not_repeated") warnings += `, skipped after ${event.step}`;
        },
      },
    ],
  });

  let outcomes: (string | null)[] = [null];
  while (outcomes.includes(null) && calls.length < 12) {
    calls.push([]);
    await drain.now();
    const rows = await fixture.rows<{ outcome: string | null }>("select outcome from queue_jobs");
    outcomes = rows.map(({ outcome }) => outcome);
  }
  const started = calls.filter((steps) => steps.length > 0).map((steps) => steps.join(" "));
  return `${started.join(" | ")}: ${outcomes.join(" ")}${warnings}`;
}

const catching =
  (onError: (error: unknown, tools: Tools) => unknown): Handler =>
  (tools) =>
    tools.primary().catch((error: unknown) => onError(error, tools));

const raise = (error: unknown): never => {
  throw error;
};

const fallback = catching((_, { step }) => step("fallback"));
const cleanup: Handler = async ({ primary, step }) => {
  try {
    await primary();
  } finally {
    await step("cleanup");
  }
};
const fallbackIf = (
  matches: (error: never) => boolean,
  otherwise: Parameters<typeof catching>[0],
) =>
  catching((error, tools) =>
    matches(error as never) ? tools.step("fallback") : otherwise(error, tools),
  );

const isListed = (error: unknown): boolean => error instanceof Listed;
const isUnlisted = (error: unknown): boolean => error instanceof Unlisted;
const plain = new Error("No.");
const listed = new Listed("No.");
const unlisted = new Unlisted("No.");

type Row = [title: string, Handler, error: unknown, expected: string, Settings?];

const POSTPONED = "primary | fallback: done";

test.each<Row>([
  ["a plain error", fallback, plain, POSTPONED],
  ["a string", fallback, "No.", POSTPONED],
  ["a listed class", fallbackIf(isListed, raise), listed, POSTPONED],
  [
    "an error with fields and a cause",
    fallback,
    Object.assign(new TypeError("No.", { cause: listed }), { status: 402, codes: ["a"] }),
    POSTPONED,
  ],
  [
    "the last try of a step with options, whatever it threw",
    ({ primary, step }) => primary({ maxAttempts: 1 }).catch(() => step("fallback")),
    unlisted,
    POSTPONED,
    { maxAttempts: 1 },
  ],
  [
    "an error whose catch block first awaits something else",
    catching((_, { step }) => fixture.rows("select 1").then(() => step("fallback"))),
    plain,
    POSTPONED,
  ],
  [
    "an error with two fallbacks",
    catching((_, { step }) => Promise.all([step("a"), step("b")])),
    plain,
    "primary | a b: done",
  ],
])(
  "the step after %s is left for the next call",
  async (...[, handler, error, expected, settings = {}]) => {
    expect(await runCalls(handler, error, settings)).toBe(expected);
  },
);

const NO_RETRY = { retryIf: () => false };

test.each<Row>([
  ["finally", cleanup, plain, "primary | cleanup: failed", NO_RETRY],
  ["finally, with a listed class", cleanup, listed, "primary | cleanup: failed", NO_RETRY],
  [
    "finally, in three jobs",
    cleanup,
    plain,
    "primary | cleanup primary | cleanup primary | cleanup: failed failed failed",
    { ...NO_RETRY, jobs: 3 },
  ],
  [
    "a rethrow",
    catching((error, { step }) => step("mark").then(() => raise(error))),
    plain,
    "primary | mark primary: failed",
  ],
  [
    "an error of the handler",
    catching((_, { step }) => step("mark").then(() => raise(new Error("Gave up.")))),
    plain,
    "primary | mark: failed",
    NO_RETRY,
  ],
])(
  "a postponed step gives the failed one no extra try: %s",
  async (...[, handler, error, expected, settings = {}]) => {
    expect(await runCalls(handler, error, settings)).toBe(expected);
  },
);

test("an error that is rethrown after a wait uses no attempt, as without a postponement", async () => {
  const handler = catching(async (error, { step, sleep }) => {
    await step("mark");
    await sleep();
    throw error;
  });
  expect(await runCalls(handler, plain, NO_RETRY)).toBe("primary | mark primary: failed");
});

const AT_ONCE = "primary fallback: done";

test.each<Row>([
  ["instanceof, or a rethrow", fallbackIf(isUnlisted, raise), unlisted, AT_ONCE],
  ["instanceof, or a return", fallbackIf(isUnlisted, () => {}), unlisted, AT_ONCE],
  [
    "instanceof, or another step",
    fallbackIf(isUnlisted, (_, { step }) => step("alert")),
    unlisted,
    AT_ONCE,
  ],
  ["instanceof, or a new error", fallbackIf(isUnlisted, () => raise(plain)), unlisted, AT_ONCE],
  [
    "instanceof, or FailJob",
    fallbackIf(isUnlisted, () => raise(new FailJob("No."))),
    unlisted,
    AT_ONCE,
  ],
  [
    "instanceof, in three jobs",
    fallbackIf(isUnlisted, raise),
    unlisted,
    "primary fallback | primary fallback | primary fallback: done done done",
    { jobs: 3 },
  ],
  [
    "a method",
    fallbackIf((error: { isRetryable(): boolean }) => error.isRetryable(), raise),
    Object.assign(new Error("No."), { isRetryable: () => true }),
    AT_ONCE,
  ],
  ...[new WithPrivateField("No."), new Inheriting("No.")].map(
    (thrown): Row => [
      `a private field of the listed class ${thrown.constructor.name}`,
      fallbackIf((error: WithPrivateField) => error.isBusy(), raise),
      thrown,
      AT_ONCE,
    ],
  ),
  [
    "the end of a long message",
    fallbackIf(({ message }: Error) => message.endsWith("!"), raise),
    new Error(`${"No. ".repeat(1_000)}!`),
    AT_ONCE,
  ],
  [
    "the class of a cause",
    fallbackIf(({ cause }: Error) => isUnlisted(cause), raise),
    new Error("No.", { cause: unlisted }),
    AT_ONCE,
  ],
  [
    "the class of a member",
    fallbackIf(({ errors }: AggregateError) => errors.some(isUnlisted), raise),
    new AggregateError([plain, unlisted], "No."),
    AT_ONCE,
  ],
  // Until their second step starts, the next three do the same as a `catch` that ignores the error.
  [
    "a nested field, in the step",
    catching((error, { step }) => step("fallback", () => Object(error).card.id)),
    Object.assign(new Error("No."), { card: { id: 1 } }),
    AT_ONCE,
  ],
  [
    "instanceof, after the step",
    catching((error, { step }) => step("fallback").then(() => isUnlisted(error) || raise(error))),
    unlisted,
    AT_ONCE,
  ],
  [
    "instanceof, in retryIf",
    cleanup,
    unlisted,
    "primary cleanup: failed",
    { retryIf: (error) => !isUnlisted(error) },
  ],
])(
  "a step starts at once if the error's copy could mislead the handler: %s",
  async (...[, handler, error, expected, settings = {}]) => {
    expect(await runCalls(handler, error, settings)).toBe(expected);
  },
);

type Condition = (error: unknown, tools: Tools) => boolean;

describe.each<[string, Condition]>([
  ["compares errors with ===", (error) => error === plain],
  ["reads a variable that the step has set", (_, { hasRun }) => hasRun()],
])("a handler that %s", (_, matches) => {
  const fallbackOr = (otherwise: Parameters<typeof catching>[0]): Handler =>
    catching((error, tools) =>
      matches(error, tools) ? tools.step("fallback") : otherwise(error, tools),
    );

  test("finishes in its retry if it otherwise rethrows", async () => {
    expect(await runCalls(fallbackOr(raise), plain, {})).toBe("primary | primary fallback: done");
  });

  test.each<[string, Handler]>([
    ["rethrows", fallbackOr(raise)],
    ["returns", fallbackOr(() => {})],
    ["throws FailJob", fallbackOr(() => raise(new FailJob("No.")))],
  ])("runs its fallback at once if it has no retry, and otherwise %s", async (_, handler) => {
    expect(await runCalls(handler, plain, { maxAttempts: 1 })).toBe(AT_ONCE);
  });

  test.each<[string, Handler, string]>([
    ["returns", fallbackOr(() => {}), "primary"],
    ["calls another step", fallbackOr((_, { step }) => step("alert")), "primary | alert"],
    ["commits", fallbackOr((_, { commit }) => commit()), "primary | commit"],
  ])("gets a warning if it otherwise %s", async (_, handler, steps) => {
    expect(await runCalls(handler, plain, {})).toBe(`${steps}: done, skipped after primary`);
  });

  test("calls the failed step again at once", async () => {
    const handler = catching(
      (error, tools) => matches(error, tools) && tools.primary().catch(() => {}),
    );
    expect(await runCalls(handler, plain, {})).toBe("primary primary: done");
  });

  test("finishes after an earlier step", async () => {
    const handler: Handler = (tools) => tools.step("first").then(() => fallbackOr(raise)(tools));
    expect(await runCalls(handler, plain, {})).toBe(
      "first primary | primary | primary fallback: done",
    );
  });
});

test("the last of several fallbacks starts at once, since the first error is already stored", async () => {
  const handler: Handler = (tools) =>
    tools
      .step("first", () => raise(listed))
      .catch((error: unknown) => error === listed && fallback(tools));
  expect(await runCalls(handler, plain, {})).toBe("first primary fallback: done");
});

test.each<[string, () => unknown, string]>([
  ["a transient error", () => raise(listed), "primary | fallback: done"],
  ["FailJob", () => raise(new FailJob("Cancelled.")), "primary: failed"],
])("%s in the replayed catch does not repeat the failed step", async (_, interrupt, expected) => {
  let runs = 0;
  const handler = catching(async (_, { step }) => {
    if ((runs += 1) === 2) interrupt();
    await step("fallback");
  });
  expect(await runCalls(handler, plain, {})).toBe(expected);
});

test.each<Row>([
  [
    "after slow code",
    ({ step, skip }) => {
      skip(21);
      return Promise.all([step("a"), step("b"), step("c")]);
    },
    undefined,
    "a b c: done",
  ],
  [
    "if the first is slow",
    ({ step, skip }) => Promise.all([step("a", () => skip(25)), step("b"), step("c")]),
    undefined,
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
    plain,
    "slow primary fallback: done",
  ],
])(
  "parallel steps start in one call %s",
  async (...[, handler, error, expected, settings = {}]) => {
    expect(await runCalls(handler, error, settings)).toBe(expected);
  },
);
