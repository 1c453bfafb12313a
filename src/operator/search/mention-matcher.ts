/**
 * Decides whether a job mentions a text: each word whole in one of its values, ignoring case.
 *
 * PostgreSQL's idea of a letter and of its case depends on the database's locale. So it only
 * selects candidates, with patterns that are plain ASCII, and JavaScript decides.
 */
import { isObject } from "../../base/options.js";
import { pgTextArray } from "../../db/statements/statement.js";
import type { SoughtValue } from "./copied-text.js";

/** A value that mentions a text. */
export interface Mention {
  /** Such as `items[0].sku`, or `payload` if the payload is a single value. */
  readonly path: string;
  /** A long value is cut to the part around the match. */
  readonly value: string;
}

/** These scripts do not set off a name or a number with spaces, so each character is a word. */
const UNSPACED = String.raw`[\p{scx=Han}\p{scx=Hira}\p{scx=Kana}\p{sc=Hang}\p{sc=Thai}]`;
const WORD_CHARACTER = String.raw`(?:(?!${UNSPACED}(?<!\p{sc=Zinh}))[\p{L}\p{N}\p{M}])`;
/** The "T" and the "Z" of a timestamp separate its parts. */
const IN_TIMESTAMP = String.raw`(?=T\d)(?<=\d-\d\d)|(?<=\d-\d\dT)|(?=Z)(?<=:\d\d(?:\.\d+)?)`;
/** One expression for all words, since its classes take 5 ms to compile. */
const BOUNDARY = new RegExp(`(?<!${WORD_CHARACTER})|(?!${WORD_CHARACTER})|${IN_TIMESTAMP}`, "iuy");

function isBoundary(value: string, at: number): boolean {
  BOUNDARY.lastIndex = at;
  return BOUNDARY.test(value);
}

/** Returns a function that finds where a value has the text as whole words, or -1. */
function createFinder(text: string): (value: string) => number {
  const spellings = listSpellings(text).map((each) =>
    escapePattern(each).replaceAll(GAP, "[ \\n\\r\\t]+"),
  );
  // A lookahead, so that a match inside a word does not hide one that overlaps it.
  const pattern = new RegExp(`(?=(${spellings.join("|")}))`, "giu");
  return (value) => {
    for (const { index, 1: found = "" } of value.matchAll(pattern))
      if (
        (text.startsWith("…") || isBoundary(value, index)) &&
        (text.endsWith("…") || isBoundary(value, index + found.length))
      )
        return index;
    return -1;
  };
}

export const escapePattern = (text: string): string =>
  text.replaceAll(/[$()*+.?[\\\]^{|}]/g, "\\$&");

/** An ellipsis stands for the rest of a word, since our pages cut long values with one. */
function listSpellings(typed: string): readonly string[] {
  const text = typed.replace(/(?<=.)…$/s, "").replace(/^…(?=.)/s, "");
  const timestamp = text.replace(/(?<=\d-\d\d) (?=\d)/, "T");
  return [...new Set([text, text.normalize("NFC"), text.normalize("NFD"), timestamp])];
}

/** Pages show any white space between two words as one space. */
const GAP = /(?<=\S) (?=\S)/g;
const DECIMAL = /^-?\d+\.\d+$/;
const trimZeros = (text: string): string =>
  DECIMAL.test(text) ? text.replace(/(?:\.|(?<=[1-9]))0+$/, "") : text;

/** Such a word may instead name the field in which another was found, as in `order 8812`. */
const LABEL = /^[\p{L}_]+$/u;
const hasLabel = (text: string, label: string): boolean =>
  text.toLowerCase().includes(label.toLowerCase());

/**
 * Returns a function that looks for all these values in some JSON documents. It reports the first
 * value that has one of them.
 */
export function createMatcher(
  sought: readonly SoughtValue[],
): (...jsons: string[]) => Mention | undefined {
  const finders = sought.map(({ label, text }) => {
    const find = createFinder(text);
    return ({ path, value }: Mention): number => {
      const at = trimZeros(value) === trimZeros(text) ? 0 : find(value);
      return at >= 0 && hasLabel(`${path} ${value}`, label) ? at : -1;
    };
  });
  return (...jsons) => {
    const found = jsons
      .flatMap(listValues)
      .map((each) => ({ ...each, starts: finders.map((find) => find(each)) }))
      .filter(({ starts }) => starts.some((at) => at >= 0));
    const hasAll = sought.every(({ text }, nth) =>
      found.some(
        ({ path, starts }) => starts[nth] !== -1 || (LABEL.test(text) && hasLabel(path, text)),
      ),
    );
    const [first] = hasAll ? found : [];
    return (
      first && { path: cut(first.path, 0), value: cut(first.value, Math.max(...first.starts)) }
    );
  };
}

