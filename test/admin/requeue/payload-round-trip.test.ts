import { sql } from "drizzle-orm";
import { createQueue, defineJob, migratePayload } from "drizzle-queue";
import { createAdmin, type QueueAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { parseTypedJson, protectNumbers, toSanitizedJson } from "../../../src/admin/json-text.js";
import { assertNothingLost } from "../../../src/admin/requeue/typed-input.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    any: defineJob({ payload: z.unknown() }),
    nothing: defineJob({ payload: z.void() }),
    dated: defineJob({ payload: z.iso.datetime() }),
    cents: defineJob({ payload: z.number().transform((euros) => euros * 100) }),
    invoice: defineJob({
      payload: z.object({
        vatRate: z.number().default(19),
        copies: z.int().catch(1),
        lines: z.array(z.object({})).optional(),
      }),
    }),
    mail: defineJob({
      payload: migratePayload({
        from: z.object({ email: z.string() }),
        to: z.object({ to: z.array(z.string()) }),
        migrate: ({ email }) => ({ to: [email] }),
      }),
    }),
  },
});
const admin: QueueAdmin = createAdmin({ queue });
const browser = browse(fixture, { queue, allow: ["edit-payload", "enqueue"], showPayloads: true });

async function insert(name: string, json: string): Promise<number> {
  const { id } = await queue.enqueueNow(db, "any", null);
  await db.execute(
    sql`update queue_jobs set name = ${name}, payload = ${json}::text::jsonb where id = ${id}`,
  );
  await admin.cancel(db, id);
  return id;
}

const cli = async (line: string): Promise<string> =>
  (await runInProcess(line.split(" "), fixture.url)).output;
const copy = (text: string, pattern: RegExp): string =>
  String(pattern.exec(text)?.[1]).replaceAll("&quot;", '"');

const readDisplays = async (id: number, name: string): Promise<readonly string[]> => [
  copy(await cli(`job ${id} --payload`), /^ {2}payload {2}(.*)/m),
  copy(await cli(`job ${id} --payload --json`), /"payload":(.*),\s*"result"/s),
  copy((await browser.get(`/jobs/${id}`)).body, /id="payload".*?<pre.*?>(.*?)<\/pre>/s),
  copy(
    (await browser.get(`/edit-payload?job=${id}&name=${name}`)).body,
    /<textarea.*?>(.*?)<\/textarea>/s,
  ),
];

test.for<[string, string, string?]>([
  [
    "any",
    JSON.stringify({ "a  b": "ö   \u00A0\r\n\t\u202E\u2068\uFFFD\u007F שלום 👩‍💻\u{E0067}" }),
  ],
  ["any", '{"ids": [1, 9007199254740993, 9007199254740992], "third": 0.33333333333333333333}'],
  ["nothing", "null"],
  ["cents", "49"],
  ["dated", '"2030-01-01T01:00:00+01:00"', '"2030-01-01T00:00:00Z"'],
  ["mail", '{"email": "ada"}', '{"to": ["ada"]}'],
])("payload %# (%s) survives every display", async ([name, json, expected = json]) => {
  for (const text of await readDisplays(await insert(name, json), name)) {
    const id = await insert(name, json);
    await browser.post(`/edit-payload?job=${id}&name=${name}`, {
      payload: text.replaceAll("\n", "\r\n"),
    });
    const query = `select status, payload = '${expected}' as same from queue_jobs where id = ${id}`;
    expect(await fixture.rows(query), text).toEqual([{ status: "queued", same: true }]);
  }
});

test("protected JSON is displayed as it was stored, whatever its numbers and strings", () => {
  let seed = 1;
  const next = (limit: number): number => (seed = (seed * 48_271) % 2_147_483_647) % limit;
  const digits = () => Array.from({ length: next(30) }, () => next(10)).join("");
  const number = () => `${next(2) ? "-" : ""}${1 + next(9)}${digits()}`.slice(0, 21);
  const leaves = [
    number,
    () => `0.${1 + next(9)}${digits()}1`,
    () => JSON.stringify(`${["", '"', "\\", '"\\u0000'][next(4)]}${number()}${next(2) ? '"' : ""}`),
  ];
  for (let round = 0; round < 500; round += 1) {
    const [a, b, c] = [0, 1, 2].map(() => leaves[next(3)]?.());
    const json = `[${a},{"k${digits()}":[${b}]},${c}]`;
    expect(toSanitizedJson(JSON.parse(protectNumbers(json)), 0)).toBe(json);
  }
});

test("a payload with 8,000 levels is shown whole, and can be replaced", async () => {
  const json = `${'{"a":[1,'.repeat(4_000)}null${"]}".repeat(4_000)}`;
  const id = await insert("any", json);
  for (const text of await readDisplays(id, "any")) expect(text.trim() === json).toBe(true);
  expect(await admin.requeue(db, id, { payload: 1 })).toBe("requeued");
});

test.for([
  ['{"vatrate": 7, "lines": [{"sku": 1}]}', /vatrate is not in the schema.*lines\.0\.sku is not/],
  ['{"copies": "two"}', /copies would become 1/],
  ['{"vatRate": 7, "vatRate": 19}', /vatRate\S+ twice/],
  ['{"vatRate": 9007199254740993}', /reads as 9007199254740992/],
  ['{"vatRate": 1e999}', /reads as Infinity/],
  ['"K\uFFFDln"', /wrong encoding/],
] as const)("the forms refuse %s", async ([payload, message]) => {
  const id = await insert("invoice", "{}");
  for (const path of [`/edit-payload?job=${id}&name=invoice`, "/enqueue?name=invoice"])
    expect((await browser.post(path, { payload })).text).toMatch(message);
  expect(await fixture.rows("select payload from queue_jobs")).toEqual([{ payload: {} }]);
});

test("the API names a new field that would be dropped, but not one copied from the job", async () => {
  const id = await insert("invoice", '{"retired": 1}');
  const typo = admin.requeue(db, id, { payload: { retired: 1, vatrate: 7 } });
  await expect(typo).rejects.toMatchObject({
    code: "INVALID_PAYLOAD",
    issues: [{ path: ["vatrate"] }],
  });
  expect(await admin.requeue(db, id, { payload: { retired: 1, vatRate: 7 } })).toBe("requeued");
});

test.for([
  ["[1.50, 1E3, -0.0, 0.1, 1e21]", z.array(z.number())],
  ['[{"a": "a"}, {"a": "\\":1e999"}]', z.unknown()],
  ['" Ada"', z.string().trim().toLowerCase()],
  ['"2030-01-01"', z.coerce.date()],
  [
    '{"old": 1}',
    z.preprocess((v) => ({ new: Object(v).old ?? Object(v).new }), z.object({ new: z.int() })),
  ],
] as const)("%s loses nothing", ([text, schema]) => {
  expect(() => assertNothingLost("Payload", schema, parseTypedJson("Payload", text))).not.toThrow();
});
