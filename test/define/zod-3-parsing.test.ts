import { failedJob, migratePayload, type Schema } from "drizzle-queue";
import { expect, test } from "vitest";
import { z } from "zod/v3";
import { collectFieldNames } from "../../src/define/field-names.js";
import { parseStoredValue, parseValue } from "../../src/define/parse-payload.js";

const parse = (schema: Schema, value: unknown) =>
  parseValue("Payload", schema, value, { maxBytes: 65_536 });

const order = z.object({
  id: z.string().default(() => crypto.randomUUID()),
  at: z.string().datetime().pipe(z.coerce.date()),
  price: z.number().transform((euros) => euros * 100),
});

test.each<[string, Schema]>([
  ["an object", order],
  ["a refinement", order.refine(({ price }) => price > 0)],
  ["a union", z.union([z.string(), order])],
  [
    "a transform that renames",
    order.transform(({ price, ...rest }) => ({ ...rest, cents: price })),
  ],
])("stores defaults, drops unknown keys and applies each transform once: %s", (_, schema) => {
  const at = new Date(0);
  const { stored, output } = parse(schema, { at, price: 2, password: "secret" });
  expect(JSON.parse(stored)).toMatchObject({ at: at.toISOString(), price: 2 });
  expect(stored).not.toContain("secret");
  expect(parseStoredValue(schema, JSON.parse(stored))).toEqual({ ok: true, output });
});

test("reads a timestamp that SQL wrote with an offset", () => {
  const read = parseStoredValue(order, { at: "1970-01-01T01:00:00+01:00", price: 1 });
  expect(read).toMatchObject({ output: { at: new Date(0) } });
});

test("a validation error has zod's messages, but no values", () => {
  const schema = z.object({
    to: z.string().email("Not an address"),
    as: z.enum(["a"]),
    n: z.number(),
  });
  expect(() => parse(schema, { to: "secret", as: "secret'\nsecret" })).toThrow(
    "Payload is invalid: to: Not an address; as: Invalid enum value. Expected 'a'; n: Required.",
  );
});

test("a transform that throws rejects only that payload", () => {
  // zod 3's Standard Schema interface stays asynchronous after an error with this word.
  const cause = new Error("encountered a negative number");
  const schema = z.number().transform((n) => {
    if (n < 0) throw cause;
    return n;
  });
  expect(() => parse(schema, -1)).toThrow(
    expect.objectContaining({ code: "INVALID_PAYLOAD", cause }),
  );
  expect(parse(schema, 1).output).toBe(1);
});

test.each([
  ["refinement", z.number().refine(async () => true)],
  ["transform", z.number().transform(async (n) => n)],
])("rejects an asynchronous %s", (_, schema) => {
  expect(() => parse(schema, 1)).toThrow("the schema must not be asynchronous");
});

test("collectFieldNames finds fields inside wrappers and recursive schemas", () => {
  const tree: z.ZodTypeAny = z.lazy(() => z.object({ children: z.array(tree) }));
  const schema = z.object({ orders: z.record(order.nullish()), tree: tree.or(z.null()) });
  expect(collectFieldNames(schema.transform(String))).toEqual(
    new Set(["orders", "id", "at", "price", "tree", "children"]),
  );
});

test("migratePayload upgrades old payloads, but not those of a newer version", () => {
  const schema = migratePayload({
    from: z.object({ data: z.unknown() }),
    to: z.object({ data: z.array(z.unknown()), format: z.enum(["text"]) }),
    migrate: ({ data }) => ({ data: [data], format: "text" as const }),
  });
  const output = { data: [1], format: "text" };
  expect(parseStoredValue(schema, { data: 1 })).toMatchObject({ output });
  expect(parseStoredValue(schema, { data: [1], format: "html" }).ok).toBe(false);
  const failed = { id: 1, error: {}, payload: { data: 1 } };
  expect(parseStoredValue(failedJob(schema), failed)).toMatchObject({
    output: { payload: output },
  });
});
