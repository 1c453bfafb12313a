import { type } from "arktype";
import type { Schema } from "drizzle-queue";
import fc from "fast-check";
import * as v from "valibot";
import { expect, test } from "vitest";
import { z } from "zod";
import * as mini from "zod/mini";
import { z as z3 } from "zod/v3";
import { sampleInput } from "../../src/dashboard/forms/sample.js";
import { formatShape } from "../../src/dashboard/forms/shape.js";

const tree: z.ZodType = z.object({
  children: z.array(z.lazy(() => tree)),
  parent: z.lazy(() => tree).nullable(),
});
const sum: z.ZodType = z.lazy(() =>
  z.union([z.tuple([sum, sum]), z.object({ not: sum }), z.int()]),
);
const LEAVES: readonly z.ZodType[] = [
  z.uuid(),
  z.email(),
  z.url(),
  z.ipv4(),
  z.ipv6(),
  z.boolean(),
  z.null(),
  z.unknown(),
  z.iso.datetime(),
  z.iso.date(),
  z.iso.duration(),
  z.json(),
  tree,
  sum,
  z.enum(["a", "b"]),
  z.literal(0),
  z.string().default("given"),
  z.iso.datetime().transform((text) => new Date(text)),
  z.record(z.enum(["a", "b"]), z.int()),
  z.intersection(z.object({ a: z.int() }), z.object({ b: z.email() })),
  z.discriminatedUnion("is", [z.object({ is: z.literal("a") }), z.object({ is: z.literal("b") })]),
];

const bounded = fc.tuple(fc.integer({ min: -50, max: 50 }), fc.nat(9)).chain(([min, span]) =>
  fc.constantFrom<z.ZodType>(
    z
      .int()
      .min(min)
      .max(min + span),
    z
      .int()
      .lt(min)
      .multipleOf(span + 1),
    z
      .number()
      .gt(min / 10)
      .lt((min + span + 1) / 10),
    z.string().length(span),
  ),
);

const { schema: schemas } = fc.letrec<{ schema: z.ZodType }>((tie) => ({
  schema: fc.oneof(
    { maxDepth: 3 },
    fc.oneof(fc.constantFrom(...LEAVES), bounded),
    fc
      .tuple(tie("schema"), tie("schema"), fc.nat(3))
      .chain(([a, b, length]) =>
        fc.constantFrom<z.ZodType>(
          z.strictObject({ a, b: b.optional() }),
          z.union([a, b]),
          z.tuple([a, b]),
          z.array(a).length(length),
          z.record(z.string(), a),
          a.nullable(),
        ),
      ),
  ),
}));

test("a sample is valid JSON input for its schema", () => {
  const isValid = (field: z.ZodType): void => {
    const schema = z.object({ field });
    const json = JSON.stringify(sampleInput(schema));
    expect(
      schema.safeParse(JSON.parse(json)).error,
      `${formatShape(schema)}: ${json}`,
    ).toBeUndefined();
  };
  fc.assert(fc.property(schemas, isValid), {
    numRuns: 300,
    examples: LEAVES.map((leaf): [z.ZodType] => [leaf]),
  });
});

test("the sample for a coerced date is a timestamp", () => {
  expect(sampleInput(z.object({ at: z.coerce.date() }))).toEqual({
    at: expect.stringMatching(/^2.*Z$/),
  });
});

test.for<[string, Schema, unknown, string]>([
  ["zod mini", mini.object({ id: mini.int() }), { id: 1 }, "{ id: integer }"],
  ["arktype", type({ id: "number > 4" }), { id: 5 }, "{ id: number }"],
  ["zod 3", z3.object({ id: z3.number() }), { id: null }, "{ id: unknown }"],
  ["valibot", v.object({ id: v.number() }), { id: null }, "{ id: unknown }"],
  ["void", z.void(), undefined, "no value"],
  ["null", z.null(), null, "null"],
  ["recursive", tree, { children: [], parent: null }, "{ children: Array<…>, parent: … | null }"],
])("describes a %s schema", ([, schema, sample, shape]) => {
  expect([sampleInput(schema), formatShape(schema)]).toEqual([sample, shape]);
});
