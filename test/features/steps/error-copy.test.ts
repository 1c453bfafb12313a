import { runInNewContext } from "node:vm";
import { APICallError } from "ai";
import { DrizzleQueryError } from "drizzle-orm";
import {
  createQueue,
  FailJob,
  isQueueError,
  JobFailedError,
  QueueError,
  SnoozeJob,
  StepFailedError,
} from "drizzle-queue";
import pg from "pg";
import { describe, expect, test } from "vitest";
import { collectErrorChain } from "../../../src/base/safe-read.js";
import { sanitizeError } from "../../../src/base/sanitize-error.js";
import type { ErrorClasses } from "../../../src/define/messages.js";
import { errorKind } from "../../../src/errors.js";
import { deserializeError } from "../../../src/features/steps/errors/deserialize.js";
import { serializeError } from "../../../src/features/steps/errors/serialize.js";

class PaymentError extends Error {
  readonly status = 402;
  isFinal(): boolean {
    return this.status === 402;
  }
}
class CardDeclined extends PaymentError {
  readonly #reason = "stolen";
  get reason(): string {
    return this.#reason;
  }
  isStolen(): boolean {
    return this.reason === "stolen";
  }
}

/** Serializes and restores an error, as a replay does. */
function replay<T>(thrown: T, classes: ErrorClasses = {}, replayClasses = classes) {
  const stored = JSON.stringify(serializeError(thrown, classes));
  return { error: deserializeError("card", JSON.parse(stored), replayClasses) as T, stored };
}

