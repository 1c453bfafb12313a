/**
 * Stores the shape of a response's body or headers without their contents, which may repeat the
 * request's credentials. With the shape, `data.errors[0].message.includes(…)` does not throw.
 */
import { Buffer } from "node:buffer";
import { Readable } from "node:stream";
import { tryOrUndefined } from "../../../base/safe-read.js";

export interface Outline {
  readonly value?: unknown;
  readonly fields?: Outlines;
  /** What to rebuild from the outline, if not a scalar or plain object. */
  readonly as?: "list" | "json" | "bytes" | "stream";
  /** The rebuilt value differs from the original, so reading it is reported. */
  readonly lost?: true;
}
export type Outlines = Readonly<Record<string, Outline>>;

/** Reports the use of something that was not stored: a field, or without one, a class. */
export type OnMiss = (field?: string) => void;

/** Whether the string or number at a path, such as `.errors.0.code`, is safe to store. */
export type IsSafe = (path: string, text: string) => boolean;

export const MAX_BODY_BYTES = 100_000;
const MAX_FIELDS = 100;
const MAX_ITEMS = 10;
/** Other keys may be data, such as email addresses and tokens. */
const FIELD_NAME = /^(\d|[a-z_$@][a-z_-]{0,40}(\d{1,3}[a-z_-]{0,20})?)$/i;

export function toOutline(root: unknown, isSafe: IsSafe): Outline {
  let remaining = MAX_FIELDS;
  const visit = (value: unknown, path: string): Outline => {
    if (typeof value !== "object" || value === null) return toScalarOutline(value, path, isSafe);
    if (ArrayBuffer.isView(value)) return { lost: true };
    if (value instanceof Readable) return { as: "stream", lost: true };
    const isList = Array.isArray(value);
    const all = Object.keys(isList ? value.slice(0, MAX_ITEMS + 1) : value);
    // If there are too many fields, those that describe the error come first.
    const keys = all
      .filter((key) => FIELD_NAME.test(key))
      .sort((a, b) => Number(b.startsWith("error")) - Number(a.startsWith("error")))
      .slice(0, remaining);
    remaining -= keys.length;
    const fields = keys.map((key) => [key, visit(Reflect.get(value, key), `${path}.${key}`)]);
    return {
      fields: Object.fromEntries(fields),
      ...(isList && { as: "list" }),
      ...(keys.length < all.length && { lost: true }),
    };
  };
  return tryOrUndefined(() => visit(root, "")) ?? { lost: true };
}

function toScalarOutline(value: unknown, path: string, isSafe: IsSafe): Outline {
  if (typeof value === "string")
    return value === "" || isSafe(path, value) ? { value } : { value: "", lost: true };
  if (typeof value === "number" && isSafe(path, String(value))) return { value };
  return typeof (value ?? false) === "boolean" ? { value } : { lost: true };
}

/** Outlines the JSON inside text or bytes, so that `JSON.parse` accepts their copy too. */
export function toBodyOutline(body: unknown, isSafe: IsSafe): Outline {
  const bytes = body instanceof ArrayBuffer ? new Uint8Array(body) : body;
  const isBytes = bytes instanceof Uint8Array;
  const text = isBytes ? new TextDecoder().decode(bytes.subarray(0, MAX_BODY_BYTES)) : body;
  if (typeof text !== "string" || !(isBytes || /^\s*[[{]/.test(text)))
    return toOutline(body, isSafe);
  const json: unknown = tryOrUndefined(() => JSON.parse(text.slice(0, MAX_BODY_BYTES))) ?? {};
  return { as: isBytes ? "bytes" : "json", value: toOutline(json, isSafe), lost: true };
}

export function fromOutline(outline: Outline, path: string, miss: OnMiss): unknown {
  const { value, fields, as, lost } = outline;
  if (lost) miss(path);
  if (as === "stream") return Readable.from([]);
  if (as === "json" || as === "bytes") {
    const text = JSON.stringify(fromOutline(value as Outline, path, () => {})) ?? "{}";
    return as === "json" ? text : Buffer.from(text);
  }
  if (fields === undefined) return value;
  const copy = as === "list" ? [] : {};
  for (const [key, field] of Object.entries(fields))
    defineLazyField(copy, key, () => fromOutline(field, `${path}.${key}`, miss));
  return copy;
}

/** Defines a field that is built when it is first read, and can be assigned like any other. */
export function defineLazyField(target: object, key: string, build: () => unknown): void {
  let built: readonly [unknown] | undefined;
  const get = (): unknown => (built ??= [build()])[0];
  const set = (value: unknown): void => void (built = [value]);
  Object.defineProperty(target, key, { get, set, enumerable: true, configurable: true });
}
