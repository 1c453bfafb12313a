/** Builds the copy of a step's error from its row, whichever release wrote that (ADR 0047). */
import { Buffer } from "node:buffer";
import { Readable } from "node:stream";
import { DETAILS_KEY } from "../../../base/error-details.js";
import { tryGetProperty, tryOrUndefined } from "../../../base/safe-read.js";
import type { ErrorClasses } from "../../../define/messages.js";
import { stepMisusedError } from "../step-rules.js";
import { resolveClass } from "./classes.js";
import {
  type Fields,
  isRequestField,
  type Outline,
  RESPONSE_KEYS,
  type SerializedError,
} from "./stored-error.js";

/** Loggers and promises read these from any error, so a read must not fail the job. */
const PROBED_KEYS = new Set(["cause", "errors", "code", "toJSON", "inspect", "then"]);
/** These are not enumerable, so that a response does not reach the logs. */
const HIDDEN_KEYS = new Set([...RESPONSE_KEYS, "data", "headers", "cause", "message", "_zod"]);

const ZOD_ADVICE = " In place of a zod error's method, call a function such as z.flattenError.";

/** Sets fields without calling an inherited setter, such as that of `__proto__`. */
function define<T extends object>(target: T, fields: object, enumerable: boolean = false): T {
  for (const key of Reflect.ownKeys(fields)) {
    const value: unknown = Reflect.get(fields, key);
    Object.defineProperty(target, key, { value, enumerable, writable: true, configurable: true });
  }
  return target;
}

/** Calls no constructor of the app. */
export function deserializeError(
  step: string,
  stored: SerializedError,
  classes: ErrorClasses,
): unknown {
  if (stored.primitive !== undefined) return stored.primitive[0];
  const { name, message, stack, cause, errors } = stored;
  const restore = (each: SerializedError): unknown => deserializeError(step, each, classes);
  const isPlain = stored.class === "Object" && stored.lostClass === undefined;
  const copy = isPlain ? {} : define(new Error(message), { name, stack: stack ?? message });
  if (cause) define(copy, { cause: restore(cause) });
  if (errors) define(copy, { errors: errors.map(restore) });
  restoreFields(copy, step, stored, restore);
  return replaceLostFields(copy, step, stored, classes);
}

function restoreFields(
  copy: object,
  step: string,
  stored: SerializedError,
  restore: (nested: SerializedError) => unknown,
): void {
  const { fields = {}, parts = {}, nested = {}, brands = {} } = stored;
  const all: (readonly [string, unknown])[] = [
    ...Object.entries(structuredClone(fields)),
    ...Object.entries(parts).map(([key, part]) => [key, restorePart(step, key, part)] as const),
    ...Object.entries(nested).map(([key, each]) => [key, restore(each)] as const),
  ];
  // jsonb reorders keys, and every run must get the same copy.
  for (const [key, value] of all.sort(([a], [b]) => (a < b ? -1 : 1)))
    define(
      copy,
      { [key]: value },
      !HIDDEN_KEYS.has(key) || !Object.hasOwn(parts, key) || key in fields,
    );
  for (const [key, value] of Object.entries(brands))
    define(copy, { [Symbol.for(key)]: value }, key !== DETAILS_KEY);
}

/** Gives the copy its class, and stands in for what was not stored. */
function replaceLostFields(
  copy: object,
  step: string,
  stored: SerializedError,
  classes: ErrorClasses,
): object {
  const lost = stored.lostFields?.filter((key) => !Object.hasOwn(copy, key)) ?? [];
  // Handlers test and log the request, so `config.url` and `config.headers.accept` must not throw.
  for (const key of lost) if (isRequestField(copy, key)) define(copy, { [key]: { headers: {} } });
  const { prototype, lostName } = resolveClass(stored, classes);
  // A class that has been listed since then brings its methods back.
  const missing = lost.filter((key) => typeof tryGetProperty(prototype, key) !== "function");
  const ifMethod = lostName && ` If it is a method, list ${lostName} in errorClasses.`;
  const standIn = lostName && Object.defineProperty(class {}, "name", { value: lostName });
  const named = standIn ? define(Object.create(prototype), { constructor: standIn }) : prototype;
  const advice = "_zod" in copy ? ZOD_ADVICE : ifMethod;
  return Object.setPrototypeOf(copy, refuseReads(named, missing, step, advice));
}

/**
 * Extends a prototype with getters that throw. What a copy lacks is inherited in this way, so that a
 * logger's walk through its own fields cannot throw.
 */
