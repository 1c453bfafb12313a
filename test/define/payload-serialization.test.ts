import fc from "fast-check";
import { expect, test } from "vitest";
import { z } from "zod";
import { defineJob } from "../../src/define/define-job.js";
import { parsePayload, parseStoredPayload } from "../../src/define/parse-payload.js";
import { isQueueError } from "../../src/errors.js";
import { jsonTree, storableString } from "../support/json-tree.js";

const MAX_BYTES = 100_000;
const anyPayloadJob = defineJob({ payload: z.unknown() });

/** Returns the JSON that would be stored, or null if the payload is rejected as INVALID_PAYLOAD. */
function trySerialize(payload: unknown): string | null {
  try {
    return parsePayload("report", anyPayloadJob, payload, MAX_BYTES).stored;
  } catch (error) {
    if (isQueueError(error, "INVALID_PAYLOAD")) return null;
    throw error;
  }
}

test("any JSON payload survives serialization and parsing unchanged", () => {
  fc.assert(
    fc.property(jsonTree, (payload) => {
      const { stored, output } = parsePayload("report", anyPayloadJob, payload, MAX_BYTES);
      expect(stored).toBe(JSON.stringify(payload));
      expect(output).toEqual(payload);
      expect(parseStoredPayload(anyPayloadJob, JSON.parse(stored))).toEqual({
        ok: true,
        output: payload,
      });
    }),
    { numRuns: 500 },
  );
});

test("the worker and the enqueue parse a payload to the same schema output", () => {
  const definition = defineJob({
    payload: z.object({
      text: z.string(),
      at: z.coerce.date().optional(),
      list: z.array(z.union([z.number(), z.string(), z.null()])).default([1]),
      tree: z.unknown().optional(),
    }),
  });
  const payloads = fc.record(
    {
      text: storableString,
      at: fc.date({ noInvalidDate: true }),
      list: fc.array(fc.oneof(fc.maxSafeInteger(), storableString, fc.constant(null)), {
        maxLength: 5,
      }),
      tree: jsonTree,
      unknown: jsonTree,
    },
    { requiredKeys: ["text"] },
  );
  fc.assert(
    fc.property(payloads, (payload) => {
      const { stored, output } = parsePayload("report", definition, payload, MAX_BYTES);
      expect(parseStoredPayload(definition, JSON.parse(stored))).toEqual({ ok: true, output });
      expect(output).toMatchObject({ text: payload.text });
    }),
    { numRuns: 300 },
  );
});

test("any value is either rejected as INVALID_PAYLOAD or stored as JSON.stringify would write it", () => {
  const values = fc.anything({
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
  let accepted = 0;
  let rejected = 0;
  fc.assert(
    fc.property(values, (payload) => {
      const stored = trySerialize(payload);
      const isRejected = stored === null;
      if (isRejected) rejected += 1;
      else accepted += 1;
      expect(stored).toBe(isRejected ? null : (JSON.stringify(payload) ?? "null"));
    }),
    { numRuns: 1_000 },
  );
  expect(Math.min(accepted, rejected)).toBeGreaterThan(20);
});

test("rejects a string that jsonb cannot store, anywhere in the payload", () => {
  const bad = fc
    .tuple(
      storableString,
      fc.constantFrom("\0", "\ud800", "\udfff"),
      fc.string({ unit: "grapheme-ascii" }),
    )
    .map((parts) => parts.join(""));
  const wrappers = fc.constantFrom<(text: string) => unknown>(
    (text) => text,
    (text) => [1, [text]],
    (text) => ({ a: { b: text } }),
    (text) => ({ a: { [text]: 1 } }),
  );
  fc.assert(
    fc.property(bad, wrappers, (text, wrap) => {
      expect(trySerialize(wrap(text))).toBeNull();
    }),
    { numRuns: 200 },
  );
});

test("rejects a payload that throws when read, with that error as the cause", () => {
  const traps = fc.constantFrom("get", "ownKeys", "getOwnPropertyDescriptor" as const);
  fc.assert(
    fc.property(traps, fc.string(), (trap, message) => {
      const error = new Error(message);
      const throwError = (): never => {
        throw error;
      };
      const payload = { a: new Proxy({ b: 1 }, { [trap]: throwError }) };
      expect(() => parsePayload("report", anyPayloadJob, payload, MAX_BYTES)).toThrow(
        expect.objectContaining({ code: "INVALID_PAYLOAD", cause: error }),
      );
    }),
  );
});
