/** A `catch` whose next step depends on an unlisted class is refused, and no other is. */
import { inspect } from "node:util";
import { FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, beforeEach, describe, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import type { Caught } from "./catching.js";
import {
  createPayQueue,
  type Handler,
  inKit,
  listRunners,
  nap,
  onWorker,
  type Step,
} from "./runners.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

class PaymentError extends Error {}
class CardDeclined extends PaymentError {
  isFinal(): boolean {
    return true;
  }
}

let log: string[] = [];
beforeEach(() => {
  log = [];
});

const act = (step: Step, name: string) => step(name, () => void log.push(name));
const charge = (step: Step, error: unknown = new CardDeclined("No.")): Promise<Caught> =>
  step("card", () => (log.push("card"), Promise.reject(error))).catch((caught) => caught);

type Context = Parameters<Handler>[0];
/** What a handler may do if its test is false. If that is true, each sends an invoice. */
const OTHERWISE: Record<string, (context: Context, error: unknown) => Promise<unknown>> = {
  "calls another step": ({ step }) => act(step, "alert"),
  waits: ({ step }) => nap(step),
  rethrows: (_, error) => Promise.reject(error),
  "wraps the error": (_, cause) => Promise.reject(new FailJob("Unpaid", { cause })),
  returns: async () => undefined,
};
const branching =
  (
    isDeclined: (error: Caught) => boolean,
    otherwise = OTHERWISE["calls another step"],
    thrown?: unknown,
  ): Handler =>
  async (context) => {
    const error = await charge(context.step, thrown);
    await (isDeclined(error) ? act(context.step, "invoice") : otherwise?.(context, error));
  };

const isDeclined = (error: unknown): boolean => error instanceof CardDeclined;
const ONCE = { maxAttempts: 1 };
const LIST_IT = expect.stringMatching(
  /^STEP_MISUSED: .*step "card".*errorClasses: \{ CardDeclined \}/,
);

describe.each(listRunners(db))("on %s", (_, run) => {
  describe.each(Object.entries(OTHERWISE))("a catch that otherwise %s", (name, otherwise) => {
    test("is refused before any step if it tests an unlisted class", async () => {
      const { end } = await run(branching(isDeclined, otherwise), ONCE);
      expect([end, log]).toEqual([LIST_IT, ["card"]]);
    });

    test("falls back once the class is listed", async () => {
      const report = await run(branching(isDeclined, otherwise), {
        ...ONCE,
        errorClasses: { CardDeclined },
      });
      expect([report, log]).toEqual([
        { end: "done", retries: 0, warnings: [] },
        ["card", "invoice"],
      ]);
    });

    test("is not refused if it skips its fallback because the order was cancelled meanwhile", async () => {
      let runs = 0;
      const { end } = await run(
        branching(() => (runs += 1) === 1, otherwise),
        ONCE,
      );
      expect(end).not.toMatch(/STEP_MISUSED/);
      expect(log).toEqual(name === "calls another step" ? ["card", "alert"] : ["card"]);
    });
  });

  test("a class test that only changes a value is warned of", async () => {
    const report = await run(async ({ step }) => {
      const error = await charge(step);
      await step("mail", () => void log.push(String(isDeclined(error))));
    }, ONCE);
    expect([report.warnings, log]).toEqual([["step.error_class_dropped card"], ["card", "false"]]);
  });
});

test("a catch that otherwise commits is refused before its writes", async () => {
  const otherwise = ({ commit }: Context) => commit(() => void log.push("commit"));
  const { end } = await onWorker(db)(branching(isDeclined, otherwise), ONCE);
  expect([end, log]).toEqual([LIST_IT, ["card"]]);
});

test("a refused job runs its step again when it is requeued", async () => {
  await onWorker(db)(branching(isDeclined), ONCE);
  const queue = createPayQueue({ ...ONCE, errorClasses: { CardDeclined } });
  const [{ id } = {}] = await fixture.rows("select id from queue_jobs");
  expect(await createAdmin({ queue }).requeue(db, Number(id))).toBe("requeued");
  await drainJobs({ queue, db, handlers: { pay: branching(isDeclined) } });
  expect(log).toEqual(["card", "card", "invoice"]);
});

test.each<[string, unknown, (error: Caught) => boolean]>([
  ["a superclass", new CardDeclined(), (e) => e instanceof PaymentError],
  ["a constructor", new CardDeclined(), (e) => e.constructor === CardDeclined],
  ["a cause", new Error("No.", { cause: new CardDeclined() }), (e) => isDeclined(e.cause)],
  ["a member", new AggregateError([new CardDeclined()]), (e) => isDeclined(e.errors[0])],
  [
    "a field",
    Object.assign(new Error(), { original: new CardDeclined() }),
    (e) => isDeclined(e.original),
  ],
])("the test of %s is refused, and passes as the refusal says", async (_, error, matches) => {
  const handler = branching(matches, undefined, error);
  expect((await inKit(handler, ONCE)).end).toEqual(LIST_IT);
  await inKit(handler, { ...ONCE, errorClasses: { CardDeclined } });
  expect(log).toEqual(["card", "card", "invoice"]);
});

test("a class that does not extend Error is refused too", async () => {
  class Refusal {
    readonly code = 402;
  }
  const handler = branching((error) => error instanceof Refusal, undefined, new Refusal());
  expect((await inKit(handler, ONCE)).end).toContain("errorClasses: { Refusal }");
});

test("a method of an unlisted class is refused", async () => {
  const { end } = await inKit(
    branching((error) => error.isFinal()),
    ONCE,
  );
  expect(end).toMatch(/^STEP_MISUSED: .*reads isFinal .*list CardDeclined in errorClasses/);
});

test.each<[string, (error: Caught) => boolean]>([
  ["tests another class", (error) => !(error instanceof RangeError)],
  ["tests a built-in class", (error) => error instanceof Error],
  ["reads the class's name", (error) => error.constructor.name === "CardDeclined"],
  ["prints the error", (error) => inspect(error).includes("No.")],
])("a class need not be listed if the handler %s", async (_, matches) => {
  let runs = 0;
  const { end } = await inKit(
    branching((error) => (runs += 1) > 0 && matches(error)),
    ONCE,
  );
  expect([end, runs, log]).toEqual(["done", 2, ["card", "invoice"]]);
});

test("an error is not mistaken for a listed class of the same name", async () => {
  const other = new (class CardDeclined extends Error {})();
  await inKit(branching(isDeclined, undefined, other), { ...ONCE, errorClasses: { CardDeclined } });
  expect(log).toEqual(["card", "alert"]);
});

test("a worker warns once of the unlisted class of steps with options", async () => {
  const { warnings } = await onWorker(db)(async ({ step }) => {
    for (const name of ["a", "b"])
      await step(name, () => Promise.reject(new CardDeclined()), ONCE).catch(() => undefined);
  });
  expect(warnings).toEqual(["step.error_class_dropped a"]);
});
