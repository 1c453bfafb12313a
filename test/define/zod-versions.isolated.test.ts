import { describe, expect, test } from "vitest";
import { z as installed } from "zod";
import { z as zod46 } from "zod-4.6";
import { catchAsyncFunctions, isBuiltIn } from "../../src/define/async-zod.js";
import { isAsyncSchemaError, validateValue } from "../../src/define/schema.js";
import { watchProcessErrors } from "../support/process-errors.js";

const reject = (): Promise<never> => Promise.reject(new Error("No."));

describe.each([
  ["the installed zod", installed],
  ["zod 4.6", zod46 as unknown as typeof installed],
])("%s", (_, z) => {
  test.each([
    ["a refinement", z.string().refine(reject), "a"],
    [
      "a transform and a refinement",
      z.tuple([z.string().transform(reject), z.string().refine(reject)]),
      ["a", "b"],
    ],
    ["a transform", z.string().transform(reject), "a"],
    ["a field's transform", z.object({ a: z.string().transform(reject) }), { a: "a" }],
    ["the refinement of each item", z.array(z.string().refine(reject)), ["a", "b"]],
    [
      "a refinement behind a getter",
      z.object({
        get a() {
          return z.string().refine(reject);
        },
      }),
      { a: "a" },
    ],
  ])("the process survives async functions in %s", async (_title, schema, value) => {
    const listErrors = watchProcessErrors();
    for (let parses = 0; parses < 3; parses += 1) {
      const result = validateValue(schema, value);
      expect(!result.success && isAsyncSchemaError(result.cause)).toBe(true);
    }
    expect(await listErrors()).toEqual([]);
  });

  test("a getter is not read before a value needs it", () => {
    // As in a circular import.
    const late: { author?: installed.ZodType } = {};
    const post = z.object({
      get author() {
        return late.author as installed.ZodType;
      },
    });
    const schema = z.object({ post: post.optional(), posts: z.array(post) });
    for (let parses = 0; parses < 2; parses += 1) {
      isBuiltIn(schema);
      expect(validateValue(schema, { posts: [] }).success).toBe(true);
    }
    late.author = z.string();
    expect(post.parse({ author: "ann" })).toEqual({ author: "ann" });
  });

  test("plain and recursive schemas keep zod's compiled parser", () => {
    const plain = z.object({ to: z.array(z.object({ name: z.string() })) });
    const tree = z.object({
      get children() {
        return z.array(tree);
      },
    });
    validateValue(plain, { to: [{ name: "ann" }] });
    validateValue(tree, { children: [] });
    for (const schema of [plain, tree]) expect(catchAsyncFunctions(schema)).toBe(schema);
  });
});

const refined = installed.string().refine(reject);
const throwing = installed.string().refine(() => JSON.parse("{"));

test.each([
  ["two refinements", refined.refine(reject), "a"],
  ["two refinements of a record", installed.record(refined, refined), { a: "a" }],
  [
    "a field before one that throws",
    installed.object({ a: refined, b: throwing }),
    { a: "a", b: "b" },
  ],
])("from zod 4.7, the process survives async functions in %s", async (_, schema, value) => {
  const listErrors = watchProcessErrors();
  expect(validateValue(schema, value).success).toBe(false);
  expect(await listErrors()).toEqual([]);
});

const behindGetter = (field: installed.ZodType) =>
  installed.object({
    get field() {
      return field;
    },
  });

const union = installed.union([refined, installed.string()]);

test.each([
  ["alone", union, "a"],
  ["behind a getter", behindGetter(union), { field: "a" }],
])("from zod 4.7, a union %s always goes on from an async option", async (_, schema, value) => {
  const listErrors = watchProcessErrors();
  for (let parses = 0; parses < 3; parses += 1)
    expect(validateValue(schema, value)).toMatchObject({ success: true });
  expect(await listErrors()).toEqual([]);
});

test("from zod 4.7, a schema with a getter fails in the same way every time", () => {
  const key = installed.string().refine(() => Promise.resolve(true));
  const schema = behindGetter(installed.record(key, installed.string()));
  const validate = () => validateValue(schema, { field: { a: "a" } });
  const first = validate();
  expect([validate(), validate()]).toEqual([first, first]);
});

test.each([
  [4, 6, false],
  [4, 10, true],
  [5, 0, true],
])("zod %i.%i handles the promises of refinements: %s", (major, minor, isLeftAlone) => {
  const schema = installed.string().refine(reject);
  Object.assign(schema._zod, { version: { major, minor, patch: 0 } });
  expect(catchAsyncFunctions(schema) === schema).toBe(isLeftAlone);
});
