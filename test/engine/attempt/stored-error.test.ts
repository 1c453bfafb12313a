import { describe, expect, test } from "vitest";
import { eventError, eventErrorWithStack } from "../../../src/base/event-error.js";
import { sanitizeError } from "../../../src/base/sanitize-error.js";
import { formatErrorSummary } from "../../../src/engine/attempt/outcome.js";
import { FailJob } from "../../../src/errors.js";

const throwingGetter = Object.defineProperty(new Error("x"), "message", {
  get: () => {
    throw new Error("gotcha");
  },
});
const hostileProxy = new Proxy(
  {},
  {
    get: () => {
      throw new Error("no");
    },
    has: () => {
      throw new Error("no");
    },
  },
);
const circular: Record<string, unknown> = {};
circular["self"] = circular;

const unusualValues: readonly (readonly [string, unknown])[] = [
  ["undefined", undefined],
  ["null", null],
  ["zero", 0],
  ["an empty string", ""],
  ["a symbol", Symbol("s")],
  ["a function", () => 1],
  ["a bigint", 1n],
  ["an object without a prototype", Object.create(null)],
  ["a circular object", circular],
  ["an error with a throwing getter", throwingGetter],
  ["a proxy that throws", hostileProxy],
  ["a frozen error", Object.freeze(new Error("frozen"))],
];

describe("unusual thrown values", () => {
  test.each(unusualValues)("converts %s to a storable error", (_, thrown) => {
    const stored = sanitizeError(thrown);
    expect(typeof stored.message).toBe("string");
    expect(JSON.parse(JSON.stringify(stored))).toEqual(stored);
    expect(formatErrorSummary(stored)).not.toContain("\n");
    expect(typeof eventError(thrown).message).toBe("string");
    expect(eventErrorWithStack(thrown)).toMatchObject(eventError(thrown));
  });
});

test.each<[Error, string]>([
  [new FailJob(), "FailJob"],
  [new TypeError(), "TypeError"],
  [Object.assign(new Error(""), { code: "ENOENT" }), "ENOENT"],
])("keeps the name and stack of an error without a message: %s", (error, line) => {
  const stored = sanitizeError(error);
  expect(stored).toMatchObject({ name: error.name, message: "" });
  expect(stored.stack).toContain("stored-error.test.ts");
  expect(formatErrorSummary(stored)).toBe(line);
});

test("stores an empty name as Error, and an empty code or stack as null", () => {
  const stored = sanitizeError({ name: "", code: "", stack: "", message: "m" });
  expect(stored).toEqual({ name: "Error", code: null, stack: null, message: "m" });
});

test("replaces NUL and lone surrogates, which PostgreSQL rejects", () => {
  const { message, stack } = sanitizeError(new Error("a\0b\ud800c"));
  expect(message).toBe("a\uFFFDb\uFFFDc");
  expect(stack).not.toContain("\0");
});

test("truncates a huge name, message and stack", () => {
  const error = new Error("m".repeat(5_000_000));
  error.name = "N".repeat(5_000_000);
  error.stack = "s".repeat(5_000_000);
  expect(JSON.stringify(sanitizeError(error)).length).toBeLessThan(10_000);
});

test("stores the driver's error for a failed query, without the bound parameters", () => {
  const driverError = Object.assign(new Error("duplicate key value"), { code: "23505" });
  const drizzleError = Object.assign(new Error("Failed query: … params: secret-marker"), {
    query: "insert …",
    params: ["secret-marker"],
    cause: driverError,
  });
  expect(sanitizeError(drizzleError)).toMatchObject({
    code: "23505",
    message: "duplicate key value",
  });
  expect(JSON.stringify(sanitizeError(drizzleError))).not.toContain("secret-marker");
  expect(JSON.stringify(eventErrorWithStack(drizzleError))).not.toContain("secret-marker");
});

