import { getUnstorableReason, isObject, type UnknownRecord } from "../base/options.js";
import { type JsonConverter, JsonValueError, type Path, toJson, valueAt } from "./json-value.js";

/**
 * Creates a converter that coerces the return value of a step or handler to JSON. An invalid
 * payload can be rejected, but here the side effects have already happened, so rejecting the value
 * would fail the job or repeat them. The `StepValue` type lists the conversions.
 *
 * Plain JSON values and objects with `toJSON` keep their usual serialization, for compatibility
 * with values stored by earlier releases.
 *
 * @param ancestors The objects that enclose the value, for cycle detection.
 * @param onInstance Called for each class instance in the value.
 * @returns A stateful converter, to be used for one value only.
 */
export function createJsonCoercer(
  ancestors: readonly unknown[] = [],
  onInstance?: (instance: ClassInstance) => void,
): JsonConverter {
  const parents: unknown[] = [];
  return (original, path) => {
    if (!isObject(original)) return coerceValue(original, path);
    parents.length = path.length;
    if (parents.includes(original) || ancestors.includes(original))
      throw new JsonValueError([...path], "contains itself");
    parents[path.length] = original;
    const toJSON = original["toJSON"];
    if (typeof toJSON === "function")
      return coerceDateOrValue(toJSON.call(original, `${path.at(-1) ?? ""}`), path);
    const coerced = coerceDateOrValue(original, path);
    if (isRecord(coerced) && isClassInstance(original))
      onInstance?.({ original, path: [...path], ancestors: [...ancestors, ...parents] });
    return coerced;
  };
}

const coerceDateOrValue = (value: unknown, path: Path): unknown =>
  coerceValue(value instanceof Date ? value.toJSON() : value, path);

interface ClassInstance {
  readonly original: UnknownRecord;
  readonly path: Path;
  /** The enclosing objects and the instance itself, for cycle detection. */
  readonly ancestors: readonly unknown[];
}

/** A class instance and its plain JSON copy. The results of its getters are added to the copy. */
type CopiedInstance = ClassInstance & { readonly copy: Record<string, unknown> };

/**
 * Bounds chains of getters, since a getter may return a new instance of its own class every time.
 */
const MAX_GETTER_DEPTH = 3;

/**
 * Serializes a step's value including its class getters, which its TypeScript type exposes as
 * fields.
 *
 * A getter never makes serialization fail, since earlier releases stored the same value without
 * getters. It is omitted if it throws, or if its result is not serializable, is circular or exceeds
 * the remaining size budget. Outer getters are added first.
 *
 * @throws {JsonValueError} if `toJson` rejects the value even without its getters.
 */
export function serializeWithGetters(value: unknown, maxBytes: number): string {
  const convert = (original: unknown, byteBudget: number, ancestors: readonly unknown[]) => {
    const found: ClassInstance[] = [];
    const coerce = createJsonCoercer(ancestors, (instance) => found.push(instance));
    const json = toJson(original, byteBudget, { convert: coerce, option: "maxStepBytes" });
    const instances = found.map((each) => ({
      ...each,
      copy: valueAt(json.value, each.path) as Record<string, unknown>,
    }));
    return { ...json, instances };
  };
  const root = convert(value, maxBytes, []);
  if (root.instances.length === 0) return root.text;
  let remainingBytes = maxBytes - Buffer.byteLength(root.text);
  /**
   * Many getters may return the same oversized object, so remember which ones failed to convert.
   */
  const failedObjects = new Set<unknown>();
  const addGetter = ({ original, ancestors, copy }: CopiedInstance, key: string) => {
    const result = readGetter(original, key);
    if (result === undefined || ancestors.includes(result) || failedObjects.has(result)) return [];
    const keyBytes = Buffer.byteLength(`,${JSON.stringify(key)}:`);
    try {
      const part = convert(result, remainingBytes - keyBytes, ancestors);
      copy[key] = part.value;
      remainingBytes -= keyBytes + Buffer.byteLength(part.text);
      return part.instances;
    } catch {
      if (isObject(result)) failedObjects.add(result);
      return [];
    }
  };
  let { instances } = root;
  for (let depth = 0; depth < MAX_GETTER_DEPTH; depth += 1)
    instances = instances.flatMap((instance) =>
      listInheritedGetters(instance.original).flatMap((key) => addGetter(instance, key)),
    );
  return JSON.stringify(root.value);
}

const isRecord = (value: unknown): boolean => isObject(value) && !Array.isArray(value);

/**
 * Whether the value has a prototype other than `Object.prototype`. It avoids comparing with
 * `Object.prototype` itself, since a test runner's VM context has its own copy.
 */
