import { runInNewContext } from "node:vm";
import { type } from "arktype";
import {
  createQueue,
  defineJob,
  failedJob,
  migratePayload,
  type QueueError,
  type Schema,
} from "drizzle-queue";
import fc from "fast-check";
import * as v from "valibot";
import { describe, expect, test } from "vitest";
import { z } from "zod";
import { collectFieldNames } from "../../src/define/field-names.js";
import { parseStoredValue, parseValue } from "../../src/define/parse-payload.js";

const parse = (schema: Schema, value: unknown) =>
  parseValue("Payload", schema, value, { maxBytes: 65_536 });

function getParseError(schema: Schema, value: unknown): QueueError {
  try {
    parse(schema, value);
  } catch (error) {
    return error as QueueError;
  }
  throw new Error("The value was accepted.");
}

let idCounter = 0;
const nextId = (): string => `id ${(idCounter += 1)}`;
const toCents = (euros: number): number => euros * 100;

const LIBRARIES = [
  {
    library: "valibot",
    order: v.object({
      at: v.pipe(
        v.string(),
        v.transform((text) => new Date(text)),
      ),
      items: v.array(
        v.object({
          id: v.optional(v.string(), nextId),
          price: v.pipe(v.number(), v.transform(toCents)),
        }),
      ),
    }),
    mail: v.object({ to: v.array(v.object({ email: v.pipe(v.string(), v.email()) })) }),
    kind: "email",
    scores: v.object({ scores: v.record(v.string(), v.object({ points: v.number() })) }),
    nothing: v.void(),
    first: v.object({ id: v.string() }),
    second: v.object({ id: v.string(), format: v.picklist(["text", "html"]) }),
    wrapped: [v.object({ data: v.unknown() }), v.object({ data: v.array(v.unknown()) })],
  },
  {
    library: "arktype",
    order: type({
      "+": "delete",
      at: "string.date.iso.parse",
      items: type({
        id: type("string").default(nextId),
        price: type("number").pipe(toCents),
      }).array(),
    }),
    mail: type({ to: type({ email: "string.email" }).array() }),
    kind: "pattern",
    scores: type({ scores: { "[string]": { points: "number" } } }),
    nothing: type("undefined"),
    first: type({ id: "string" }),
    second: type({ id: "string", format: "'text' | 'html'" }),
    wrapped: [type({ data: "unknown" }), type({ data: "unknown[]" })],
  },
] as const;

