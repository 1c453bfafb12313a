import { once } from "node:events";
import { createServer, type OutgoingHttpHeaders } from "node:http";
import type { AddressInfo } from "node:net";
import { inspect } from "node:util";
import axios from "axios";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { StepFailedError } from "drizzle-queue";
import fc from "fast-check";
import got from "got";
import ky from "ky";
import { ofetch } from "ofetch";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { type Caught, catching, type Read, readCopy, replayInKit } from "./catching.js";
import { queue, useFlows } from "./fixture.js";

const app = useFlows();
const TOKEN = "sk/live+4eC39HqLyjW=";
const headers = { authorization: `Bearer ${TOKEN}` };
let url: string;
let reply: { body: string | Buffer; headers?: OutgoingHttpHeaders };

const server = createServer((_, response) => {
  response.sendDate = false;
  response.writeHead(409, { "content-type": "application/json", ...reply.headers }).end(reply.body);
});
beforeAll(async () => {
  await once(server.listen(0, "127.0.0.1"), "listening");
  url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/seats`;
});
afterAll(() => server.close().closeAllConnections());

const post = (options = {}) => axios({ url, method: "POST", headers, proxy: false, ...options });
const fetchPost = (options = {}) => ofetch(url, { method: "POST", headers, ...options });
const kyPost = () => ky.post(url, { headers });
type Client = readonly [name: string, call: () => Promise<unknown>, readBody: Read];
const PARSED: readonly Client[] = [
  ["axios", post, (e) => e.response.data],
  ["ky, json()", kyPost, (e) => e.response.json()],
  ["got, json", () => got.post(url, { headers, responseType: "json" }), (e) => e.response.body],
  ["ofetch", fetchPost, (e) => e.data],
];
const UNPARSED: readonly Client[] = [
  ["axios, text", () => post({ responseType: "text" }), (e) => e.response.data],
  ["axios, bytes", () => post({ responseType: "arraybuffer" }), (e) => e.response.data],
  ["ky, text()", kyPost, (e) => e.response.text()],
  ["ky, arrayBuffer()", kyPost, (e) => e.response.arrayBuffer()],
  ["got, text", () => got.post(url, { headers }), (e) => e.response.body],
  ["got, rawBody", () => got.post(url, { headers }), (e) => e.response.rawBody],
  ["ofetch, text", () => fetchPost({ responseType: "text" }), (e) => e.data],
  ["ofetch, bytes", () => fetchPost({ responseType: "arrayBuffer" }), (e) => e.response._data],
];
const toText = (body: Caught): string => Buffer.from(body).toString();

const anyKey = fc.constantFrom("id", "token", "password", "__proto__", "a@b.c", "", "7", "toJSON");
const anyText = fc.oneof(
  fc.string({ unit: "binary" }),
  fc.constantFrom("\0", "\ud800", "x".repeat(3_000)),
);
const anyJson = fc.oneof(
  fc.jsonValue(),
  fc.object({ key: anyKey, values: [anyText, fc.double(), fc.boolean()], maxDepth: 2 }),
  fc.array(fc.record({ sku: fc.uuid(), left: fc.nat() }), { minLength: 25 }),
);
const anyReply = fc.record({
  body: fc.oneof(
    {
      weight: 3,
      arbitrary: fc
        .tuple(anyJson, fc.nat(2))
        .map(([json, indent]) => JSON.stringify(json, null, indent)),
    },
    anyText,
    fc.uint8Array().map((bytes) => Buffer.from(bytes)),
  ),
  headers: fc.record(
    {
      "x-next-page-token": fc.uuid(),
      location: fc.webPath(),
      "content-type": fc.constantFrom("text/html", "application/problem+json"),
      link: fc.array(fc.uuid(), { minLength: 1, maxLength: 3 }),
    },
    { requiredKeys: [] },
  ),
});

describe.each([...PARSED, ...UNPARSED])("%s", (_, call, readBody) => {
  // As text, so that the order of keys and the types count too.
  const readAll: Read = async (error) => {
    const { status, statusCode, statusText, headers: all } = error.response;
    const body = await Promise.resolve(readBody(error)).catch(({ name }) => name);
    const list = statusCode ? Object.entries(all) : [...all];
    const location = statusCode ? all.location : all.get("Location");
    const reads = [status, statusCode, statusText, body, list, location];
    return inspect(reads, { depth: null, maxArrayLength: null, maxStringLength: null });
  };

  test("each read of a copy equals that of the original, in the first run and each replay", async () => {
    const replies = fc.sample(anyReply, 15);
    const originals: unknown[] = [];
    const runs: unknown[][] = [];
    for (reply of replies) originals.push(await call().catch(readAll));
    await using _worker = await app.start(async ({ step }) => {
      const seen: unknown[] = [];
      runs.push(seen);
      for (const [at, each] of replies.entries()) {
        reply = each;
        const ship = async (): Promise<void> => void (await call());
        seen.push(await step(`plain ${at}`, ship).catch(readAll));
        const final = await step(`final ${at}`, ship, { maxAttempts: 1 }).catch((e) => e);
        if (!(final instanceof StepFailedError)) throw final;
        seen.push(await readAll(final.cause));
      }
      await step.waitFor("approved", "ada");
    });
    const id = await app.enqueue();
    await app.fixture.spy.next("job.waits");
    await app.approve();
    await app.result(id);
    const expected = originals.flatMap((each) => [each, each]);
    expect(runs.slice(-2)).toEqual([expected, expected]);
    for (const seen of runs) expect(seen).toEqual(expected.slice(0, seen.length));
    expect(app.fixture.spy.all("step.errored")).toHaveLength(expected.length);
  });

  const readJson: Read = async (error) => {
    const body = await readBody(error);
    const isParsed = body.constructor === Object;
    return JSON.parse(isParsed ? JSON.stringify(body) : toText(body));
  };

  test("a body just below the limit is whole", async () => {
    const body = { trace: "é".repeat(45_000), items: Array.from({ length: 2_000 }, (_, n) => n) };
    reply = { body: JSON.stringify(body) };
    expect(await readCopy(call, readJson)).toEqual(body);
  });

  test("an oversized body keeps its small fields", async () => {
    const errors = [{ trace: "😀".repeat(200_000), code: "first" }, { code: "second" }];
    reply = {
      body: JSON.stringify({ ids: Array(900).fill("i".repeat(200)), errors, id: "seat_42" }),
    };
    const value = await readCopy(call, readJson);
    expect(Object.keys(value)).toEqual(["ids", "errors", "id"]);
    expect(value).toMatchObject({ id: "seat_42", errors: [{ code: "first" }, { code: "second" }] });
    expect(value.errors[0].trace).toMatch(/^😀+$/u);
    expect(new Set(value.ids)).toEqual(new Set(["i".repeat(200)]));
    expect(Buffer.byteLength(JSON.stringify(value))).toBeLessThan(101_000);
  });

  test("an echoed credential is redacted, even if escaped", async () => {
    const echo = (token: string, encoded: string) => ({
      id: 7,
      text: `Bad ${token}.`,
      url: `/?t=${encoded}`,
      by: { [token]: 1 },
    });
    reply = { body: JSON.stringify(echo(TOKEN, encodeURIComponent(TOKEN))).replaceAll("/", "\\/") };
    const value = await readCopy(call, readJson);
    expect(value).toEqual(echo("[redacted]", "[redacted]"));
  });
});

test.each(UNPARSED)("%s: plain text is redacted and truncated", async (_, call, readBody) => {
  for (const rest of ["", "x".repeat(200_000)]) {
    reply = { body: `Bad ${TOKEN}${rest}`, headers: { "content-type": "text/plain" } };
    const value = await readCopy(call, readBody);
    expect(toText(value)).toBe(`Bad [redacted]${rest}`.slice(0, 100_000));
  }
});

const readData: Read = (error) => error.response.data;
const onlyResponse = ({ response }: Caught) =>
  Promise.reject(Object.assign(new Error("No."), { response }));

test.each<[string, object]>([
  ["an API key header", { headers: { "X-Api-Key": TOKEN } }],
  ["a vendor's header", { headers: { "X-Vault-Token": TOKEN } }],
  ["a bare token", { data: { token: TOKEN } }],
  ["a cookie", { headers: { cookie: `lang=en; session=${TOKEN}` } }],
  ["a Basic password", { auth: { username: "ada", password: TOKEN } }],
  ["a Basic user without a password", { auth: { username: TOKEN, password: "" } }],
  ["the query", { params: { access_token: TOKEN } }],
  ["a JSON body", { data: { user: { password: TOKEN } } }],
  ["a form", { data: new URLSearchParams({ client_secret: TOKEN }) }],
])("a credential is recognized in %s", async (_, options) => {
  reply = { body: `ada, en: ${TOKEN}` };
  const call = () => post({ headers: {}, ...options });
  for (const each of [call, () => call().catch(onlyResponse)])
    expect(await readCopy(each, readData)).toBe("ada, en: [redacted]");
});

test.each([
  ["authorization_id", "auth_12345678"],
  ["signature_request_id", "fa5c8a0b0f492d76"],
  ["idempotency_key", "order-12345678"],
  ["seatToken", "seat-12345678"],
  ["device_token", "740f4707bebcf74f"],
  ["pageToken", "CiAKGjBpNDd2"],
  ["key", "uploads/2027/a.pdf"],
  ["password", "password"],
])("an echo of the request's %s %s is kept", async (name, value) => {
  reply = { body: value };
  expect(await readCopy(() => post({ data: { [name]: value } }), readData)).toEqual(value);
});

test.each([{ header: { "X-Vault-Token": TOKEN } }, { _data: { password: TOKEN } }])(
  "a credential is recognized where superagent keeps it: %j",
  async (request) => {
    const call = () => onlyResponse({ response: { status: 401, body: `ada: ${TOKEN}`, request } });
    expect(await readCopy(call, (e) => e.response.body)).toBe("ada: [redacted]");
  },
);

test("a wrapper's response is redacted with the credentials of its cause", async () => {
  reply = { body: TOKEN };
  const call = () => kyPost().catch((cause) => Promise.reject({ cause, response: cause.response }));
  expect(await readCopy(call, (e) => e.response.text())).toBe("[redacted]");
});

test("a credential is recognized in an echo of the whole URL or body", async () => {
  const params = { password: 'id:12/3"!@' };
  const echoes = [
    axios.getUri({ url: "/", params }),
    JSON.stringify(params),
    encodeURIComponent(params.password),
  ];
  reply = { body: JSON.stringify(echoes) };
  expect(await readCopy(() => post({ params }), readData)).toEqual([
    "/?password=[redacted]",
    '{"password":"[redacted]"}',
    "[redacted]",
  ]);
});

test.each<Read>([(e) => e, (e) => e.response])(
  "a request in `data` is not stored (%#)",
  async (pick) => {
    reply = { body: "" };
    const call = () =>
      post().catch((e) => Promise.reject({ response: { status: 409 }, data: pick(e) }));
    const printed = inspect(await readCopy(call, (e) => e.data), { depth: null, showHidden: true });
    expect(printed).not.toMatch(/authorization|seats/i);
  },
);

test("thousands of tiny fields do not crowd out the error", async () => {
  const rows = Object.fromEntries(Array.from({ length: 9_000 }, (_, n) => [`r${n}`, "invalid"]));
  reply = { body: JSON.stringify({ ...rows, error: { code: "quota" } }) };
  expect((await readCopy(post, readData)).error).toEqual({ code: "quota" });
});

test("a database whose encoding lacks a body's characters stores it too", async () => {
  const name = `${app.fixture.name}_latin`;
  await app.fixture.rows(
    `create database ${name} template template0 encoding 'WIN1252' locale 'C'`,
  );
  const db = drizzle(app.fixture.url.replace(app.fixture.name, name));
  onTestFinished(async () => {
    await db.$client.end();
    await app.fixture.rows(`drop database ${name}`);
  });
  await migrate(db, { migrationsFolder: "drizzle" });
  const body = { Łódź: "😀\0" };
  reply = { body: JSON.stringify(body) };
  const { flow, seen } = catching(post, false, readData);
  const { spy } = app.fixture;
  await using _worker = await app.start(flow, undefined, db);
  await queue.enqueueNow(db, "flow", "ada");
  await spy.next("job.waits");
  await db.transaction((tx) => queue.send(tx, "approved", "ada", "yes"));
  await spy.next("job.done");
  expect(seen).toEqual([body, body, body]);
  expect(spy.all("step.errored")).toHaveLength(1);
});

test("secret headers keep their type", async () => {
  reply = { body: "", headers: { "set-cookie": ["a=1", "b=2"], "x-auth-token": "t" } };
  expect(
    await readCopy(post, ({ response }) => [
      response.headers["set-cookie"],
      response.headers["x-auth-token"],
    ]),
  ).toEqual([["[redacted]", "[redacted]"], "[redacted]"]);
});

test("the URL of a response is part of the request, and is not kept", async () => {
  reply = { body: "{}" };
  expect(await readCopy(kyPost, (e) => e.response.url)).toBe("");
});

test.each(["application/json", "text/event-stream"])(
  "the first run can read a stream of %s",
  async (type) => {
    reply = { body: "[1]", headers: { "content-type": type } };
    const call = () => fetchPost({ responseType: "stream" });
    const { flow, seen } = catching(call, false, (e) => new Response(e.data).text());
    await replayInKit(flow);
    expect(seen[0]).toBe("[1]");
  },
);

test("a body that is circular, too deep or not JSON keeps its other fields", async () => {
  const circular: Record<string, unknown> = {};
  Object.assign(circular, { left: circular, right: circular });
  const nest = (depth: number): unknown => JSON.parse("[".repeat(depth) + "]".repeat(depth));
  for (const odd of [circular, nest(200), nest(40_000), 1n, new Date(0), new Map([[1, 2]])]) {
    const call = () => Promise.reject({ response: { status: 400, data: { odd, id: 7 } } });
    const { flow, seen } = catching(
      call,
      true,
      (e) => JSON.parse(JSON.stringify(e.response.data)).id,
    );
    await replayInKit(flow);
    expect(seen).toEqual([7, 7]);
  }
});

test("bodies are short once a job's errors total 4 MB, counting those of earlier runs", async () => {
  reply = { body: JSON.stringify({ trace: "x".repeat(98_000), id: "seat_42" }) };
  await using _worker = await app.start(async ({ step }) => {
    const seen = [];
    for (let n = 0; n < 45; n++) {
      if (n === 30) await step.waitFor("approved", "ada");
      const { cause }: Caught = await step(`ship ${n}`, async () => void (await post()), {
        maxAttempts: 1,
      }).catch((e) => e);
      seen.push(
        `${cause.response.data.id} ${Math.round(cause.response.data.trace.length / 1_000)} kB`,
      );
    }
    return seen;
  });
  const id = await app.enqueue();
  await app.fixture.spy.next("job.waits");
  await app.approve();
  expect(await app.result(id)).toEqual([
    ...Array(41).fill("seat_42 98 kB"),
    ...Array(4).fill("seat_42 2 kB"),
  ]);
});
