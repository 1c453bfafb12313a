import * as v from "valibot";
import { expect, test } from "vitest";
import { z } from "zod";
import * as mini from "zod/mini";
import { parseStoredValue, parseValue } from "../../src/define/parse-payload.js";
import type { Schema } from "../../src/define/schema.js";

const parse = (schema: Schema, value: unknown) =>
  parseValue("Value", schema, value, { maxBytes: 65_536 });

const declaredFields = { id: 1, email: "ada@example.com" };
const userRow = { ...declaredFields, passwordHash: "secret" };
const exclaim = (text: string): string => `${text}!`;
const plainSchema = z.object({ id: z.number(), email: z.string() });
const userSchema = plainSchema.extend({ email: z.string().transform(exclaim) });
const rename = ({ id, email }: typeof declaredFields) => ({ userId: id, to: exclaim(email) });
const renamingSchema = plainSchema.transform(rename);
const toUrl = (email: string): URL => new URL(`mailto:${email}`);
const valibotUser = v.object({ id: v.number(), email: v.string() });

// zod 4.0 itself rejects a record that has the key "constructor".
const inheritedKey = z.core.version.minor < 1 ? "toString" : "constructor";

class Account {
  readonly #id: number;
  constructor({ id }: { id: number }) {
    this.#id = id;
  }
  get id(): number {
    return this.#id;
  }
}

test.each<[string, Schema, unknown, unknown]>([
  ["a transform of a field", userSchema, userRow, declaredFields],
  ["a transform that renames fields", renamingSchema, userRow, declaredFields],
  [
    "a transform that adds a field",
    plainSchema.transform((it) => ({ ...it, more: 1 })),
    userRow,
    declaredFields,
  ],
  ["a transform to a string", plainSchema.transform(({ email }) => email), userRow, declaredFields],
  [
    "a transform to a class",
    plainSchema.transform((it) => new Account(it)),
    userRow,
    declaredFields,
  ],
  [
    "a field that becomes a URL",
    plainSchema.extend({ email: z.string().transform(toUrl) }),
    userRow,
    declaredFields,
  ],
  [
    "an overwrite",
    plainSchema.extend({ email: z.string().overwrite(exclaim) }),
    userRow,
    declaredFields,
  ],
  [
    "a pipe from unknown",
    z.unknown().pipe(renamingSchema),
    userRow,
    { ...declaredFields, ...rename(declaredFields) },
  ],
  [
    "a custom type",
    z.custom<typeof declaredFields>().transform(rename),
    userRow,
    { ...declaredFields, ...rename(declaredFields) },
  ],
  [
    "a union that would pick another option",
    z.union([plainSchema.strict(), renamingSchema]),
    userRow,
    { ...declaredFields, ...rename(declaredFields) },
  ],
  ["a pipe", userSchema.pipe(plainSchema), userRow, declaredFields],
  ["a preprocess", z.preprocess((it) => ({ ...Object(it) }), userSchema), userRow, declaredFields],
  [
    "a nested object",
    z.object({ a: renamingSchema.nullish().readonly() }),
    { a: userRow },
    { a: declaredFields },
  ],
  ["an array", z.array(renamingSchema), [userRow, userRow], [declaredFields, declaredFields]],
  [
    "a shortened array",
    z.array(plainSchema).transform((all) => all.slice(1)),
    [userRow, userRow],
    [declaredFields, declaredFields],
  ],
  [
    "a tuple",
    z.tuple([userSchema], renamingSchema),
    [userRow, userRow],
    [declaredFields, declaredFields],
  ],
  [
    "a record",
    z.record(z.string(), renamingSchema),
    { [inheritedKey]: userRow },
    { [inheritedKey]: declaredFields },
  ],
  ["a catchall", z.object({}).catchall(renamingSchema), { a: userRow }, { a: declaredFields }],
  [
    "a union",
    z.union([z.object({ passwordHash: z.number() }), renamingSchema]),
    userRow,
    declaredFields,
  ],
  [
    "a discriminated union",
    z.discriminatedUnion("id", [userSchema.extend({ id: z.literal(1) })]).transform(rename),
    userRow,
    declaredFields,
  ],
  [
    "an intersection",
    z
      .intersection(plainSchema.pick({ id: true }), userSchema.pick({ email: true }))
      .transform(rename),
    userRow,
    declaredFields,
  ],
  ["a lazy schema", z.lazy(() => renamingSchema), userRow, declaredFields],
  [
    "zod/mini",
    mini.pipe(mini.object(plainSchema.shape), mini.transform(rename)),
    userRow,
    declaredFields,
  ],
  [
    "a default beside a transform",
    userSchema.extend({ n: z.number().default(3) }),
    userRow,
    { ...declaredFields, n: 3 },
  ],
  [
    "a default that skips its transform",
    plainSchema.extend({
      cents: z
        .number()
        .transform((n) => n * 100)
        .default(5),
    }),
    userRow,
    declaredFields,
  ],
  [
    "valibot to a string",
    v.pipe(
      valibotUser,
      v.transform(({ email }) => email),
    ),
    userRow,
    declaredFields,
  ],
  [
    "valibot with a URL",
    v.object({ id: v.number(), email: v.pipe(v.string(), v.transform(toUrl)) }),
    userRow,
    declaredFields,
  ],
  [
    "valibot with renamed fields",
    v.pipe(valibotUser, v.transform(rename)),
    userRow,
    { ...declaredFields, ...rename(declaredFields) },
  ],
])("drops unknown keys and applies each transform once: %s", (_, schema, value, expected) => {
  const { stored, output, input } = parse(schema, value);
  expect(JSON.parse(stored)).toEqual(expected);
  expect(parseStoredValue(schema, JSON.parse(stored))).toEqual({ ok: true, output });
  expect(input).toBe(JSON.stringify(value));
});

// Codecs were added in zod 4.1.
test.runIf("codec" in z)("drops unknown keys, but keeps the input of a lossy codec", () => {
  const schema = z.codec(plainSchema, z.string(), {
    decode: (it) => it.email,
    encode: () => ({ id: 0, email: "" }),
  });
  expect(JSON.parse(parse(schema, userRow).stored)).toEqual(declaredFields);
});

test.runIf("codec" in z)("stores what a codec encodes", () => {
  const schema = z.codec(z.string(), z.number(), { decode: Number, encode: String });
  expect(parse(schema, "007").stored).toBe('"7"');
});

test("drops unknown keys even if a transform is nondeterministic", () => {
  const stamped = plainSchema.transform((it) => ({ ...it, nonce: crypto.randomUUID() }));
  expect(JSON.parse(parse(stamped, userRow).stored)).toEqual(declaredFields);
});

test("a random default keeps its enqueue-time value when the payload is read, even if the schema has a transform", () => {
  const schema = userSchema.extend({ token: z.string().default(() => crypto.randomUUID()) });
  const { stored, output } = parse(schema, userRow);
  expect(parseStoredValue(schema, JSON.parse(stored))).toEqual({ ok: true, output });
});

test.each<[string, Schema]>([
  ["a loose object", userSchema.loose()],
  ["a transform of any value", z.any().transform((it) => new Account(it))],
  [
    "valibot's transform of any value",
    v.pipe(
      v.any(),
      v.transform((it) => new Account(it)),
    ),
  ],
])("keeps undeclared payload fields that may affect the parsed value: %s", (_, schema) => {
  expect(JSON.parse(parse(schema, userRow).stored)).toMatchObject(userRow);
});
