/**
 * Adds to the copy of a step's error the nested fields that the handler reads (ADR 0047). They
 * become accessors that return the very same values, so the first run takes the branches it would.
 */
import { inspect } from "node:util";
import { tryGetProperty } from "../../../base/safe-read.js";
import { sanitizeError, withoutCredentials } from "../../../base/sanitize-error.js";
import { createRedactor, isCredential } from "./credentials.js";
import { isNonStringScalar, isObject } from "./flat-fields.js";
import { defineField, type Outline } from "./outline.js";
import type { SerializedError } from "./serialize.js";
import { type BodyRules, outlineString, toBodyOutline } from "./store-body.js";
import { outlineHeaders } from "./store-response.js";
import { collectErrorChain, isTracking, readUntracked } from "./untracked-reads.js";

const OMITTED: Outline = { lost: true, isOmitted: true };
const REQUEST_KEY = /^(config|options|req|request.*|command)$/;
/** Precedes the watched fields, so a logger that walks through all fields reads it first. */
const WALK_MARKER = "$step";

/** Jobs can share an error, as with a cached promise. They then share its `parts` too. */
const partsByError = new WeakMap<object, Record<string, Outline>>();
const originalByStored = new WeakMap<SerializedError, object>();

/** From now on, `stored.parts` gains each field as it is at its first read. */
export function watchFields(error: object, stored: SerializedError, maxBytes: number): void {
  const isUnstored = (key: string): boolean =>
    !Object.hasOwn({ ...stored.parts, ...stored.nested }, key) &&
    typeof tryGetProperty(error, key) !== "function";
  originalByStored.set(stored, error);
  const keys = stored.lostFields?.filter(isUnstored) ?? [];
  if (keys.length === 0 || !Object.isExtensible(error)) return;
  const parts = Object.assign(partsByError.get(error) ?? Object.create(null), stored.parts);
  const add = (key: string): void => {
    const outline = readUntracked(() => outlineField(error, key, maxBytes)) ?? OMITTED;
    parts[key] = { ...outline, isRead: true };
  };
  if (partsByError.has(error)) keys.filter((key) => key in parts).forEach(add);
  else interceptReads(error, keys, (key) => key in parts || add(key));
  partsByError.set(error, parts);
  stored.parts = parts;
}

/** The error behind the copy that a step with options throws in its first run. */
export const findOriginal = (stored: SerializedError): object | undefined =>
  originalByStored.get(stored);

function interceptReads(
  error: object,
  keys: readonly string[],
  onRead: (key: string) => void,
): void {
  const values = new Map(keys.map((key) => [key, tryGetProperty(error, key)]));
  const visible = Object.keys(error).filter((key) => values.has(key));
  let walked = new Set<string>();
  const startWalk = (): undefined => {
    walked = new Set(visible);
    queueMicrotask(() => walked.clear());
  };
  const define = (key: string, descriptor: PropertyDescriptor): unknown =>
    Reflect.deleteProperty(error, key) &&
    Reflect.defineProperty(error, key, {
      enumerable: visible.includes(key),
      configurable: true,
      ...descriptor,
    });
  const install = (): void => {
    define(WALK_MARKER, { get: startWalk, set: () => undefined, enumerable: visible.length > 0 });
    for (const key of keys) {
      const get = (): unknown => {
        if (!walked.delete(key) && isTracking) onRead(key);
        return values.get(key);
      };
      define(key, { get, set: (value: unknown) => values.set(key, value) });
    }
    defineField(error, inspect.custom, print, false);
  };
  // Node would print each accessor as `[Getter/Setter]`.
  const print = (depth: number, options: object): unknown => {
    if (![inspect.custom, WALK_MARKER].every((key) => Reflect.deleteProperty(error, key)))
      return error;
    for (const [key, value] of values) define(key, { value });
    const text = readUntracked(() => inspect(error, { ...options, depth }));
    install();
    return text;
  };
  install();
}

function outlineField(error: object, key: string, maxBytes: number): Outline {
  const value = tryGetProperty(error, key);
  const redact = createRedactor(collectErrorChain(error));
  const override: BodyRules["override"] = (...field) => outlineSpecial(...field, rules);
  const rules: BodyRules = { redact, maxBytes, override };
  if (key === "headers" && isObject(value)) return outlineHeaders(value, rules);
  return override(key, value) ?? toBodyOutline(value, rules);
}

/** Unlike a response's body, a field can have credentials, a request, or more than JSON can hold. */
function outlineSpecial(key: string, value: unknown, rules: BodyRules): Outline | undefined {
  if (typeof value === "string") return isCredential(key, value, false) ? OMITTED : undefined;
  if (isObject(value))
    return isCredential(key, "", false) ? OMITTED : outlineInstance(key, value, rules);
  return value === undefined || isNonStringScalar(value) ? { value } : OMITTED;
}

function outlineInstance(key: string, value: object, rules: BodyRules): Outline | undefined {
  if (Array.isArray(value)) return undefined;
  if (value instanceof Date) return { value: value.toJSON(), type: "Date" };
  if (REQUEST_KEY.test(key)) return outlineRequest(value);
  if (value instanceof Error)
    return { ...toBodyOutline({ ...Object(value), ...sanitizeError(value) }, rules), lost: true };
  const isPlain = Reflect.getPrototypeOf(Reflect.getPrototypeOf(value) ?? value) === null;
  return isPlain ? undefined : OMITTED;
}

/** Keeps what handlers log: the method, and the URL without its credentials and query. */
function outlineRequest(request: object): Outline {
  const keys = [...Object.keys(request).slice(0, 100), "method", "url", "headers", "body"];
  const outline = (key: string): readonly [string, Outline] => {
    // Empty, so that a read such as `config?.headers.accept` does not throw.
    if (key !== "method" && key !== "url")
      return [key, { ...OMITTED, ...(isObject(tryGetProperty(request, key)) && { fields: {} }) }];
    const text = String(tryGetProperty(request, key));
    return [key, outlineString(withoutCredentials(text).replace(/\?.*/s, ""), text)];
  };
  const present = keys.filter((key) => tryGetProperty(request, key) !== undefined);
  return { fields: Object.fromEntries(present.map(outline)) };
}