function refuseReads(
  prototype: object,
  keys: readonly string[],
  step: string,
  advice: string = "",
): object {
  const extended: object = keys.length === 0 ? prototype : Object.create(prototype);
  for (const key of keys.filter((each) => !PROBED_KEYS.has(each)))
    Object.defineProperty(extended, key, {
      get(): never {
        throw stepMisusedError(
          `The function reads ${key} from the error of step "${step}", but the error's stored copy lacks it, because it is private, too large or not plain data.${advice} Stop reading it, and requeue the job. If you need the value, catch the error inside the step, return what you need, and requeue the job with --from "${step}".`,
        );
      },
      set(this: object, value: unknown): void {
        define(this, { [key]: value }, true);
      },
    });
  return extended;
}

function restorePart(step: string, key: string, part: Outline): unknown {
  if (key === "headers" && part.keys) return restoreHeaders(part);
  const isResponse = RESPONSE_KEYS.includes(key) && part.fields && !part.keys && !part.as;
  return isResponse ? restoreResponse(part, step) : fromOutline(part, step);
}

function fromOutline(outline: Outline, step: string = ""): unknown {
  const { fields, as, lostFields = [] } = outline;
  if (as !== undefined && as !== "list") return restoreBody(outline);
  if (fields === undefined) return restoreLeaf(outline);
  const keys = outline.keys ?? Object.keys(fields);
  const entries = keys.map((key) => [key, fromOutline(fields[key] ?? {}, step)] as const);
  if (as === "list") return entries.map(([, item]) => item);
  return Object.setPrototypeOf(
    Object.fromEntries(entries),
    refuseReads(Object.prototype, lostFields, step),
  );
}

function restoreLeaf({ value, json, type, members }: Outline): unknown {
  if (members) return new Set(members);
  if (type === "Date") return new Date(String(value));
  return json === undefined ? value : JSON.parse(json);
}

function restoreBody({ value, as, raw, type }: Outline): unknown {
  if (as === "stream") return Readable.from([]);
  const text = raw
    ? String(fromOutline(raw))
    : (JSON.stringify(fromOutline(Object(value))) ?? "{}");
  if (as === "json") return text;
  const bytes = Buffer.from(text, raw?.encoding);
  return type === "ArrayBuffer" ? new Uint8Array(bytes).buffer : bytes;
}

/** A response that had `json()` becomes a `Response` again, and any other a plain object. */
function restoreResponse(part: Outline, step: string): object {
  const { headers: storedHeaders = {}, json, ...stored } = part.fields ?? {};
  const headers = restoreHeaders(storedHeaders);
  const outline = { ...part, fields: stored, keys: Object.keys(stored).sort() };
  const fields = define(fromOutline(outline, step) as Fields, { headers }, true);
  const request = { headers: {}, options: {}, res: {} };
  if (json === undefined) return define(fields, { config: request, request, req: request });
  const body = restoreBody({ ...json, as: "bytes", value: json }) as Uint8Array<ArrayBuffer>;
  const init = { headers: tryOrUndefined(() => new Headers(headers as never)) ?? {} };
  const clone = (): object => restoreResponse(part, step);
  return define(new Response(body, init), { ...fields, clone });
}

/** The result can be read as a plain object, as `Headers` and as `AxiosHeaders`. */
function restoreHeaders(outline: Outline): object {
  const headers = fromOutline({ fields: {}, ...outline }) as Record<string, string>;
  const find = (name: string): string | undefined =>
    Object.entries(headers).find(([key]) => key.toLowerCase() === name.toLowerCase())?.[1];
  const isAxios = outline.type === "AxiosHeaders";
  const native = (): Headers => new Headers(Object.entries(headers));
  const iterate = (): Iterator<unknown> =>
    isAxios ? Object.entries(headers).values() : native().entries();
  const inherited = ["entries", "keys", "values", "forEach", "getSetCookie"].map((key) => [
    key,
    (...args: unknown[]): unknown =>
      Reflect.apply(Reflect.get(Headers.prototype, key), native(), args),
  ]);
  const methods = {
    ...Object.fromEntries(inherited),
    get: (name: string): unknown => find(name) ?? (isAxios ? undefined : null),
    has: (name: string): boolean => find(name) !== undefined,
    getContentType: (): unknown => find("content-type"),
    getContentLength: (): unknown => find("content-length"),
    toJSON: (): object => ({ ...headers }),
    [Symbol.iterator]: iterate,
  };
  return define(headers, methods);
}