describe.each(LIBRARIES)("$library schemas", (schemas) => {
  test("the handler receives the payload as parsed at enqueue, with transforms and defaults applied once", () => {
    const date = fc.date({ min: new Date(0), max: new Date(4e12), noInvalidDate: true });
    fc.assert(
      fc.property(date, fc.array(fc.nat()), (at, prices) => {
        const items = prices.map((price) => ({ price }));
        const input = { at: at.toISOString(), items, password: "secret" };
        const { output, stored } = parse(schemas.order, input);
        expect(output).toMatchObject({ at, items: prices.map((it) => ({ price: it * 100 })) });
        expect(parseStoredValue(schemas.order, JSON.parse(stored))).toEqual({ ok: true, output });
        expect(stored).not.toContain("secret");
      }),
    );
  });

  test("a validation error has paths and issue codes, but no values", () => {
    const input = { to: [{ email: "secret" }, {}] };
    const { code, message, issues, cause } = getParseError(schemas.mail, input);
    expect([code, cause]).toEqual(["INVALID_PAYLOAD", undefined]);
    expect(issues).toEqual([
      { path: ["to", 0, "email"], message: `is rejected by ${schemas.library} (${schemas.kind})` },
      { path: ["to", 1, "email"], message: "is missing" },
    ]);
    expect(message).not.toContain("secret");
    expect(parseStoredValue(schemas.mail, input)).toMatchObject({
      issues: [{ message: schemas.kind }, { message: "missing" }],
    });
  });

  test("a job may have no payload", () => {
    expect(parse(schemas.nothing, undefined).stored).toBe("null");
    expect(parseStoredValue(schemas.nothing, null)).toEqual({ ok: true, output: undefined });
  });

  test("collectFieldNames lists declared object fields, but not the dynamic keys of a record", () => {
    expect(collectFieldNames(schemas.scores)).toEqual(new Set(["scores", "points"]));
    const changed = migratePayload({
      from: schemas.mail,
      to: schemas.first,
      migrate: () => ({ id: "" }),
    });
    expect(collectFieldNames(changed)).toEqual(new Set(["id", "to", "email"]));
  });

  test("migratePayload upgrades only payloads that were written for the previous schema", () => {
    const { first, second } = schemas;
    const migrate = ({ id }: { id: string }) => ({ id, format: "text" as const });
    const changed = migratePayload({ from: first, to: second, migrate });
    const output = { id: "a", format: "text" };
    expect(parseStoredValue(changed, { id: "a" })).toMatchObject({ output });
    expect(
      parseStoredValue(failedJob(changed), { id: 1, error: {}, payload: { id: "a" } }),
    ).toMatchObject({ output: { payload: output } });
    expect(parseStoredValue(changed, { id: "a", format: "markdown" }).ok).toBe(false);
    expect(parseStoredValue(second, { id: "a" }).ok).toBe(false);
    expect(getParseError(changed, { id: "a" }).code).toBe("INVALID_PAYLOAD");
  });

  test("migratePayload upgrades a payload field whose old schema accepted any value", () => {
    const [from, to] = schemas.wrapped;
    const changed = migratePayload({ from, to, migrate: ({ data }) => ({ data: [data] }) });
    expect(parseStoredValue(changed, { data: 1 })).toMatchObject({ output: { data: [1] } });
  });

  test("migratePayload can migrate from zod to this library and back", () => {
    const fromZod = migratePayload({
      from: z.string(),
      to: schemas.first,
      migrate: (id) => ({ id }),
    });
    const backToZod = migratePayload({
      from: fromZod,
      to: z.array(z.string()),
      migrate: ({ id }) => [id],
    });
    expect(parseStoredValue(backToZod, "a")).toMatchObject({ output: ["a"] });
  });
});

test("an arktype schema is still callable after migratePayload", () => {
  const changed = migratePayload({ from: type("number"), to: type("string"), migrate: String });
  expect([changed("a"), changed.allows(1)]).toEqual(["a", false]);
});

test("a payload that is transformed into a URL object parses to the same value after storage", () => {
  const link = v.pipe(
    v.object({ id: v.optional(v.string(), nextId), page: v.optional(v.string()) }),
    v.transform(({ id, page = "" }) => ({ id, url: new URL(page, "https://example.com") })),
  );
  const { output, stored } = parse(link, { page: "a" });
  expect(parseStoredValue(link, JSON.parse(stored))).toEqual({ ok: true, output });
});

test("stores a payload's original fields even if the schema's transform replaces them with others", () => {
  const renamed = v.pipe(
    v.object({ a: v.number(), b: v.optional(v.number(), 0) }),
    v.transform(({ a, b }) => ({ a, sum: a + b })),
  );
  expect(JSON.parse(parse(renamed, { a: 1, b: 2 }).stored)).toMatchObject({ a: 1, b: 2 });
});

test("defining a job throws if its schema is marked as asynchronous", () => {
  const payload = v.objectAsync({}) as never;
  expect(() => defineJob({ payload })).toThrow("defineJob(): payload must not be asynchronous");
  expect(() => createQueue({ jobs: {}, messages: { paid: payload } })).toThrow("messages.paid");
});

test("rejects a schema that returns a promise, even from another realm, without an unhandled rejection", () => {
  const validate = (): unknown => runInNewContext("Promise.reject(new Error())");
  expect(
    getParseError({ "~standard": { version: 1, vendor: "other", validate } }, 1),
  ).toMatchObject({
    code: "INVALID_OPTION",
    message: "Payload is invalid: the schema must not be asynchronous.",
  });
});

test.each([[undefined], [null], ["string"], [{ id: v.string() }], [v.string]])(
  "rejects %o as a schema",
  (payload) => {
    expect(() => defineJob({ payload: payload as never })).toThrow("or another Standard Schema");
  },
);
