/** Reads text as people copy it from our pages, a terminal or a mail, and as they mistype it. */

/** The content of a JSON string. */
const STRING = String.raw`(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[\da-fA-F]{4})*`;
const JSON_MEMBERS = new RegExp(
  String.raw`(?:"(${STRING})"\s*:\s*)?(?:"(${STRING})(?:"|(\\[^"]*…)?$)|([\w.-]+…?))?`,
  "g",
);

export const QUOTED_TEXT = /^["'`“‘„«](.+)["'`”’“»]$/s;

/** Removes the quotes around a text, what surrounds an address, and a terminal's invisible marks. */
export const unwrap = (text: string): string =>
  text
    .replaceAll(/[\u200B\u200E\u200F\u2066-\u2069]/g, "")
    .trim()
    .replace(QUOTED_TEXT, "$1")
    .replace(/^[^<]*<(?=\S*[@/])(\S+)>[,;.:]?$/, "$1")
    .replace(/^mailto:([^?]+).*/i, "$1");

/** A text to look for in a payload's values. The label must be in that value or in its path. */
export interface SoughtValue {
  readonly label: string;
  readonly text: string;
}

/**
 * Reads `order:8812`, `plan=pro`, or a part of some JSON, which may be cut off. A payload that has
 * such a text in one of its strings also has the values that this returns.
 */
export function listSoughtValues(text: string): readonly SoughtValue[] {
  const [, label, value = ""] = /^([\p{L}_[][\p{L}\d_.[\]-]*)[:=]\s*([^/].*)$/su.exec(text) ?? [];
  if (label !== undefined)
    return [{ label: label.replace(/.*\./, ""), text: unwrap(value) || value }];
  const members = /^[{["]/.test(text) ? [...text.matchAll(JSON_MEMBERS)] : [];
  const values = members.flatMap(([, field = "", string, cutEscape, literal]) => {
    const found = literal ?? JSON.parse(`"${string ?? ""}${cutEscape ? "…" : ""}"`);
    return /^…?$/.test(found) ? [] : { label: JSON.parse(`"${field}"`), text: found };
  });
  // Beside fields, a string without one may be the name of a field that was cut off.
  const labelled = values.filter((each) => each.label !== "");
  return [labelled, values].find(({ length }) => length > 0) ?? [{ label: "", text }];
}

/** Finds the word that differs only in case, accents and punctuation, or else in one letter. */
export function findNearWord(known: readonly string[], typed: string): string | undefined {
  const fold = (text: string): string =>
    text
      .normalize("NFKD")
      .replaceAll(/[^\p{L}\p{N}]/gu, "")
      .toLowerCase();
  const word = fold(typed);
  return (
    known.find((each) => each === typed) ??
    known.find((each) => word !== "" && fold(each) === word) ??
    known.find((each) => word.length > 2 && isMistyped(fold(each), word))
  );
}

/** One letter is added, missing, replaced or swapped. Another digit would mean another thing. */
function isMistyped(word: string, typed: string): boolean {
  const at = word.split("").findIndex((letter, index) => letter !== typed[index]);
  const [a = "", b = ""] = [word, typed].map((each) => each.slice(at < 0 ? word.length : at));
  const isSlip =
    [b, b.slice(1)].includes(a.slice(1)) || [b.slice(1), `${b[1]}${b[0]}${b.slice(2)}`].includes(a);
  return isSlip && a.replaceAll(/\D/g, "") === b.replaceAll(/\D/g, "");
}
