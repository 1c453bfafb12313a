import { createQueue, defineJob, defineJobs, failedJob, migratePayload } from "drizzle-queue";
import fc from "fast-check";
import { expect, expectTypeOf, test } from "vitest";
import { z } from "zod";
import * as mini from "zod/mini";
import { collectFieldNames } from "../../src/define/field-names.js";
import { parseStoredValue } from "../../src/define/parse-payload.js";
import { prepareJob } from "../../src/enqueue/prepare-job.js";

const shapeV1 = z.object({ email: z.string() });
const shapeV2 = migratePayload({
  from: shapeV1,
  to: z.object({ to: z.array(z.string()) }),
  migrate: ({ email }) => ({ to: [email] }),
});
const shapeV3 = migratePayload({
  from: shapeV2,
  to: shapeV2.extend({ format: z.enum(["text", "html"]), copies: z.number().default(1) }),
  migrate: ({ to }) => ({ to, format: "text" as const }),
});

test("an old payload is upgraded through each later schema version in turn", () => {
  fc.assert(
    fc.property(fc.string(), (email) => {
      const output = { to: [email], format: "text", copies: 1 };
      for (const stored of [{ email }, { to: [email] }])
        expect(parseStoredValue(shapeV3, stored)).toMatchObject({ ok: true, output, lifted: {} });
      expect(parseStoredValue(shapeV3, output)).toEqual({ ok: true, output });
    }),
  );
});

test("a stored payload with an invalid field of the new schema is rejected, not mistaken for an old payload", () => {
  fc.assert(
    fc.property(fc.jsonValue(), (format) => {
      expect(parseStoredValue(shapeV3, { to: [], format })).toEqual({
        ok: false,
        issues: [{ path: ["format"], message: "invalid_value" }],
      });
    }),
    { examples: [["markdown"]] },
  );
});

test("migratePayload upgrades an old payload even if a field was removed and later re-added with another type", () => {
  const again = migratePayload({
    from: shapeV2,
    to: z.object({ email: z.array(z.string()) }),
    migrate: ({ to }) => ({ email: to }),
  });
  expect(parseStoredValue(again, { email: "ada" })).toMatchObject({ output: { email: ["ada"] } });
});

test.each([
  ["migrate threw an error", (): unknown => JSON.parse("secret")],
  ["migrate must not be async", () => Promise.reject(new Error("secret"))],
  ["invalid_type after migrate", () => "secret"],
])("a failed payload upgrade is reported as '%s', without payload values", (message, migrate) => {
  const faulty = migratePayload({ from: shapeV1, to: z.number(), migrate: migrate as never });
  const later = migratePayload({ from: faulty, to: z.boolean(), migrate: Boolean });
  for (const schema of [faulty, later])
    expect(parseStoredValue(schema, { email: "" })).toMatchObject({
      issues: [{ path: [], message }],
    });
});

test("migratePayload upgrades old payloads for zod/mini, void, refined and failedJob schemas", () => {
  const to = mini.object({ n: mini.number() });
  const schema = migratePayload({ from: mini.void(), to, migrate: () => ({ n: 1 }) });
  expect(parseStoredValue(schema, null)).toMatchObject({ output: { n: 1 } });
  expect(parseStoredValue(to, null).ok).toBe(false);
  const refined = shapeV2.describe("a mail").refine(({ to }) => to[0] !== "");
  expect(["ada", ""].map((email) => parseStoredValue(refined, { email }).ok)).toEqual([
    true,
    false,
  ]);
  const failed = { id: 1, error: {}, payload: { email: "ada" } };
  expect(parseStoredValue(failedJob(shapeV2), failed)).toMatchObject({
    output: { payload: { to: ["ada"] } },
  });
});

test("a migratePayload schema accepts only the current payload format as input", () => {
  const queue = createQueue({ jobs: { mail: defineJob({ payload: shapeV2 }) } });
  expect(() => prepareJob(queue, "mail", { email: "ada" })).toThrow("is invalid: to");
  expectTypeOf<z.input<typeof shapeV2>>().toEqualTypeOf<{ to: string[] }>();
  // @ts-expect-error The current shape has an array.
  migratePayload({ from: shapeV1, to: shapeV2, migrate: ({ email }) => ({ to: email }) });
  // @ts-expect-error The earlier shape has no such field.
  migratePayload({ from: shapeV1, to: shapeV2, migrate: ({ to }) => ({ to }) });
});

test("collects the field names of a recursive schema", () => {
  const tree = (): z.ZodType => z.object({ kids: z.lazy(() => z.array(node)), mail: shapeV3 });
  const node = tree();
  expect(collectFieldNames(node)).toEqual(
    new Set(["kids", "mail", "to", "format", "copies", "email"]),
  );
});

const jobWithEarlierNames = (earlierNames: unknown) =>
  defineJob({ payload: shapeV1, earlierNames: earlierNames as string[] });

test.each([
  ["from must be a zod schema", () => migratePayload({ to: shapeV1 } as never)],
  ["migrate must be a function", () => migratePayload({ from: shapeV1, to: shapeV1 } as never)],
  ["earlierNames must be a list", () => jobWithEarlierNames("a")],
  ["earlierNames must be 1 to 128", () => jobWithEarlierNames([""])],
  [
    'two jobs have the name "b"',
    () => defineJobs({ a: jobWithEarlierNames(["b"]), b: jobWithEarlierNames([]) }),
  ],
  [
    'two jobs have the name "c"',
    () => defineJobs({ a: jobWithEarlierNames(["c"]), b: jobWithEarlierNames(["c"]) }),
  ],
])("an invalid schema change or job rename throws the error: %s", (message, define) => {
  expect(define).toThrow(message);
});

test("a renamed job with an idempotency key is stored under its new name if that name is first in earlierNames", () => {
  const queue = createQueue({ jobs: { a: jobWithEarlierNames(["a", "b"]) } });
  expect(prepareJob(queue, "a", { email: "" }, { idempotencyKey: "k" }).name).toBe("a");
});