function listValues(json: string): readonly Mention[] {
  const values: Mention[] = [];
  // A stack, since a payload can be nested more deeply than calls can.
  const stack: [string, unknown][] = [["", JSON.parse(quoteNumbers(json))]];
  for (let next = stack.pop(); next !== undefined; next = stack.pop()) {
    const [path, value] = next;
    if (isObject(value))
      for (const [key, member] of Object.entries(value).toReversed())
        stack.push([
          Array.isArray(value) ? `${path}[${key}]` : `${path && `${path}.`}${key}`,
          member,
        ]);
    else values.push({ path: path || "payload", value: String(value) });
  }
  return values;
}

/** JavaScript would round a long id to its neighbour's. */
const quoteNumbers = (json: string): string =>
  json.replaceAll(/"[^"\\]*(?:\\.[^"\\]*)*"|([-\d.]+)/g, (all, number) =>
    number === undefined ? all : `"${all}"`,
  );

/** Keeps about 80 characters, which start a little before `at`. */
function cut(text: string, at: number): string {
  const start = at > 30 ? at - 20 : 0;
  const part = text.slice(start, start + 80).replaceAll(/\p{Cs}/gu, "");
  return `${start > 0 ? "…" : ""}${part}${start + 80 < text.length ? "…" : ""}`;
}

/** No later code point has an upper or a lower case. */
const LAST_CASED_CODE_POINT = 0x1e943;
let casedCharacters: string | undefined;

function caseVariantsPattern(character: string): string {
  casedCharacters ??= Array.from({ length: LAST_CASED_CODE_POINT + 1 }, (_, code) =>
    String.fromCodePoint(code),
  )
    .join("")
    .replaceAll(/\P{Cased}+/gu, "");
  const variants = casedCharacters.match(new RegExp(escapePattern(character), "giu"));
  const codes = (variants ?? [character]).map((each) => Number(each.codePointAt(0)).toString(16));
  return `[${codes.map((code) => `\\U${code.padStart(8, "0")}`).join("")}]`;
}

/** More words would select few other candidates, and each costs a pass over the text. */
const MAX_PATTERNS = 8;

/**
 * Regular expressions for PostgreSQL that all match the text of a job that mentions the values, and
 * of few others. Outside UTF-8, code points mean other characters, so only ASCII is compared.
 */
export function candidatePatterns(
  sought: readonly SoughtValue[],
): Record<"utf8_patterns" | "ascii_patterns", string> {
  const longest = sought.toSorted((a, b) => b.text.length - a.text.length).slice(0, MAX_PATTERNS);
  const toPatterns = (toClass: (character: string) => string): string =>
    pgTextArray(longest.map(({ text }) => toPattern(text, toClass)));
  return {
    utf8_patterns: toPatterns(caseVariantsPattern),
    ascii_patterns: toPatterns((each) => (each > "~" ? "[^ -~]+" : caseVariantsPattern(each))),
  };
}

function toPattern(text: string, toClass: (character: string) => string): string {
  const mayGoOn = text.endsWith("…") || DECIMAL.test(text) || LABEL.test(text);
  const patterns = listSpellings(trimZeros(text)).map((spelling) => {
    // The end of a long text is selective enough, and keeps the expression small.
    const characters = Array.from(spelling).slice(-100);
    const endsWord = /[\dA-Za-z]$/.test(spelling) && !mayGoOn;
    const classes = characters.map((each) => {
      if (each === " ") return String.raw`(?:\s|\\[nrt])+`;
      // A payload has these as escapes, and the other values as they are.
      return /["\\\p{Cc}]/u.test(each) ? ".{1,6}" : toClass(each);
    });
    return classes.join("") + (endsWord ? "(?:[^0-9A-SU-Ya-z]|$)" : "");
  });
  return patterns.join("|");
}
