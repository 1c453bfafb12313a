/** Oversized values are refused before they are parsed or copied, and no others are. */
import { expect, test } from "vitest";
import { toJson } from "../../../src/define/json-value.js";
import { JsonMeter } from "../../../src/operator/input/json-meter.js";

/** Passes one character at a time, since a file may be split anywhere. */
function measure(text: string, maxBytes: number): void {
  const meter = new JsonMeter("Payload", maxBytes);
  for (const char of text) meter.add(char);
}

test.each([
  ["numbers", "[1, 2, 3]", 7],
  ["a long number", "1234567890.12345678901", 21],
  ["zeros between digits", "1000.0001", 8],
  ["leading and trailing zeros", "0.00012000", 2],
  ["an exponent", "[1.50e+00, 2E0]", 6],
  ["a negative zero", "-0.0", 1],
  ["words", "[true,\r\n\tfalse, null]", 17],
  ["spaces, digits and brackets in a string", '"  00 [["', 9],
  ["escapes", String.raw`"\u0061\\\""`, 5],
  ["keys", '{ "key": {} }', 10],
])("the meter counts %s", (_, text, bytes) => {
  expect(() => measure(text, bytes)).not.toThrow();
  expect(() => measure(text, bytes - 1)).toThrow("Payload is too large");
});

test("the meter allows as many levels as can be stored", () => {
  const nest = (levels: number): string => `${"[".repeat(levels)}"["${"]".repeat(levels)}`;
  expect(toJson(JSON.parse(nest(100)), 1_000).text).toBe(nest(100));
  expect(() => measure(`[${nest(99)},${nest(99)}]`, 1_000)).not.toThrow();
  expect(() => measure(nest(101), 1_000)).toThrow("nested deeper than 100 levels");
});

test("compacting keeps the value, wherever the text is split", () => {
  const text = '[  \n 1,   "  \\"  ",\t\t{ "a  b" :   true }    ]  ';
  for (let at = 0; at <= text.length; at += 1) {
    const meter = new JsonMeter("Payload", 100);
    const compacted = meter.add(text.slice(0, at), true) + meter.add(text.slice(at), true);
    expect(JSON.parse(compacted)).toEqual(JSON.parse(text));
    expect(compacted.length).toBeLessThan(text.length);
  }
});

test.each([
  ["numbers", 0.123456789012345, 160_000],
  ["strings", "x".repeat(1_000), 1_000],
  ["keys", { ["k".repeat(1_000)]: 1 }, 1_000],
])("copying a value of %s stops near the limit", (_, item, maxReads) => {
  let reads = 0;
  const counted = {
    toJSON() {
      reads += 1;
      return item;
    },
  };
  expect(() =>
    toJson(
      Array.from({ length: 300_000 }, () => counted),
      1_000_000,
    ),
  ).toThrow("is larger than");
  expect(reads).toBeLessThanOrEqual(maxReads);
  const fitting = Array.from({ length: maxReads / 2 }, () => item);
  const { length } = JSON.stringify(fitting);
  expect(toJson(fitting, length).text).toHaveLength(length);
});
