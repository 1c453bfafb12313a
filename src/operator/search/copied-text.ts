/** Reads text as people copy it from our pages, a terminal or a mail, and as they mistype it. */

/** The content of a JSON string. */
const STRING = String.raw`(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[\da-fA-F]{4})*`;
const JSON_MEMBERS = new RegExp(
  String.raw`(?:"(${STRING})"\s*:\s*)?(?:"(${STRING})(?:"|(\\[^"]*…)?$)|([\w.-]+…?))?`,
  "g",
);

export const JSON_STRING = `"${STRING}"`;
/** Only double quotes have escapes. Phones and word processors type the others. */
export const QUOTED = String.raw`${JSON_STRING}|['\x60“‘„«].+?['\x60”’“»]`;
const IS_QUOTED = new RegExp(`^(?:${QUOTED})$`);
const IS_JSON = new RegExp(String.raw`^${JSON_STRING}\s*:|^[{[]`);
const WORDS = new RegExp(String.raw`(?:[^\s"=:]+[=:])?(?:${QUOTED})(?![^\s,;.])|\S+`, "g");

/** Returns a text that is not in quotes as it is. */
export function unquote(text: string): string {
  if (!IS_QUOTED.test(text)) return text;
  return text.startsWith('"') ? JSON.parse(text) : text.slice(1, -1);
}

/** Removes a terminal's invisible marks, and what surrounds an address. */
export const unwrap = (text: string): string =>
  text
    .replaceAll(/[\u200B\u200E\u200F\u2066-\u2069]/g, "")
    .trim()
    .replace(/^[\p{L}\s.'-]*<(?=\S*[@/])(\S+)>[,;.:]?$/u, "$1")
    .replace(/^mailto:([^?]+).*/i, "$1");

export const splitWords = (text: string): readonly string[] => unwrap(text).match(WORDS) ?? [];

/** A text to look for in a job's values. The label must be in that value or in its path. */
export interface SoughtValue {
  readonly label: string;
  readonly text: string;
}

/** Lists what a job must have to mention a text: each word, or each value of some JSON. */
export function listSoughtValues(typed: string): readonly SoughtValue[] {
  const text = typed.trim();
  const values = IS_JSON.test(text) ? readJson(text) : splitWords(text).flatMap(readWord);
  return values.length > 0 ? values : [{ label: "", text }];
}

/** Drops a sentence's punctuation. `order:8812` and `plan=pro` have a label. */
function readWord(word: string): readonly SoughtValue[] {
  const bare = word.replace(/^[(<[#]+/, "").replace(/(?<![)>\],;.:])[)>\],;.:]+$/, "");
  const [, label = "", value = bare] =
    /^([\p{L}_][\p{L}\d_.[\]-]*)[:=]([^/].*)$/su.exec(bare) ?? [];
  const text = unquote(value);
  const isWord = text === value ? /[\p{L}\p{N}]/u.test(text) : text !== "";
  return isWord ? [{ label: label.replace(/.*\./, ""), text }] : [];
}

/** The JSON may be a part of a payload, and may be cut off. */
function readJson(text: string): readonly SoughtValue[] {
  const members = [...text.matchAll(JSON_MEMBERS)];
  const values = members.flatMap(([, field = "", string, cutEscape, literal]) => {
    const found = literal ?? JSON.parse(`"${string ?? ""}${cutEscape ? "…" : ""}"`);
    return /^…?$/.test(found) ? [] : { label: JSON.parse(`"${field}"`), text: found };
  });
  // Beside fields, a string without one may be the name of a field that was cut off.
  const labelled = values.filter((each) => each.label !== "");
  return labelled.length > 0 ? labelled : values;
}