describe("a step error restored on replay", () => {
  test.each([
    new Error("plain", { cause: new RangeError("inner", { cause: "a text" }) }),
    Object.assign(new TypeError("fields"), { code: 11, ok: false, none: null, list: ["a", 1] }),
    new AggregateError([new SyntaxError("one"), new URIError("two")], "several"),
    new FailJob("final"),
    new StepFailedError("card", 3, new Error("no")),
    new SnoozeJob({ delay: { milliseconds: 5 } }),
    new JobFailedError({ jobId: 1, jobName: "child" }, "cancelled"),
    new QueueError("INVALID_PAYLOAD", "bad", { issues: [{ path: ["a", 0], message: "no" }] }),
    { code: "PGRST116", message: "no rows", hint: null },
    { status: 500 },
    "a text",
    404,
    null,
    undefined,
  ])("round-trips %s without loss", (thrown) => {
    const { error } = replay(thrown);
    expect(error).toStrictEqual(thrown);
    expect(errorKind(error)).toBe(errorKind(thrown));
    expect(isQueueError(error)).toBe(isQueueError(thrown));
    expect(JSON.stringify(serializeError(thrown, {}))).not.toContain("lostClass");
  });

  test("restores a DOMException with its name and code", () => {
    const { error } = replay(new DOMException("late", "TimeoutError"));
    expect(error).toBeInstanceOf(DOMException);
    expect([error.name, error.message, error.code]).toEqual(["TimeoutError", "late", 23]);
  });

  test("restores a built-in error from another realm with this realm's class", () => {
    const thrown: unknown = runInNewContext('new TypeError("foreign")');
    expect(replay(thrown).error).toBeInstanceOf(TypeError);
    expect(serializeError(thrown, {}).lostClass).toBeUndefined();
  });

  test("restores a class listed in errorClasses, with its methods and getter values", () => {
    const { error } = replay(new CardDeclined("no"), { CardDeclined });
    expect(error instanceof CardDeclined && error.isStolen() && error.isFinal()).toBe(true);
    expect(error.stack).toContain("error-copy.test.ts");
  });

  test("falls back to the nearest superclass in errorClasses if its own class is not listed", () => {
    const thrown = new Error("outer", { cause: new CardDeclined("no") });
    expect(serializeError(thrown, { PaymentError }).cause?.lostClass).toBe("CardDeclined");
    const { error } = replay(thrown, { PaymentError });
    const cause = error.cause as CardDeclined;
    expect([cause.status, cause.reason, cause.isFinal()]).toEqual([402, "stolen", true]);
    expect([cause instanceof CardDeclined, cause instanceof PaymentError]).toEqual([false, true]);
  });

  test("fails instanceof if its class has since been removed from errorClasses", () => {
    const { error } = replay(new CardDeclined("no"), { CardDeclined }, {});
    expect(error instanceof CardDeclined).toBe(false);
  });

  test("gets its class, or a superclass, if that has since been listed", () => {
    expect(replay(new CardDeclined("no"), {}, { CardDeclined }).error.isStolen()).toBe(true);
    expect(replay(new CardDeclined("no"), {}, { PaymentError }).error.isFinal()).toBe(true);
  });

  test("is not made an instance of a class that was listed under the same name", () => {
    const other = new (class CardDeclined extends Error {})();
    expect(replay(other, { CardDeclined }).error).not.toBeInstanceOf(CardDeclined);
  });

  test("can be stored again, although it lacks a field", () => {
    const thrown = Object.assign(new CardDeclined("no"), { seats: new Map() });
    const { error } = replay(replay(thrown).error);
    expect([error.constructor.name, error.status]).toEqual(["CardDeclined", 402]);
  });

  test("passes the AI SDK's isInstance check", () => {
    const details = { message: "busy", url: "u", requestBodyValues: {}, statusCode: 429 };
    const { error } = replay(new APICallError(details));
    expect(APICallError.isInstance(error) && error.isRetryable).toBe(true);
  });

  test("keeps a failed query's code and constraint, but no data values", () => {
    const cause = Object.assign(new pg.DatabaseError("duplicate key", 1, "error"), {
      severity: "ERROR",
      code: "23505",
      constraint: "users_email",
      detail: "Key (email)=(secret) already exists.",
    });
    const thrown = new DrizzleQueryError("insert 'secret'", ["secret"], cause);
    const { error, stored } = replay(thrown);
    expect(stored).not.toContain("secret");
    expect(JSON.parse(stored)).toMatchObject({ code: "23505", message: "duplicate key" });
    expect(error).toBeInstanceOf(DrizzleQueryError);
    const { code, constraint } = error.cause as pg.DatabaseError;
    expect([code, constraint]).toEqual(["23505", "users_email"]);
    expect(sanitizeError(error)).toMatchObject({ code: "23505", message: "duplicate key" });
    const listed = replay(thrown, { DatabaseError: pg.DatabaseError });
    expect(listed.error.cause).toBeInstanceOf(pg.DatabaseError);
  });

  test("is stored as small, jsonb-safe JSON, whatever was thrown", () => {
    const long = "\0😀".repeat(50_000);
    const fields = Object.fromEntries(
      Array.from({ length: 500 }, (_, at) => [`f${at}`, long.slice(0, 200)]),
    );
    const big = (): Error => Object.assign(new Error(long), fields, { [long]: 1, name: long });
    const circular = new AggregateError(Array.from({ length: 50 }, big), long);
    circular.cause = circular;
    const { proxy, revoke } = Proxy.revocable({}, {});
    revoke();
    for (const thrown of [circular, proxy, long, 1n, Symbol("s"), () => 1, Object.create(null)]) {
      const { stored } = replay(thrown as unknown);
      // The fields have 32,000 characters, and an escaped one takes up to six.
      expect(stored.length).toBeLessThan(200_000);
      expect(stored).not.toMatch(/(?<!\\)\\(u0000|ud[89a-f])/);
      expect(collectErrorChain(thrown).has(thrown)).toBe(true);
    }
    expect(
      replay(new Error("usual", { cause: new CardDeclined("no") })).stored.length,
    ).toBeLessThan(2_000);
  });
});

test("collectErrorChain follows `cause` and AggregateError members, up to 1,000 errors", () => {
  const [inner, member] = [new Error("inner"), new Error("member")];
  const outer = new AggregateError([member], "outer", { cause: inner });
  expect(collectErrorChain(outer)).toEqual(new Set([outer, inner, member]));
  const endless = (): object => ({
    get cause() {
      return endless();
    },
  });
  expect(collectErrorChain(endless()).size).toBe(1_000);
});

test.each([
  [[CardDeclined], "errorClasses must be an object of classes"],
  [{ CardDeclined: undefined }, "errorClasses.CardDeclined must be a class"],
  [{ CardDeclined: () => new Error("no") }, "errorClasses.CardDeclined must be a class"],
  [{ "": CardDeclined }, "errorClasses"],
])("createQueue rejects the errorClasses %o", (errorClasses, message) => {
  expect(() => createQueue({ jobs: {}, errorClasses: errorClasses as never })).toThrow(message);
});
