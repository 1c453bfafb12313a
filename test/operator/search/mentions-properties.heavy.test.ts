/** Random searches of payloads. Each compiles a large regular expression, which keeps a core busy. */

import { createAdmin } from "drizzle-queue/admin";
import fc from "fast-check";
import { afterAll, expect, test } from "vitest";
import { listSoughtValues } from "../../../src/operator/search/copied-text.js";
import { createMatcher } from "../../../src/operator/search/mention-matcher.js";
import { findMentions } from "../../../src/operator/search/mentions.js";
import { queue } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { SEED } from "../../support/seed.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const ALL = { name: undefined, before: Number.MAX_SAFE_INTEGER, limit: 1_000, budgetMs: Infinity };
const admin = createAdmin({ queue });
const find = (text: string) =>
  findMentions({ admin, db: fixture.db, tables: queue.tables }, queue.jobs, {
    ...ALL,
    text: JSON.stringify(text),
    filters: {},
    hasPayloads: true,
  });

test("a payload's JSON finds it, wherever a preview has cut it off", () => {
  const text = fc.string({
    unit: fc.constantFrom(...Array.from('aé1 .:="\\\n{[<…')),
    maxLength: 6,
  });
  const value = fc.oneof(text, fc.integer(), fc.boolean(), fc.array(text, { maxLength: 2 }));
  const rest = fc.dictionary(
    text.map((key) => `k${key}`),
    value,
  );
  const property = fc.property(rest, fc.nat(80), (fields, length) => {
    const json = JSON.stringify({ id: 7, ...fields });
    const preview = json.length > 9 + length ? `${json.slice(0, 9 + length)}…` : json;
    expect(createMatcher(listSoughtValues(preview))(json)).toBeDefined();
  });
  fc.assert(property, { seed: SEED, numRuns: 500 });
});

test("finds the same jobs as a plain search of their values", async () => {
  const letters = Array.from("aAnéÉяЯ𐐀𐐨18");
  const unit = fc.constantFrom(...letters, ...Array.from(" -_.%*[\\\"'\n\u0001😀田"));
  const word = (maxLength: number) => fc.string({ unit, minLength: 1, maxLength });
  const isJoined = (a = "", b = ""): boolean =>
    [a, b].every((each) => letters.includes(each) || /\d/.test(each));
  const mentions = (value: string, text: string): boolean => {
    const shown = /^\S \S$/u.test(text) ? value.replaceAll(/[ \n]+/g, " ") : value;
    const [all, part] = [Array.from(shown.toLowerCase()), Array.from(text.toLowerCase())];
    return all.some(
      (_, at) =>
        part.every((each, nth) => each === all[at + nth]) &&
        !isJoined(all[at - 1], part[0]) &&
        !isJoined(part.at(-1), all[at + part.length]),
    );
  };
  const values = fc.sample(fc.tuple(word(9), word(9), fc.integer({ min: -20, max: 200 })), 900);
  const payloads = values.map(([a, b, n]) => JSON.stringify({ a, [b]: { list: [b, n] }, aa: a }));
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload)
     select 'default', 'report', unnest($1::jsonb[]) returning id::int`,
    [payloads],
  );
  const property = fc.asyncProperty(word(3), async (text) => {
    const expected = rows.filter((_, nth) => values[nth]?.some((v) => mentions(String(v), text)));
    expect((await find(text)).jobs.map(({ id }) => ({ id }))).toEqual(expected.toReversed());
  });
  await fc.assert(property, { numRuns: 150 });
});
