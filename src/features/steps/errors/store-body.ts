/** Outlines a body unchanged, except that it is redacted and limited in size. */
import { Buffer } from "node:buffer";
import { Readable, Stream } from "node:stream";
import { tryOrUndefined } from "../../../base/safe-read.js";
import { isHttpClientError, sanitizeString } from "../../../base/sanitize-error.js";
import type { Redact } from "./credentials.js";
import { fromOutline, type Outline } from "./outline.js";

export interface BodyRules {
  readonly redact: Redact;
  readonly maxBytes: number;
  /** Outlines a field in a way of its own, or returns undefined. */
  readonly override?: (key: string, value: unknown) => Outline | undefined;
}

export const MAX_BODY_BYTES = 100_000;
/** Far deeper JSON would overflow the stack, here or in PostgreSQL. */
const MAX_BODY_DEPTH = 100;
/** A field of this size is kept or omitted whole, since half an id looks like another id. */
const SMALL_FIELD_BYTES = 300;
/** In an oversized body, a large field shares the remaining space with up to this many. */
const MAX_SHARES = 10;
const JSON_STRING = /"(?:[^"\\]|\\.)*"/g;

export const UNREADABLE_BODY: Outline = { fields: {}, lost: true };

const parseJson = (text: string): unknown =>
  tryOrUndefined(() => JSON.parse(text.replace(/^\ufeff/, "")));
const allowBigInt = (_: string, value: unknown): unknown => (typeof value === "bigint" ? 0 : value);
/** Infinity for a circular value. */
const jsonBytes = (value: unknown): number =>
  tryOrUndefined(() => Buffer.byteLength(JSON.stringify(value) ?? "")) ??
  // A replacer is several times slower.
  tryOrUndefined(() => Buffer.byteLength(JSON.stringify(value, allowBigInt))) ??
  Infinity;
const truncate = (text: string, maxBytes: number): string =>
  maxBytes === Infinity
    ? text
    : text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(maxBytes)).read);

export function outlineString(copy: string, original: string): Outline {
  const value = sanitizeString(copy, Infinity);
  return {
    value,
    ...(value !== copy && { json: JSON.stringify(copy) }),
    ...(copy !== original && { lost: true }),
  };
}

/** Chooses the fields to keep, and the bytes that each may use: Infinity if it fits. */
function allotBytes(value: object, maxBytes: number): ReadonlyMap<string, number> {
  if (maxBytes === Infinity) return new Map(Object.keys(value).map((key) => [key, Infinity]));
  const isList = Array.isArray(value);
  // A list is measured only as far as it is kept.
  const keys = Object.keys(isList ? value.slice(0, maxBytes) : value);
  const measure = (key: string): number => jsonBytes(Reflect.get(value, key));
  const sizes = keys.map((key) => ({ key, bytes: isList ? undefined : measure(key) }));
  // Smallest first, so that a long list or trace does not crowd out the error's code.
  const rank = ({ key, bytes = 0 }: (typeof sizes)[number]): number =>
    key.startsWith("error") && bytes < maxBytes / 2 ? 0 : key.length + bytes;
  if (!isList) sizes.sort((a, b) => rank(a) - rank(b));
  const allotted = new Map<string, number>();
  let remaining = maxBytes;
  for (const { key, bytes = measure(key) } of sizes) {
    remaining -= isList ? 1 : jsonBytes(key) + 2;
    if (remaining <= 0 || bytes === Infinity) break;
    const shares = Math.min(sizes.length - allotted.size, MAX_SHARES);
    const share = Math.max(SMALL_FIELD_BYTES, Math.floor(remaining / shares));
    allotted.set(key, bytes <= share ? Infinity : share);
    remaining -= Math.min(bytes, share);
  }
  return allotted;
}

