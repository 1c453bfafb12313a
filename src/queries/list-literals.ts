/**
 * Writes integers as a PostgreSQL array literal, for `$1::text::bigint[]`. They must be finite.
 *
 * Drivers encode arrays differently, but all of them pass a text on unchanged.
 */
export function integerList(numbers: readonly (number | null)[]): string {
  return `{${JSON.stringify(numbers).slice(1, -1)}}`;
}

/** Writes texts as a PostgreSQL array literal, for `$1::text::text[]`. */
export function textList(texts: readonly (string | null)[]): string {
  return `{${texts.map((text) => (text === null ? "null" : `"${text.replaceAll(/["\\]/g, "\\$&")}"`)).join(",")}}`;
}

/** Reads the integers that a statement answers as one text, with commas. Null: none. */
export const readIntegers = (text: unknown): readonly number[] =>
  typeof text === "string" ? text.split(",").map(Number) : [];
