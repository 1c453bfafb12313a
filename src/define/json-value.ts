/** Strict JSON serialization that reports the path of any value that JSON or jsonb cannot store. */
import { ignoreRejections } from "../base/ignore-rejections.js";
import { getUnstorableReason, isObject, utf8Length } from "../base/options.js";
import type { Issue } from "../errors.js";

/** The deepest nesting that is accepted. PostgreSQL and V8 both fail at some depth. */
export const MAX_DEPTH = 100;

/** Any JSON value. */
export type JsonValue =
  | null
  | string
  | number
  | boolean
  | readonly JsonValue[]
  | { readonly [key: string]: JsonValue };

/** Reports which part of a value cannot be stored as JSON, and why. */
export class JsonValueError extends Error implements Issue {
  readonly path: Path;

  constructor(path: Path, message: string) {
    super(message);
    this.path = path;
  }
}

/** The keys and array indexes that lead to a nested value. */
export type Path = readonly (string | number)[];

/** The current path of a traversal, modified in place. */
type PathStack = (string | number)[];

/**
 * Converts one nested value for storage, like a `JSON.stringify` replacer. It is called for an
 * object before the object's properties.
 */
export type JsonConverter = (input: unknown, path: Path) => unknown;

/** Overrides for serializing values other than payloads, such as results and step values. */
export interface JsonOptions {
  /** Converts each nested value before it is stored. @default calls the value's `toJSON`, if any */
  readonly convert?: JsonConverter;
  /** The option to name in the "too large" error. @default "maxPayloadBytes" */
  readonly option?: string;
}

interface JsonCopyState extends Required<JsonOptions> {
  readonly maxBytes: number;
  /** How much of `maxBytes` is left. This is optimistic, since it ignores most punctuation. */
  remainingBytes: number;
}

/** A JSON value together with its serialized text. */
export interface Json {
  /** A copy of the input. If the input was undefined, this is undefined and `text` is `"null"`. */
  readonly value: JsonValue | undefined;
  readonly text: string;
}

/**
 * Deep-copies and serializes a value. Rejects values that JSON would silently change or drop, and
 * values that jsonb cannot store.
 *
 * @throws {JsonValueError} for the first value that cannot be stored, or when the total is too
 * large.
 */
export function toJson(
  input: unknown,
  maxBytes: number,
  { convert = callToJson, option = "maxPayloadBytes" }: JsonOptions = {},
): Json {
  const state: JsonCopyState = { convert, option, maxBytes, remainingBytes: maxBytes };
  const value = copyValue(input, [], state);
  const text = JSON.stringify(value ?? null);
  if (utf8Length(text, maxBytes) > maxBytes) throw tooLargeError(state);
  return { value, text };
}

const tooLargeError = ({ maxBytes, option }: JsonCopyState): JsonValueError =>
  new JsonValueError(
    [],
    `is larger than ${maxBytes} bytes as JSON (${option}); store it elsewhere and pass a reference`,
  );

function copyValue(input: unknown, path: PathStack, state: JsonCopyState): JsonValue | undefined {
  // Reject a large typed array before converting it, which multiplies its memory use. Each element
  // has at most eight bytes, and takes at least one in JSON.
  if (ArrayBuffer.isView(input) && input.byteLength / 8 > state.remainingBytes)
    throw tooLargeError(state);
  const value = state.convert(input, path);
  state.remainingBytes -= getMinLength(value, state);
  // Check the size while copying: repeated references to one object can make the JSON exponentially
  // larger than the value in memory.
  if (state.remainingBytes < 0) throw tooLargeError(state);
  if (isObject(value)) return copyObject(value, path, state);
  checkLeaf(value, path);
  return value;
}

/** Formatting a number twice is worth its time only in a value that is already large. */
const MEASURE_NUMBERS_AFTER_BYTES = 100_000;

function getMinLength(value: unknown, { maxBytes, remainingBytes }: JsonCopyState): number {
  if (typeof value === "string") return value.length + 1;
  const isLarge = maxBytes - remainingBytes > MEASURE_NUMBERS_AFTER_BYTES;
  return isLarge && typeof value === "number" ? String(value).length + 1 : 1;
}

type JsonLeaf = null | string | number | boolean | undefined;

function checkLeaf(value: unknown, path: Path): asserts value is JsonLeaf {
  if (typeof value === "string") return checkString(value, path);
  if (value === null || value === undefined || typeof value === "boolean") return;
  const kind = typeof value === "number" ? String(value) : `a ${typeof value}`;
  if (!Number.isFinite(value)) throw unstorableError(path, `is ${kind}`);
}

const unstorableError = (path: Path, reason: string): JsonValueError =>
  new JsonValueError([...path], `${reason}, which cannot be stored`);

function copyObject(value: object, path: PathStack, state: JsonCopyState): JsonValue {
  if (path.length >= MAX_DEPTH) {
    const message = `is nested deeper than ${MAX_DEPTH} levels, or contains itself`;
    throw new JsonValueError(path.slice(0, 10), message);
  }
  if (Array.isArray(value)) {
    const items: JsonValue[] = [];
    for (let index = 0; index < value.length; index += 1) {
      path.push(index);
      const item = copyValue(value[index], path, state);
      // JSON would silently turn an undefined array element into null.
      if (item === undefined) throw unstorableError(path, "is undefined");
      items.push(item);
      path.pop();
    }
    return items;
  }
  checkPlainObject(value, path);
  const properties: Record<string, JsonValue> = {};
  for (const key of Object.keys(value)) {
    path.push(key);
    checkString(key, path);
    const property = copyValue((value as Record<string, unknown>)[key], path, state);
    path.pop();
    if (property === undefined) continue;
    setOwnProperty(properties, key, property);
    state.remainingBytes -= key.length;
    if (state.remainingBytes < 0) throw tooLargeError(state);
  }
  return properties;
}

const PLAIN_DESCRIPTOR: PropertyDescriptor = {
  writable: true,
  enumerable: true,
  configurable: true,
};

function setOwnProperty(target: Record<string, JsonValue>, key: string, value: JsonValue): void {
  // Assigning to `__proto__` would set the prototype.
  if (key === "__proto__") Object.defineProperty(target, key, { ...PLAIN_DESCRIPTOR, value });
  else target[key] = value;
}

/** Rejects objects such as Map and RegExp, which JSON serializes as `{}`. */
function checkPlainObject(value: object, path: Path): void {
  const tag = Object.prototype.toString.call(value);
  if (tag === "[object Object]") return;
  ignoreRejections(value, 0);
  throw unstorableError(path, `is a ${tag.slice(8, -1)}`);
}

function checkString(text: string, path: Path): void {
  const reason = getUnstorableReason(text);
  if (reason !== undefined) throw unstorableError(path, reason);
}

const callToJson: JsonConverter = (input, path) =>
  hasToJson(input) ? input.toJSON(String(path.at(-1) ?? "")) : input;

function hasToJson(value: unknown): value is { toJSON(key: string): unknown } {
  if (value instanceof Date && Number.isNaN(value.getTime())) return false;
  return isObject(value) && typeof value["toJSON"] === "function";
}

/** The part of `value` at `path`, or undefined. Inherited properties do not count. */
export const valueAt = (value: unknown, path: Path): unknown =>
  path.reduce((at, key) => (isObject(at) && Object.hasOwn(at, key) ? at[key] : undefined), value);