function outlineValue(value: unknown, rules: BodyRules, depth: number): Outline {
  if (typeof value === "string")
    return outlineString(truncate(rules.redact(value), rules.maxBytes), value);
  if (value == null || typeof value === "boolean" || Number.isFinite(value)) return { value };
  if (value instanceof Readable) return { as: "stream", lost: true };
  const isData = typeof value === "object" && !ArrayBuffer.isView(value);
  return isData ? outlineObject(value, rules, depth) : { lost: true };
}

const outlineItem = (key: string, value: unknown, rules: BodyRules, depth: number): Outline =>
  rules.override?.(key, value) ?? outlineValue(value, rules, depth + 1);

function outlineObject(value: object, rules: BodyRules, depth: number): Outline {
  const { request, toJSON } = Object(value);
  // An app may have put a client's error or response here, both of which hold the request.
  if (value instanceof Error ? isHttpClientError(value) : request instanceof Stream)
    return UNREADABLE_BODY;
  // An interceptor may have put a `Date` or a decimal here. A step's result would have its JSON too.
  if (typeof toJSON === "function")
    return { ...outlineValue(toJSON.call(value), rules, depth), lost: true };
  const allotted = allotBytes(value, depth < MAX_BODY_DEPTH ? rules.maxBytes : 0);
  const fields = new Map<string, Outline>();
  const keys = Object.keys(value);
  for (const key of keys.filter((each) => allotted.has(each))) {
    const item: unknown = Reflect.get(value, key);
    const field = outlineItem(key, item, { ...rules, maxBytes: Number(allotted.get(key)) }, depth);
    fields.set(sanitizeString(rules.redact(key), Infinity), field);
  }
  const isLost = Symbol.toStringTag in value || keys.some((key) => !fields.has(key));
  return {
    fields: Object.fromEntries(fields),
    ...(Array.isArray(value) ? { as: "list" } : { keys: [...fields.keys()] }),
    ...(isLost && { lost: true }),
  };
}

/** Outlines parsed data. Never throws. */
export function toOutline(value: unknown, rules: BodyRules): Outline {
  const maxBytes = jsonBytes(value) <= rules.maxBytes ? Infinity : rules.maxBytes;
  return tryOrUndefined(() => outlineValue(value, { ...rules, maxBytes }, 0)) ?? UNREADABLE_BODY;
}

/** JSON is redacted and shortened so that it still parses. */
function copyText(text: string, bytes: number, rules: BodyRules): string {
  const { redact, maxBytes } = rules;
  const json = parseJson(text);
  if (json === undefined) return bytes > maxBytes ? truncate(redact(text), maxBytes) : redact(text);
  if (bytes > maxBytes) return JSON.stringify(fromOutline(toOutline(json, rules)) ?? null);
  // Decode each string, because servers escape characters that credentials contain, such as "/".
  return text.replace(JSON_STRING, (literal) => {
    const decoded: string = JSON.parse(literal);
    const redacted = redact(decoded);
    return redacted === decoded ? literal : JSON.stringify(redacted);
  });
}

/** Outlines the JSON in a body, if any, and adds the bytes themselves as `raw`. */
export function outlineBytes(bytes: Buffer, rules: BodyRules): Outline {
  const utf8 = bytes.toString();
  const encoding = bytes.equals(Buffer.from(utf8)) ? "utf8" : "latin1";
  const [text, json] = [bytes.toString(encoding), parseJson(utf8)];
  const raw = { ...outlineString(copyText(text, bytes.length, rules), text), encoding } as const;
  return { ...(json === undefined ? UNREADABLE_BODY : toOutline(json, rules)), raw };
}

/** Outlines text, bytes or parsed data. */
export function toBodyOutline(body: unknown, rules: BodyRules): Outline {
  if (typeof body === "string")
    return outlineString(copyText(body, Buffer.byteLength(body), rules), body);
  if (body instanceof ArrayBuffer)
    return { ...toBodyOutline(new Uint8Array(body), rules), type: "ArrayBuffer" };
  if (!(body instanceof Uint8Array)) return toOutline(body, rules);
  const { raw, ...value } = outlineBytes(Buffer.from(body), rules);
  return { as: "bytes", value, lost: true, ...(raw && { raw }) };
}
