/** Which payloads mention a text, and how much one scan reads. */

import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, onTestFinished, test } from "vitest";
import type { PgExecutor } from "../../../src/db/executor.js";
import { createMatcher } from "../../../src/operator/search/mention-matcher.js";
import { findMentions, type MentionRequest } from "../../../src/operator/search/mentions.js";
import { queue } from "../../dashboard/fixture.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { migrationsFolder } from "../../support/migrations.js";
import { queryRows } from "../../support/roles.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const INSERT = `insert into queue_jobs (queue, name, payload)
  select 'default', 'report', unnest($1::jsonb[]) returning id::int`;
const ALL = { before: Number.MAX_SAFE_INTEGER, limit: 1_000, budgetMs: Infinity };
const admin = createAdmin({ queue });
const find = (text: string, more: Partial<MentionRequest> = {}, db: PgExecutor = fixture.db) =>
  findMentions({ admin, db, tables: queue.tables }, queue.jobs, {
    ...ALL,
    text: JSON.stringify(text),
    filters: {},
    hasPayloads: true,
    ...more,
  });

test.each([
  ["8812", '{"order":{"id":8812}}', "order.id: 8812"],
  ["8812", '{"items":[{},{"ref":"ORD-8812"}]}', "items[1].ref: ORD-8812"],
  ["8812", '"ord_8812"', "payload: ord_8812"],
  ["8812", '["a\\n8812"]', "[0]: a\n8812"],
  ["8812", '["\\u00018812"]', "[0]: \u00018812"],
  ["8812", '["注文8812番"]', "[0]: 注文8812番"],
  ["8812", '[88120, 18812, "a8812", "8812é", {"8812": 1}]', undefined],
  ["9007199254740993", "[9007199254740992, 9007199254740993]", "[1]: 9007199254740993"],
  ["PAT@example.com", '{"to":"Pat <pat@Example.com>"}', "to: Pat <pat@Example.com>"],
  ["pat@example.com", '["spat@example.com", "pat@exampleXcom"]', undefined],
  ["@example.com", '["pat@example.com"]', "[0]: pat@example.com"],
  ["müller", '["MÜLLER"]', "[0]: MÜLLER"],
  ["ΟΔΟΣ", '["οδος"]', "[0]: οδος"],
  ["田中", '["田中太郎"]', "[0]: 田中太郎"],
  ["n", '["a\\n"]', undefined],
  ['a"b\\c', '["A\\"B\\\\C"]', '[0]: A"B\\C'],
  ["a%_(.*", '["ab_(.*", "a%x(.*", "a%_(x", "a%_(.*"]', "[3]: a%_(.*"],
  [
    "x",
    `["${"😀".repeat(50)} x  ${"😀".repeat(50)}"]`,
    `[0]: …${"😀".repeat(9)} x  ${"😀".repeat(28)}…`,
  ],
  ["é".repeat(999), `"${"É".repeat(999)}"`, `payload: ${"É".repeat(80)}…`],
])("case %#: finds a whole word, and reports its field", async (text, json, expected) => {
  await fixture.rows(INSERT, [[json]]);
  const [job] = (await find(text)).jobs;
  expect(job && `${job.mention.path}: ${job.mention.value}`).toBe(expected);
});

test.each([
  ["2027-01-05", '"2027-01-05T10:30:00.000Z"', '"2027-01-051"'],
  ["2027-01-05 10:30", '"2027-01-05T10:30:00Z"', '"2027-01-05T10:31:00Z"'],
  ["10:30:00", '"2027-01-05T10:30:00Z"', '"T10:30:00Z"'],
  ["19.90", "19.9", "19.95"],
  ["19.9", "19.90", "119.9"],
  ["20.00", "20", "20.5"],
  ["Jose\u0301", '"JOSÉ"', '"Jose"'],
  ["José", '"jose\\u0301"', '"Josè"'],
  ["<pat@example.com>,", '"pat@example.com"', '"spat@example.com"'],
  ["Pat Lee <pat@example.com>", '"pat@example.com"', '"Pat Lee"'],
  ["mailto:pat@example.com?subject=Hi", '"pat@example.com"', '"mailto"'],
  ["“order 8812”", '"Order 8812"', "8812"],
  ["'user:7'", '"user:7"', '{"user":7}'],
  ["user:7", '"user:7"', '{"size":7}'],
  ["order:8812", '{"orderId":8812}', '{"cents":8812}'],
  ["items.sku=a7", '{"items":[{"sku":"A7"}]}', '{"id":"A7"}'],
  ['name="Ada King"', '{"name":"Ada King"}', '{"name":"Ada"}'],
  ["https://a.example/b?c=1&d=2", '"https://a.example/b?c=1&d=2"', '{"c":1,"d":2}'],
  ['"to": "a@b.c",', '{"to":"a@b.c"}', '{"from":"a@b.c"}'],
  ['{"a": 1, "b": {"c": "x y"}}', '{"a":1,"b":{"c":"x y"}}', '{"a":2,"b":{"c":"x y"}}'],
  ['"a b"', '"a \\n b"', '"b a"'],
  ["Ada King", '{"last":"King","first":"Ada"}', '{"first":"Ada","tracking":1}'],
  ["order 8812", '{"cents":8812,"orderId":8812}', '{"cents":8812,"orderId":1}'],
  ["Order: #8812", '"order 8812"', '"order"'],
  ["(8812),", "8812", "88120"],
  ["…ddle of a wo…", '"middle of a word"', '"middle of a sword"'],
  ["Loading……", '"Loading… done"', '"Loading"'],
  ["……and so", '"wait…and so"', '"and so"'],
  ['{"to":"……', '{"to":"…"}', '{"to":"a"}'],
])("%j finds %s, and not %s", async (typed, match, other) => {
  const [row] = await fixture.rows<{ id: number }>(INSERT, [[match, other]]);
  const { jobs } = await find("", { text: typed });
  expect(jobs.map(({ id }) => id)).toEqual([row?.id]);
});

test("searches a payload that is nested more deeply than calls can be", () => {
  expect(
    createMatcher([{ label: "", text: "7" }])(`${"[".repeat(50_000)}7${"]".repeat(50_000)}`)?.value,
  ).toBe("7");
});

test.each(DRIVERS)("on $driver, pages list each match once, newest first", async ({ open }) => {
  const app = open(fixture.url);
  onTestFinished(() => app.close());
  // Some matches are the last row of a scan, and the table ends with one.
  const rows = await fixture.rows<{ id: number; payload: number }>(
    `insert into queue_jobs (queue, name, payload)
     select 'default', 'report', to_jsonb(n % 2500) from generate_series(1, 20000) as n returning id::int, payload`,
  );
  const expected = rows.filter(({ payload }) => payload === 1).map(({ id }) => id);
  for (const limit of [3, 50]) {
    const ids: number[] = [];
    for (let before: number | undefined = ALL.before; before !== undefined; ) {
      const page = await find("1", { before, limit, budgetMs: 0 }, app.db);
      expect(page.jobs.length).toBeLessThanOrEqual(Math.min(limit, 4));
      ids.push(...page.jobs.map(({ id }) => id));
      before = page.reached?.id;
    }
    expect(ids).toEqual(expected.toReversed());
  }
});

test("a scan stops after 4 MB of compressed payloads, even with stale statistics", async () => {
  await fixture.rows("analyze queue_jobs");
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload)
     select 'default', 'report', to_jsonb(repeat('a', 100000)) from generate_series(1, 600) returning id::int`,
  );
  await fixture.db.transaction(async (tx) => {
    const countRowsRead = async (): Promise<number> => {
      const [row] = await queryRows(
        tx,
        "select seq_tup_read + idx_tup_fetch as read from pg_stat_xact_user_tables where relname = 'queue_jobs'",
      );
      return Number(row?.["read"]);
    };
    const earlier = await countRowsRead();
    expect((await find("b", { budgetMs: 0 }, tx)).reached?.id).toBe(rows.at(-40)?.id);
    // The window function reads one row ahead.
    expect((await countRowsRead()) - earlier).toBeLessThanOrEqual(41);
  });
});

test.each(["UTF8", "LATIN1", "WIN1252", "SQL_ASCII"])(
  "ignores case outside ASCII in a database with %s and the C locale",
  async (encoding) => {
    const name = `${fixture.name}_${encoding.toLowerCase()}`;
    await fixture.rows(
      `create database ${name} template template0 encoding '${encoding}' locale 'C'`,
    );
    const db = drizzle(fixture.url.replace(fixture.name, name));
    onTestFinished(async () => {
      await db.$client.end();
      await fixture.rows(`drop database ${name}`);
    });
    await migrate(db, { migrationsFolder });
    await db.$client.query(INSERT, [['"MÜLLER"', '"Möller"', '"ÿ"']]);
    const values = async (text: string) =>
      (await find(text, {}, db)).jobs.map(({ mention }) => mention.value);
    expect(await values("müller")).toEqual(["MÜLLER"]);
    expect(await values("Ÿ")).toEqual(["ÿ"]);
    expect(await values("→")).toEqual([]);
  },
);

test("a word is found behind a longer one that overlaps it", () => {
  const find = createMatcher([{ label: "", text: "a-a" }]);
  expect([find('"ba-a-a"')?.value, find('"ba-ab"')]).toEqual(["ba-a-a", undefined]);
});
