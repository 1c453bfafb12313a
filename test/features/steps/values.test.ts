import { runInNewContext } from "node:vm";
import { generateText, streamText } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import fc from "fast-check";
import { expect, test } from "vitest";
import { toJson } from "../../../src/define/json-value.js";
import { serializeStepValue } from "../../../src/features/steps/step-rules.js";

const MAX_STEP_BYTES = 100_000;
const roundTrip = (value: unknown): unknown =>
  JSON.parse(serializeStepValue("a", value, MAX_STEP_BYTES) ?? "");

class Client {
  readonly id = 1;
  readonly close = (): void => {};
}
class Tagged {
  readonly id = 1;
  readonly [Symbol.toStringTag] = "Tagged";
}
const shared = { n: 1 };
const circular: { name: string; self?: unknown } = { name: "x".repeat(10_000) };
circular.self = [circular];
const nested = (levels: number): unknown => (levels === 0 ? 1 : [nested(levels - 1)]);

test.each<[string, unknown, unknown]>([
  ["undefined in an array", [undefined, { a: undefined }], [null, {}]],
  ["an array with holes", Object.assign([], { 1: 1 }), [null, 1]],
  ["non-finite numbers", [Number.NaN, -Infinity], [null, null]],
  ["a bigint", { id: 2n ** 64n }, { id: "18446744073709551616" }],
  ["NUL and half an emoji", "a\0😀😀".slice(0, -1), "a\uFFFD😀\uFFFD"],
  ["dates", [new Date(0), new Date("no")], ["1970-01-01T00:00:00.000Z", null]],
  ["a URL", new URL("https://example.com"), "https://example.com/"],
  ["a Buffer", Buffer.from("hi"), { type: "Buffer", data: [104, 105] }],
  ["a Uint8Array subarray", new Uint8Array([0, 104, 105]).subarray(1), "aGk="],
  ["an ArrayBuffer", new Uint8Array([104, 105]).buffer, "aGk="],
  ["other typed arrays", [Float32Array.of(0.5, NaN), BigInt64Array.of(1n)], [[0.5, null], ["1"]]],
  ["boxed values", [Object("a\0"), Object(1), Object(1n)], ["a\uFFFD", 1, "1"]],
  ["the result of toJSON", { toJSON: () => ({ n: 1n }) }, { n: "1" }],
  ["a date returned by toJSON", { toJSON: () => new Date(0) }, "1970-01-01T00:00:00.000Z"],
  [
    "a value with nested functions and symbols",
    [new Client(), Symbol("s"), roundTrip],
    [{ id: 1 }, null, null],
  ],
  ["a class with a tag", new Tagged(), { id: 1 }],
  ["an object that is referenced twice", [shared, [shared]], [{ n: 1 }, [{ n: 1 }]]],
  ["100 levels", nested(100), nested(100)],
  [
    "an error",
    Object.assign(new TypeError("No\0", { cause: circular }), { code: "E", status: 402, circular }),
    { name: "TypeError", message: "No\uFFFD", code: "E", status: 402 },
  ],
  ["an error of another realm", runInNewContext("Error('No')"), { name: "Error", message: "No" }],
  [
    "an AbortError",
    new DOMException("No", "AbortError"),
    { name: "AbortError", message: "No", code: 20 },
  ],
  [
    "keys that collide after sanitizing",
    { "a\0": 1, "a\uD800": 2, "a\uFFFD": 3 },
    { "a\uFFFD2": 1, "a\uFFFD3": 2, "a\uFFFD": 3 },
  ],
])("a step stores %s", (_what, value, expected) => {
  expect(roundTrip(value)).toStrictEqual(expected);
});

test("a serialized step result keeps a __proto__ key, even if another key has a NUL character to replace", () => {
  const value: unknown = JSON.parse('{"__proto__":{"a":1},"\\u0000":2}');
  expect(serializeStepValue("a", value, MAX_STEP_BYTES)).toBe('{"__proto__":{"a":1},"\uFFFD":2}');
});

