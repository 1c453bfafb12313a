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
        const fail = logged("primary", () => {
          skip(25);
          throw error;
        });
        await handler({
          primary: (options) => (options ? step("primary", fail, options) : step("primary", fail)),
          step: (name, work) => step(name, logged(name, work)),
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

const plain = new Error("No.");
const listed = new Listed("No.");
const unlisted = new Unlisted("No.");

type Row = [title: string, matches: (error: unknown) => boolean, error: unknown];

test.each<Row>([
  ["ignores the error", () => true, plain],
  ["ignores an unlisted class", () => true, unlisted],
  ["catches a string", (error) => error === "No.", "No."],
  ["tests a listed class", (error) => error instanceof Listed, listed],
])("a fallback is left for the next call, in a handler that %s", async (_, matches, error) => {
  const handler: Handler = ({ primary, step }) =>
    primary().catch((caught: unknown) => matches(caught) && step("fallback"));
  expect(await runCalls(handler, error)).toBe("primary | primary | fallback: done");
});

test("the fallback of a step with options is left for the next call", async () => {
  const handler: Handler = ({ primary, step }) =>
    primary({ maxAttempts: 1 }).catch(() => step("fallback"));
  expect(await runCalls(handler, unlisted)).toBe("primary | fallback: done");
});

test("a handler that tests an unlisted class is refused before its fallback", async () => {
  const handler: Handler = ({ primary, step }) =>
    primary().catch((caught: unknown) => caught instanceof Unlisted && step("fallback"));
  expect(await runCalls(handler, unlisted)).toBe("primary | primary: failed");
});

test("a step with options is not repeated if a finally block is left for the next call", async () => {
  const handler: Handler = async ({ primary, step }) => {
    try {
      await primary({ maxAttempts: 1 });
    } finally {
      await step("cleanup");
    }
  };
  expect(await runCalls(handler, plain)).toBe("primary | cleanup: failed");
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
])("parallel steps start in one call %s", async (_, handler, expected) => {
  expect(await runCalls(handler, plain)).toBe(expected);
});
