import fc from "fast-check";
import { expect, test } from "vitest";
import {
  joinTerms,
  parseSearch,
  printSearch,
  printTerm,
  quote,
  type Term,
} from "../../../src/operator/search/grammar.js";
import { SEED } from "../../support/seed.js";

const unit = fc.constantFrom(
  ...Array.from("a1 ,.:=\"'“\\<é😀\n\u00a0\u202e"),
  "status:",
  "name:a ",
);
const awkward = fc.string({ unit, minLength: 1, maxLength: 6 });
const term = (field: Term[0], value: fc.Arbitrary<string>) =>
  value.map((each): Term => [field, each]);
const terms = fc.tuple(
  term("status", fc.constantFrom("failed", "done")),
  term("name", awkward),
  term("queue", awkward),
  term("limitKey", awkward),
  term(
    "tag",
    fc.tuple(fc.oneof(fc.constant("tenant"), awkward), awkward).map((pair) => pair.join("=")),
  ),
  term("since", fc.constantFrom("2h", "02:00", "2030-01-05 02:00:00.250 UTC")),
  term(
    "where",
    awkward.map((value) => `a.${quote(value)}=${quote(value)}`),
  ),
);
const word = fc.oneof(
  fc.constantFrom(
    "8812",
    "14:00",
    "INV-7",
    "user:7",
    "YQ==",
    "a=b",
    "name:",
    "failed",
    'tenant:"a":k',
    "o'b",
  ),
  awkward.map(quote),
);

test("filters and words keep their meaning in any order, and print as what was read", () => {
  const searches = fc.tuple(
    terms.chain((all) => fc.subarray(all)),
    fc.array(word, { maxLength: 3 }),
  );
  const typed = searches.chain(([filters, words]) => {
    const parts = [...filters, ...words];
    return fc.shuffledSubarray(parts, { minLength: parts.length });
  });
  const property = fc.property(typed, (parts) => {
    const search = parseSearch(
      parts.map((part) => (typeof part === "string" ? part : printTerm(part))).join(" "),
    );
    expect(search).toEqual({
      filters: joinTerms(parts.filter((part) => typeof part !== "string")),
      text: parts.filter((part) => typeof part === "string").join(" "),
    });
    expect(parseSearch(printSearch(search))).toEqual(search);
  });
  fc.assert(property, { seed: SEED, numRuns: 2_000 });
});

test.each([
  ["State:Canceled, NAME:a", { status: "cancelled", name: "a" }, ""],
  ["tenant:“Big Corp” x queue:'bulk mails'", { tag: "tenant=Big Corp", queue: "bulk mails" }, "x"],
  ['tag:city="New York"', { tag: "city=New York" }, ""],
  ["payload.a=1 payload:b=2", { where: "a=1 b=2" }, ""],
  ["since:2030-01-05 14:00 +01:00 7", { since: "2030-01-05 14:00 +01:00" }, "7"],
  ["since:2030-01-05 8812", { since: "2030-01-05" }, "8812"],
  ["retrying:true", { retrying: "true", status: "queued" }, ""],
  ["Error: a name: b", {}, "Error: a name: b"],
  ["“a status:failed b”", {}, "“a status:failed b”"],
  ['{"a": "b status:failed c"}', {}, '{"a": "b status:failed c"}'],
  ["username:a https://x/?a=name:b", {}, "username:a https://x/?a=name:b"],
])("%s", (typed, filters, text) => {
  expect(parseSearch(typed)).toEqual({ filters, text });
});
