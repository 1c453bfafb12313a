/** A copy has each field that is plain data, whole, and refuses a read of any other. */
import { inspect } from "node:util";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import type { Caught, Read } from "./catching.js";
import { createPayQueue, type Handler, inKit, nap, onWorker } from "./runners.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const SECRET = "planted-secret";
const ONCE = { maxAttempts: 1 };
const config = { method: "post", url: `/pay?key=${SECRET}`, headers: { "x-pin": SECRET } };
const withFields = (fields: object): Error => Object.assign(new Error("No."), fields);

describe.each([false, true])("a step with options: %s", (hasOptions) => {
  /** Reads the error before a wait, and again after it. */
  function reading(fields: object, read: Read) {
    const seen: unknown[] = [];
    const handler: Handler = async ({ step }) => {
      const fail = () => Promise.reject(withFields(fields));
      const error: Caught = await (hasOptions
        ? step("card", fail, ONCE).catch(({ cause }) => cause)
        : step("card", fail).catch((caught) => caught));
      await step("audit", () => null);
      seen.push(read(error));
      await nap(step);
    };
    return { handler, seen };
  }

  const long = "x".repeat(20_000);
  test.each<[string, object, Read, unknown]>([
    ["a list", { errors: [{ code: 7 }] }, (e) => e.errors, [{ code: 7 }]],
    ["the order of keys", { by: { bb: 1, a: 2 } }, (e) => Object.keys(e.by), ["bb", "a"]],
    ["a frozen object", { by: Object.freeze({ a: 1 }) }, (e) => e.by, { a: 1 }],
    ["a list that is then changed", { ids: [{ a: 1 }, { a: 2 }] }, (e) => e.ids.shift(), { a: 1 }],
    ["a cause that is no error", { cause: { status: 402 } }, (e) => e.cause, { status: 402 }],
    [
      "another error",
      { parent: new TypeError("Inner.") },
      (e) => e.parent instanceof TypeError,
      true,
    ],
    [
      "the message of an error in a list",
      { tries: [new Error("Inner.")] },
      (e) => e.tries[0].message,
      "Inner.",
    ],
    ["a long text", { body: long }, (e) => e.body, long],
    [
      "characters that jsonb rejects",
      { a: "\0", by: ["\ud800"] },
      (e) => [e.a, e.by],
      ["\0", ["\ud800"]],
    ],
    ["a Date", { retry: { at: new Date(5) } }, (e) => e.retry.at, new Date(5)],
    ["Headers", { headers: new Headers({ age: "7" }) }, (e) => e.headers.get("Age"), "7"],
    ["a response without a status", { response: { a: 1 } }, (e) => e.response, { a: 1 }],
    [
      "the other fields of a plain response",
      { response: { statusCode: 400, message: ["No id"] } },
      (e) => e.response.message,
      ["No id"],
    ],
    [
      "a problem's details in place of a response",
      { response: { type: "out-of-stock", status: 409, item: { id: 7 } } },
      (e) => [e.response.type, e.response.item, Object.keys(e.response)],
      ["out-of-stock", { id: 7 }, ["item", "status", "type", "headers"]],
    ],
    [
      "a client's own fields in a response, beside one that is too large",
      { response: { status: 200, headers: {}, trace: long, extensions: { cost: 9 } } },
      (e) => e.response.extensions,
      { cost: 9 },
    ],
    ["the end of a long message", { message: `${long}: bad` }, (e) => e.message, `${long}: bad`],
    [
      "the end of a cause's long message",
      { cause: new Error(`${long}: bad`) },
      (e) => [e.cause.message, Object.keys(e.cause)],
      [`${long}: bad`, []],
    ],
    [
      "the long message of a plain object as a field",
      { cause: { message: long } },
      (e) => ({ ...e.cause }),
      { message: long },
    ],
    [
      "the error in a response, without its request's path",
      { response: { status: 404, error: withFields({ status: 404, method: "GET", path: "/a" }) } },
      (e) => e.response.error,
      { status: 404, method: "GET" },
    ],
    ["a long text as the cause", { cause: long }, (e) => e.cause, long],
    [
      "a page token",
      { nextPageToken: "CiAK", page: { nextPageToken: "GjBp" } },
      (e) => [e.nextPageToken, e.page.nextPageToken],
      ["CiAK", "GjBp"],
    ],
    [
      "fields whose names only resemble a request",
      { requestedItems: [{ sku: 7 }], by: { requestedAmount: { value: 5 }, options: [{ id: 1 }] } },
      (e) => [e.requestedItems[0].sku, e.by.requestedAmount.value, e.by.options[0].id],
      [7, 5, 1],
    ],
    [
      "the fields of an error in a list",
      { errors: [withFields({ statusCode: 429 })] },
      (e) => e.errors[0].statusCode,
      429,
    ],
    [
      "an id beside a credential",
      { intent: { id: "pi_7", client_secret: SECRET } },
      (e) => e.intent,
      { id: "pi_7" },
    ],
    [
      "an id beside an object of credentials",
      { by: { id: 7, secret: { a: SECRET } } },
      (e) => e.by.id,
      7,
    ],
    [
      "small fields beside one that is too large",
      { all: long + long, by: { a: 1 } },
      (e) => e.by,
      { a: 1 },
    ],
    [
      "only the method of a request",
      { config, request: new Request("https://example.com") },
      (e) => [e.config.url, e.config.headers.accept, e.config.method, e.request.method],
      [undefined, undefined, "post", "GET"],
    ],
  ])("the copy keeps %s", async (_, fields, read, expected) => {
    const { handler, seen } = reading(fields, read);
    const { end } = await inKit(handler, ONCE);
    expect([end, seen]).toEqual(["done", [expected, expected]]);
  });

  const circular: Record<string, unknown> = {};
  circular["self"] = [circular, circular];
  const loop: unknown[] = [];
  loop.push(loop);
  const LOST = Object.entries({
    "a Map": new Map(),
    "a nested bigint": { cents: 5n },
    "an instance of a class": new URL("https://example.com"),
    "a circular object": circular,
    "a circular list": loop,
    "too much text": long + long,
    "too many items": Array(1_000_000).fill(0),
  });

  test.each(LOST)("reading a field with %s fails the job with the remedy", async (_, by) => {
    const { end } = await inKit(reading({ by }, (e) => e.by).handler, ONCE);
    expect(end).toMatch(/^STEP_MISUSED: .*reads by from the error of step "card".*--from "card"/);
  });

  test.each<[string, object, Read]>([
    ["client_secret", { intent: { client_secret: SECRET } }, (e) => e.intent.client_secret],
    ["authorization", { by: { authorization: { id: 7 } } }, (e) => e.by.authorization?.id],
    ["options", { options: { seat: "12A", method: "post" } }, (e) => e.options?.seat],
    ["apiKey", { response: { status: 401, apiKey: SECRET } }, (e) => e.response.apiKey],
    ["url", { response: { status: 402, url: "https://example.com" } }, (e) => e.response.url],
    ["by", { response: { status: 409, by: new Map() } }, (e) => e.response.by],
    ["request", { by: { request: { body: SECRET } } }, (e) => e.by.request?.body],
  ])(
    "reading the private field %s fails the job, instead of giving a wrong value",
    async (key, fields, read) => {
      const { end } = await inKit(reading(fields, read).handler, ONCE);
      expect(end).toContain(
        `STEP_MISUSED: The function reads ${key} from the error of step "card"`,
      );
    },
  );

  test.each(LOST)("a field with %s can be logged and assigned", async (_, by) => {
    const read: Read = (e) => {
      inspect([e, { ...e }, e.cause, e.errors, e.code], { showHidden: true });
      JSON.stringify(e, Object.getOwnPropertyNames(e));
      e.by = 1;
      return e.by;
    };
    const { handler, seen } = reading({ by }, read);
    expect([(await inKit(handler, ONCE)).end, seen]).toEqual(["done", [1, 1]]);
  });

  test("a job that was refused finishes once the read is gone", async () => {
    await onWorker(db)(reading({ by: new Map() }, (e) => e.by).handler, ONCE);
    const queue = createPayQueue(ONCE);
    const [{ id } = {}] = await fixture.rows("select id from queue_jobs");
    expect(await createAdmin({ queue }).requeue(db, Number(id))).toBe("requeued");
    const { handler, seen } = reading({ message: "Ran again" }, (e) => e.message);
    await drainJobs({ queue, db, handlers: { pay: handler } });
    expect(seen[0]).toBe("No.");
  });

  test("no credential and no request is stored", async () => {
    const by = {
      reason: "stolen",
      apiKey: SECRET,
      "set-cookie": [SECRET],
      secret: { value: SECRET },
      request: { body: SECRET },
      headers: { "x-shop-token": SECRET },
    };
    const query = withFields({ query: "select $1", parameters: [SECRET], args: [{ a: SECRET }] });
    const url = `https://example.com/${SECRET}`;
    const sent = { url, config, requestBody: SECRET, rawHeaders: ["Set-Cookie", SECRET] };
    const error = withFields({ method: "POST", path: `/${SECRET}` });
    const response = { status: 400, ...sent, error, by, apiKey: SECRET };
    const message = `${long} {"variables":{"password":"${SECRET}"}}`;
    await onWorker(db)(
      reading({ message, by, config, query, response, tries: [query] }, String).handler,
      ONCE,
    );
    const stored = JSON.stringify(await fixture.rows("select value from queue_steps"));
    expect(stored).toContain("stolen");
    expect(stored).not.toContain(SECRET);
  });
});
