/**
 * Decides whether a payload mentions a text: as whole words in one of its values, ignoring case.
 *
 * PostgreSQL's idea of a letter and of its case depends on the database's locale. So it only
 * selects candidates, with patterns that are plain ASCII, and JavaScript decides.
 */
import { isObject } from "../../base/options.js";

/** The first value of a payload that mentions a text. */
export interface Mention {
  /** Such as `items[0].sku`, or `payload` if the payload is a single value. */
  readonly path: string;
  /** A long value is cut to the part around the match. */
  readonly value: string;
}

/** These scripts do not set off a name or a number with spaces, so each character is a word. */
const UNSPACED = String.raw`[\p{scx=Han}\p{scx=Hira}\p{scx=Kana}\p{sc=Hang}\p{sc=Thai}]`;
const WORD_CHARACTER = String.raw`(?:(?!${UNSPACED}(?<!\p{sc=Zinh}))[\p{L}\p{N}\p{M}])`;
const BOUNDARY = `(?:(?<!${WORD_CHARACTER})|(?!${WORD_CHARACTER}))`;

export const escapePattern = (text: string): string =>
  text.replaceAll(/[$()*+.?[\\\]^{|}]/g, "\\$&");

/** Returns a function that looks for `text` in a payload, which is given as JSON. */
export function createMatcher(text: string): (json: string) => Mention | undefined {
  const pattern = new RegExp(BOUNDARY + escapePattern(text) + BOUNDARY, "iu");
  return (json) => {
    // A stack, since a payload can be nested more deeply than calls can.
    const stack: [string, unknown][] = [["", JSON.parse(quoteNumbers(json))]];
    for (let next = stack.pop(); next !== undefined; next = stack.pop()) {
      const [path, value] = next;
      if (isObject(value)) {
        for (const [key, member] of Object.entries(value).toReversed())
          stack.push([path + (Array.isArray(value) ? `[${key}]` : `.${key}`), member]);
        continue;
      }
      const at = String(value).search(pattern);
      if (at >= 0)
        return {
          path: cut(path.replace(/^\./, "") || "payload", 0),
          value: cut(String(value), at),
        };
    }
    return undefined;
  };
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

/**
 * Regular expressions for PostgreSQL that match the JSON of every payload that mentions `text`, and
 * of few others. Outside UTF-8, code points mean other characters, so only ASCII is compared.
 */
export function candidatePatterns(text: string): Record<"utf8_pattern" | "ascii_pattern", string> {
  // The end of a long text is selective enough, and keeps the expression small.
  const characters = Array.from(JSON.stringify(text).slice(1, -1)).slice(-100);
  const end = /[\dA-Za-z]$/.test(text) ? "(?:[^0-9A-Za-z]|$)" : "";
  const loose = characters.map((each) => (each > "~" ? "[^ -~]+" : caseVariantsPattern(each)));
  return {
    utf8_pattern: characters.map(caseVariantsPattern).join("") + end,
    ascii_pattern: loose.join("") + end,
  };
}