test.each<[string, unknown]>([
  ["found: is a Map", { found: new Map([[1, 2]]) }],
  ["0: is a Set", [Object.assign(new Set([1]), { label: "a" })]],
  ["is a Response", new Response("")],
  ["text: is a Promise", { text: Promise.resolve("") }],
  ["is a function", roundTrip],
  ["self.0: contains itself", circular],
  ["is nested deeper than 100 levels", nested(101)],
  ["is larger than 100000 bytes as JSON (maxStepBytes)", "ä".repeat(50_000)],
  ["is larger than 100000 bytes as JSON (maxStepBytes)", Buffer.allocUnsafe(2 ** 30)],
  ["cannot be read", { toJSON: () => JSON.parse("{") }],
])("rejects an unstorable step value with the message: %s", (text, value) => {
  expect(() => roundTrip(value)).toThrow(
    expect.objectContaining({ code: "STEP_MISUSED", message: expect.stringContaining(text) }),
  );
});

const anything = fc.anything({
  key: fc.string({ unit: fc.constantFrom("a", "\0", "\uD800", "\uFFFD", "2"), maxLength: 2 }),
  withBigInt: true,
  withBoxedValues: true,
  withDate: true,
  withNullPrototype: true,
  withTypedArray: true,
  maxDepth: 3,
});

/**
 * Serializes by the strict payload rules, which 0.2.0 also used for steps. Returns undefined if
 * they reject the value.
 */
function strictText(value: unknown): string | undefined {
  try {
    return toJson(value, MAX_STEP_BYTES).text;
  } catch {
    return undefined;
  }
}

test("stores any value as jsonb-safe JSON, unchanged if it needs no conversion", () => {
  fc.assert(
    fc.property(anything, (value) => {
      const text = serializeStepValue("a", { value }, MAX_STEP_BYTES) ?? "";
      expect(strictText({ value }) ?? strictText(JSON.parse(text))).toBe(text);
    }),
    { numRuns: 1_000 },
  );
});

class Person {
  readonly #name = "Ada";
  readonly friends: Person[] = [];
  get name(): string {
    return this.#name;
  }
}

test("stores the values of class getters, including inherited and nested ones", () => {
  class Author extends Person {
    get since(): Date {
      return new Date(0);
    }
    get editor(): Person {
      return new Person();
    }
  }
  class RateLimitError extends Error {
    get status(): number {
      return 429;
    }
    get request(): object {
      return { token: "secret" };
    }
  }
  const ada = { name: "Ada", friends: [] };
  expect(roundTrip([new Author(), new RateLimitError("No.")])).toEqual([
    { ...ada, since: "1970-01-01T00:00:00.000Z", editor: ada },
    { name: "Error", message: "No.", status: 429 },
  ]);
});

test.each<[string, (self: object) => unknown]>([
  ["throws", () => JSON.parse("")],
  ["rejects", () => Promise.reject(new Error("Nobody awaits it."))],
  ["returns a stream", () => new ReadableStream()],
  ["returns a function", () => roundTrip],
  ["returns its own object", (self) => self],
  ["leads back to its object", (self) => ({ all: [self] })],
  ["returns a circular value", () => circular],
  ["exceeds the size limit", () => "x".repeat(MAX_STEP_BYTES - 20)],
])("a stored step result omits a class getter that %s", (_, get) => {
  class Odd extends Person {
    get odd(): unknown {
      return get(this);
    }
  }
  expect(roundTrip(new Odd())).toEqual({ name: "Ada", friends: [] });
});

test("serializing a step result stops after three levels of endlessly recursive getters", () => {
  class Counter {
    get next(): Counter {
      return new Counter();
    }
  }
  expect(roundTrip(new Counter())).toEqual({ next: { next: { next: {} } } });
});

test("stores the result of the AI SDK's generateText, but rejects that of streamText", async () => {
  const response = {
    content: [{ type: "text", text: "Hello" }],
    finishReason: { unified: "stop" },
    usage: { inputTokens: {}, outputTokens: {} },
    warnings: [],
  };
  const model = new MockLanguageModelV3({
    doGenerate: response as never,
    doStream: { stream: new ReadableStream() },
  });
  const fields = { text: "Hello", toolCalls: [], finishReason: "stop" };
  const value = await generateText({ model, prompt: "Hi" });
  expect(roundTrip(value)).toMatchObject({ ...fields, steps: [fields] });
  expect(() => roundTrip(streamText({ model, prompt: "Hi" }))).toThrow(
    /is a \w+, which cannot be stored. Return only the data/,
  );
});
