/**
 * JSON as operators read and type it.
 *
 * Invariant: displayed JSON parses to the value that it shows, also after a copy from a page or a
 * terminal. Typed JSON is refused if parsing would lose any of it.
 */
import { stringifyAnyDepth } from "../base/stringify-any-depth.js";
import { toUnicodeEscapes } from "../base/unicode-escapes.js";
import { QueueError } from "../errors.js";

/** Characters that are invisible, or that a display or the clipboard may replace. */
const FRAGILE_CHARACTERS = /(?![\n ])[\p{C}\p{Z}\uFFFD]/gu;

/** A number that {@link protectNumbers} has made a string. `jsonb` has no string with a NUL. */
const PROTECTED_NUMBER = /"\\u0000(-?\d[\d.e+-]*)"/gi;

/**
 * SQL can store numbers that JavaScript rounds. This rewrites them as strings, which survive
 * `JSON.parse`, and which the displays of this file print as the original numbers.
 *
 * @param fields If given, only the numbers somewhere inside such a field are rewritten.
 */
export const protectNumbers = (json: string, fields?: readonly unknown[]): string =>
  mapNumbers(json, (literal, path) =>
    isExact(literal) || (fields && !path.some(({ key }) => fields.includes(key)))
      ? literal
      : `"\\u0000${literal}"`,
  );

/** Pretty-prints JSON, escaping control characters, including bidirectional controls. */
export const toSanitizedJson = (value: unknown, indent = 2): string =>
  stringifyAnyDepth(value, indent)
    .replaceAll(PROTECTED_NUMBER, (text, literal: string) => (isExact(literal) ? text : literal))
    .replaceAll(FRAGILE_CHARACTERS, toUnicodeEscapes);

/** Escapes a line of JSON for a display that collapses repeated spaces. */
export const escapeJsonLine = (json: string): string =>
  json.replaceAll(FRAGILE_CHARACTERS, toUnicodeEscapes).replaceAll(/(?<= ) +/g, toUnicodeEscapes);

function refuse(label: string, reason: string): never {
  throw new QueueError("INVALID_PAYLOAD", `${label} ${reason}.`);
}

/**
 * Parses JSON that an operator typed or pasted.
 *
 * @param label Names the value in error messages.
 * @param isCorrection Protects the numbers that would be rounded, since the job may have them.
 * @throws {QueueError} `INVALID_PAYLOAD` if a field is repeated, a number would be rounded, or the
 * text was damaged on its way. Invalid JSON throws a `SyntaxError`.
 */
export function parseTypedJson(label: string, text: string, isCorrection = false): unknown {
  const value: unknown = JSON.parse(text);
  const [stray] = /[\u2068\u2069\uFFFD]/.exec(text) ?? [];
  if (stray !== undefined)
    refuse(
      label,
      `contains a character that comes from a terminal or a wrong encoding. Copy the payload from "job --payload", or write ${toUnicodeEscapes(stray)} if you mean it`,
    );
  mapNumbers(text, String, (key) => refuse(label, `has the field "${key}" twice. Remove one`));
  if (isCorrection) return JSON.parse(protectNumbers(text));
  assertNotRounded(label, text, "");
  return value;
}

const identify = (literal: string, path: readonly Level[]): string =>
  JSON.stringify([Number(literal), path.map(({ key }) => key)]);

/** The numbers that JavaScript rounds, by their rounded value and their place. */
function findLongNumbers(json: string): ReadonlyMap<string, string> {
  const literals = new Map<string, string>();
  mapNumbers(json, (literal, path) => {
    if (!isExact(literal)) literals.set(identify(literal, path), literal);
    return literal;
  });
  return literals;
}

/** @throws {QueueError} `INVALID_PAYLOAD` if `stored` lacks a long number of `typed` at its place. */
export function assertNotRounded(label: string, typed: string, stored: string): void {
  const kept = findLongNumbers(stored);
  mapNumbers(typed, (literal, path) => {
    if (isExact(literal) || kept.get(identify(literal, path)) === literal) return literal;
    const shown = literal.length > 100 ? `${literal.slice(0, 100)}…` : literal;
    return refuse(
      label,
      `has the number ${shown}, which JavaScript reads as ${Number(literal)}. Use fewer digits, or a string`,
    );
  });
}

/** Restores the digits of the long numbers that `corrected` has left unchanged. */
export function keepStoredDigits(corrected: string, stored: string): string {
  const literals = findLongNumbers(stored);
  if (literals.size === 0) return corrected;
  return mapNumbers(corrected, (literal, path) => literals.get(identify(literal, path)) ?? literal);
}

const significantDigits = (literal: string): string =>
  /[1-9](?:\d*[1-9])?/.exec(literal.replaceAll(/e.*|\./gi, ""))?.[0] ?? "";

/** Without an exponent, a number of up to 15 digits always survives. */
const isExact = (literal: string): boolean =>
  /^[-.\d]{1,15}$/.test(literal) ||
  significantDigits(literal) === significantDigits(String(Number(literal)));

/** The current member of an enclosing object or array, and the object's keys so far. */
interface Level {
  key: string | number;
  readonly keys: Set<string>;
}

const JSON_TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|-?\d[\d.e+-]*|[{}[\],]/gi;

/** Replaces the numbers in valid JSON. `JSON.parse` does not expose their text before Node 21. */
function mapNumbers(
  json: string,
  replace: (literal: string, path: readonly Level[]) => string,
  onRepeatedKey?: (key: string) => void,
): string {
  const path: Level[] = [];
  const enterField = (level: Level, key: string): void => {
    if (level.keys.has(key)) onRepeatedKey?.(key);
    level.keys.add(key);
    level.key = key;
  };
  let [done, from] = ["", 0];
  // `replaceAll` would first collect all tokens, which takes about 100 bytes of heap for each.
  for (const { 0: token, 1: quoted, 2: colon, index } of json.matchAll(JSON_TOKEN)) {
    const literal = /^[-\d]/.test(token) ? replace(token, path) : token;
    if (literal !== token) {
      done += json.slice(from, index) + literal;
      from = index + token.length;
    } else if (colon === undefined) followPunctuation(path, token);
    else enterField(path.at(-1) as Level, JSON.parse(quoted as string));
  }
  return done + json.slice(from);
}

function followPunctuation(path: Level[], token: string): void {
  // In valid JSON, commas are inside an object or array.
  const level = path.at(-1) as Level;
  if ("{[".includes(token)) path.push({ key: 0, keys: new Set() });
  else if ("}]".includes(token)) path.pop();
  else if (token === "," && typeof level.key === "number") level.key += 1;
}