describe("error causes", () => {
  const sourceError = Object.assign(new Error("connect ECONNREFUSED ::1:80"), {
    code: "ECONNREFUSED",
  });

  test("stores nested causes", () => {
    const failed = new TypeError("fetch failed", { cause: sourceError });
    const stored = sanitizeError(new Error("No rates today", { cause: failed }));
    expect(stored).toMatchObject({
      message: "No rates today",
      cause: {
        name: "TypeError",
        stack: expect.stringContaining("stored-error.test.ts") as string,
        cause: { code: "ECONNREFUSED", message: "connect ECONNREFUSED ::1:80" },
      },
    });
    expect(formatErrorSummary(stored)).toBe(
      "Error: No rates today, caused by TypeError: fetch failed, caused by ECONNREFUSED: connect ECONNREFUSED ::1:80",
    );
  });

  test("keeps the errors of an AggregateError, and causes that are strings", () => {
    const aggregate = new AggregateError([sourceError, "too slow"], "", { cause: "no mirror" });
    expect(eventError(aggregate)).toEqual({
      name: "AggregateError",
      message: "",
      cause: { name: "Error", message: "no mirror" },
      errors: [
        { name: "Error", code: "ECONNREFUSED", message: sourceError.message },
        { name: "Error", message: "too slow" },
      ],
    });
  });

  test("limits the stored size of numerous, long or circular causes", () => {
    const error = new AggregateError([], "many");
    error.cause = error;
    error.errors = Array.from(
      { length: 1_000 },
      () => new Error("m".repeat(5_000), { cause: error }),
    );
    const stored = sanitizeError(error);
    expect(stored.cause).toBeUndefined();
    expect(stored.errors).toHaveLength(5);
    expect(JSON.stringify(stored).length).toBeLessThan(15_000);
  });

  test("omits query values and application objects from causes", () => {
    const driver = Object.assign(new Error('invalid input syntax for type uuid: "secret-marker"'), {
      code: "22P02",
      detail: "secret-marker",
    });
    const query = Object.assign(new Error("Failed query: … params: secret-marker"), {
      query: "insert …",
      params: ["secret-marker"],
      cause: driver,
    });
    const stored = sanitizeError(new Error("Not saved", { cause: query }));
    expect(stored.cause).toMatchObject({ message: "invalid input syntax for type uuid" });
    expect(JSON.stringify(stored)).not.toContain("secret-marker");
    const appError = new Error("Not sent", { cause: { to: "secret-marker" } });
    expect(JSON.stringify([sanitizeError(appError), eventError(appError)])).not.toContain(
      "secret-marker",
    );
  });
});

test("keeps the server's message for a PGlite error that has query and params properties", () => {
  const error = Object.assign(new Error('relation "effects" does not exist'), {
    code: "42P01",
    severity: "ERROR",
    query: "insert …",
    params: ["secret-marker"],
  });
  expect(formatErrorSummary(sanitizeError(error))).toBe('42P01: relation "effects" does not exist');
});

test("an event's stack trace omits its first line, which could reveal a message that was redacted", () => {
  const error = new TypeError(`no foo ${"m".repeat(5_000)} secret-marker`);
  error.message = "redacted";
  const reported = eventErrorWithStack(error);
  expect(reported).toMatchObject({ name: "TypeError", message: "redacted" });
  expect(reported.stack).toMatch(/^\s+at .*stored-error\.test\.ts/);
  expect(JSON.stringify(reported)).not.toContain("secret-marker");
  const sourceError = Object.assign(new Error('invalid input syntax: "secret-marker"'), {
    code: "22P02",
  });
  expect(eventErrorWithStack(sourceError)).toEqual({
    name: "Error",
    code: "22P02",
    message: "invalid input syntax",
    stack: expect.stringMatching(/^\s+at .*stored-error\.test\.ts/),
  });
});

test("keeps the frames of an error whose value is redacted, even if the value looks like one", () => {
  const error = Object.assign(new Error('invalid input: "x\n    at secret-marker"'), {
    code: "22P02",
  });
  const { stack } = sanitizeError(error);
  expect(stack).toMatch(/^invalid input\n\s+at .*stored-error\.test\.ts/);
  expect(stack).not.toContain("secret-marker");
});

test.each([
  "ungültige Eingabesyntax für Typ uuid: »secret-marker«",
  "syntaxe en entrée invalide pour le type uuid : « secret-marker »",
  "neplatná vstupní syntaxe pro typ uuid: „secret-marker“",
])("redacts values from localized server errors: %s", (message) => {
  const sourceError = Object.assign(new Error(message), { code: "22P02" });
  const { message: reported } = eventErrorWithStack(sourceError);
  expect(reported).not.toContain("secret-marker");
  expect(reported.length).toBeGreaterThan(30);
});
