import fc from "fast-check";
import { expect, test } from "vitest";
import { parseSearchText } from "../../src/dashboard/jobs/search-text.js";

const parse = (text: string, showPayloads = true) =>
  parseSearchText(text, {
    defined: { names: ["report", "send-webhook", "sendInvoice"], queues: ["mails"] },
    showPayloads,
    hasTag: (tag) => Promise.resolve(["tenant=acme", "tenant=7", "order=1"].includes(tag)),
  });

const quote = (text: string): string => `"${text.replaceAll(/["\\]/g, String.raw`\$&`)}"`;
const awkward = fc.string({ unit: fc.constantFrom(...Array.from('a1 ,.:="\\<é😀')), minLength: 1 });

/** A word, with the field and the value that it means. */
const term = fc.oneof(
  fc.constantFrom(
    ["report", "name", "report"],
    ["webhook", "name", "send-webhook"],
    ["invoice", "name", "sendInvoice"],
    ["retrying", "retrying", "true"],
    ["mails", "queue", "mails"],
    ["failed", "status", "failed"],
    ["State:done", "status", "done"],
    ["acme", "tag", "tenant=acme"],
    ["tenant:7", "tag", "tenant=7"],
    ["order=1", "tag", "order=1"],
    ["payload.order=1", "where", "order=1"],
    ["until:02:00", "until", "02:00"],
  ),
  fc
    .tuple(fc.constantFrom("name", "queue", "tag", "limitKey", "enqueuedSince"), awkward)
    .map(([field, value]) => [`${field}:${quote(value)}`, field, value]),
  fc
    .tuple(
      fc.constantFrom("''", "“”", "‘’", "„“", "«»", "``"),
      fc.constantFrom("a", "a b", "o'b", 'a"b'),
    )
    .map(([[open, close], value]) => [`tenant:${open}${value}${close}`, "tag", `tenant=${value}`]),
  awkward.map((value) => [`a.b=${quote(value)}`, "where", `a.b=${quote(value)}`]),
);
const terms = fc.array(term, { maxLength: 8 });

test("each word keeps its meaning, whatever surrounds it", () =>
  fc.assert(
    fc.asyncProperty(terms, fc.constantFrom(" ", ", ", "\t "), async (all, gap) => {
      expect(await parse(all.map(([word]) => word).join(gap))).toEqual(
        all.map((each) => each.slice(1)),
      );
    }),
  ));

test("a word that is no filter is never dropped, which would widen the list", () =>
  fc.assert(
    fc.asyncProperty(
      terms,
      fc.nat(8),
      fc.constantFrom("7", "INV-7", "user:7", "YQ==", "send", "name:"),
      async (all, at, key) => {
        expect(
          await parse(
            all
              .map(([word]) => word)
              .toSpliced(at, 0, key)
              .join(" "),
          ),
        ).toBeUndefined();
      },
    ),
  ));

test("with hidden payloads, no text is guessed to be a payload filter", () =>
  fc.assert(
    fc.asyncProperty(awkward, awkward, async (left, right) => {
      expect((await parse(`${left}=${right}`, false))?.flat() ?? []).not.toContain("where");
    }),
  ));