function isClassInstance(value: object): boolean {
  const prototype = Object.getPrototypeOf(value);
  return prototype !== null && Object.getPrototypeOf(prototype) !== null;
}

function listInheritedGetters(instance: object): readonly string[] {
  const keys = new Set<string>();
  for (let prototype = instance; isClassInstance(prototype); ) {
    prototype = Object.getPrototypeOf(prototype);
    for (const [key, { get }] of Object.entries(Object.getOwnPropertyDescriptors(prototype)))
      if (get !== undefined && !Object.hasOwn(instance, key)) keys.add(key);
  }
  return [...keys].filter((key) => getUnstorableReason(key) === undefined);
}

/**
 * Reads a getter's value for serialization. Returns undefined, to omit the field, if the getter
 * throws or is an object-valued getter of an `Error`.
 */
function readGetter(instance: UnknownRecord, key: string): unknown {
  try {
    const result = instance[key];
    // Nothing awaits this promise, so prevent an unhandled rejection.
    if (result instanceof Promise) result.catch(() => undefined);
    return instance instanceof Error && isObject(result) ? undefined : result;
  } catch {
    return undefined;
  }
}

function coerceValue(value: unknown, path: Path): unknown {
  if (typeof value === "string") return sanitizeString(value);
  if (typeof value === "number") return Number.isFinite(value) ? value : null;
  if (typeof value === "bigint") return String(value);
  if (typeof value === "boolean" || value === null) return value;
  return isObject(value) ? coerceObject(value, path) : coerceUnserializable(value, path);
}

/**
 * Treats undefined, functions and symbols as `JSON.stringify` does. A top-level function or symbol
 * is returned unchanged, for `toJson` to reject.
 */
function coerceUnserializable(value: unknown, path: Path): unknown {
  if (path.length === 0) return value;
  return typeof path.at(-1) === "number" ? null : undefined;
}

function coerceObject(value: object, path: Path): unknown {
  if (Array.isArray(value)) return value;
  const tag = Object.prototype.toString.call(value).slice(8, -1);
  if (tag === "Object") return sanitizeKeys(value);
  if (tag === "Error" || value instanceof Error) return sanitizeKeys(errorToFields(value));
  if (tag.endsWith("ArrayBuffer")) return Buffer.from(value as ArrayBuffer).toString("base64");
  if (ArrayBuffer.isView(value)) return coerceBufferView(value, tag);
  if (BOXED_TYPE_NAMES.has(tag)) return coerceValue(value.valueOf(), path);
  // If JSON would lose the object's contents, as with a Map, return it for `toJson` to reject.
  return isStorableAsFields(value) ? sanitizeKeys(ownFields(value)) : value;
}

const BOXED_TYPE_NAMES: ReadonlySet<string> = new Set(["String", "Number", "Boolean", "BigInt"]);

const coerceBufferView = (view: ArrayBufferView, tag: string): unknown =>
  tag === "Uint8Array" || tag === "DataView"
    ? Buffer.from(view.buffer, view.byteOffset, view.byteLength).toString("base64")
    : Array.from(view as Float64Array);

const isStorableAsFields = (value: object): boolean =>
  Object.keys(value).length > 0 &&
  !(Symbol.iterator in value || Symbol.asyncIterator in value || "then" in value);

const ownFields = (value: object): UnknownRecord => Object.fromEntries(Object.entries(value));

/**
 * Converts an error to a plain object. Omits object-valued fields, which often contain an entire
 * request with secrets and cycles.
 */
function errorToFields(error: object): UnknownRecord {
  const { name, message, code } = error as UnknownRecord;
  const fields = Object.entries({ ...ownFields(error), name, message, code });
  return Object.fromEntries(fields.filter(([, field]) => !isObject(field)));
}

const sanitizeString = (text: string): string =>
  getUnstorableReason(text) === undefined ? text : text.toWellFormed().replaceAll("\0", "\uFFFD");

/**
 * If a sanitized key collides with another key, it gets a numeric suffix so that no entry is lost.
 */
function sanitizeKeys(value: object): object {
  const keys = Object.keys(value);
  if (keys.every((key) => getUnstorableReason(key) === undefined)) return value;
  const taken = new Set(keys);
  let suffix = 1;
  const toUniqueKey = (key: string): string => {
    const storable = sanitizeString(key);
    if (storable === key) return key;
    let free = storable;
    while (taken.has(free)) {
      suffix += 1;
      free = `${storable}${suffix}`;
    }
    taken.add(free);
    return free;
  };
  return Object.fromEntries(Object.entries(value).map(([key, field]) => [toUniqueKey(key), field]));
}
