import fc from "fast-check";
import { expect, test } from "vitest";
import { eventError } from "../../../src/base/event-error.js";
import { sanitizeError } from "../../../src/base/sanitize-error.js";
import { formatErrorSummary } from "../../../src/engine/attempt/outcome.js";
import { flattenCauses } from "../../../src/errors.js";

/** Strings that may contain NUL, lone surrogates and control characters. */
const text = fc.string({
  unit: fc
    .oneof(
      { weight: 3, arbitrary: fc.integer({ min: 32, max: 126 }) },
      { weight: 1, arbitrary: fc.constantFrom(0, 10, 13, 0xd800, 0xdbff, 0xdc00, 0xdfff, 0xffff) },
    )
    .map((unit) => String.fromCharCode(unit)),
  maxLength: 40,
});
const longText = fc.tuple(text, fc.integer({ min: 1, max: 2_000 })).map(([t, n]) => t.repeat(n));

const anyValue = fc.anything({
  key: text,
  withBigInt: true,
  withBoxedValues: true,
  withDate: true,
  withMap: true,
  withNullPrototype: true,
  withObjectString: true,
  withSet: true,
  withSparseArray: true,
  withTypedArray: true,
});

const ERROR_FIELDS = [
  "name",
  "message",
  "code",
  "stack",
  "cause",
  "errors",
  "query",
  "params",
  "toString",
] as const;

/** An error property: a string, a value of any other type, or a getter that throws. */
const property: fc.Arbitrary<PropertyDescriptor> = fc.oneof(
  { weight: 3, arbitrary: longText.map((value) => ({ value })) },
  { weight: 1, arbitrary: anyValue.map((value) => ({ value })) },
  { weight: 1, arbitrary: anyValue.map((thrown) => ({ get: () => throwValue(thrown) })) },
);

function throwValue(thrown: unknown): never {
  // oxlint-disable-next-line typescript/only-throw-error -- The test must throw non-errors.
  throw thrown;
}

/**
 * Creates the thrown value lazily, because fast-check inspects generated values and these may throw
 * when inspected.
 */
type ThrownValueFactory = () => unknown;

const errors: fc.Arbitrary<ThrownValueFactory> = fc
  .tuple(
    fc.constantFrom(
      () => new Error("first"),
      () => new AggregateError([new Error("one"), null], "many"),
      () => Object.create(null) as object,
      () => Object.freeze(new TypeError("frozen")),
    ),
    fc.uniqueArray(fc.tuple(fc.constantFrom(...ERROR_FIELDS), property), {
      selector: ([name]) => name,
    }),
  )
  .map(([make, properties]) => () => {
    const error = make();
    // Define `stack` first: V8 computes it on first access, which reads the other fields.
    const inOrder = properties.toSorted(
      ([a], [b]) => Number(b === "stack") - Number(a === "stack"),
    );
    if (Object.isExtensible(error)) Object.defineProperties(error, Object.fromEntries(inOrder));
    return error;
  });

/** Errors wrapped in a proxy in which a random subset of traps throws. */
const proxies: fc.Arbitrary<ThrownValueFactory> = fc
  .uniqueArray(
    fc.constantFrom("get", "has", "ownKeys", "getPrototypeOf", "getOwnPropertyDescriptor"),
  )
  .map(
    (traps) => () =>
      new Proxy(new Error("behind"), Object.fromEntries(traps.map((trap) => [trap, throwValue]))),
  );

const revokedProxy = fc.constant((): unknown => {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  return proxy;
});

const thrown: fc.Arbitrary<ThrownValueFactory> = fc.oneof(
  anyValue.map((value) => () => value),
  longText.map((value) => () => value),
  errors,
  errors,
  proxies,
  revokedProxy,
);

/** PostgreSQL rejects NUL and lone surrogates in both text and jsonb. */
const isStorable = (text: string | null): boolean =>
  text === null || (text.isWellFormed() && !text.includes("\0"));

test("converts any thrown value to a size-limited record that is valid jsonb", () => {
  fc.assert(
    fc.property(thrown, (make) => {
      const stored = sanitizeError(make());
      const json = JSON.stringify(stored);
      expect(JSON.parse(json)).toEqual(stored);
      expect(json.length).toBeLessThan(100_000);
      const causes = flattenCauses(stored);
      expect(causes.length).toBeLessThanOrEqual(5);
      for (const { code, name, message, stack } of [stored, ...causes]) {
        expect([code, name, message, stack].every(isStorable)).toBe(true);
        expect(code?.length ?? 0).toBeLessThanOrEqual(100);
        expect(name.length).toBeLessThanOrEqual(100);
        expect(message.length).toBeLessThanOrEqual(2_000);
        expect(stack?.length ?? 0).toBeLessThanOrEqual(4_000);
      }
    }),
    { numRuns: 1_000 },
  );
});

test("summarizes any thrown value in one short line that PostgreSQL can store", () => {
  fc.assert(
    fc.property(thrown, (make) => {
      const line = formatErrorSummary(sanitizeError(make()));
      expect(line.length).toBeLessThanOrEqual(500);
      expect(line).not.toContain("\n");
      expect(isStorable(line)).toBe(true);
    }),
    { numRuns: 500 },
  );
});

test("limits the length of error fields in events for any thrown value", () => {
  fc.assert(
    fc.property(thrown, (make) => {
      const { name, message, code = "" } = eventError(make());
      expect(message.length).toBeLessThanOrEqual(500);
      expect(name.length).toBeLessThanOrEqual(500);
      expect(code.length).toBeLessThanOrEqual(500);
    }),
    { numRuns: 500 },
  );
});
