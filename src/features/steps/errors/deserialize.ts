/** Builds the copy of a step's error that later runs throw (ADR 0047). */

import { DETAILS_KEY } from "../../../base/error-details.js";
import { tryGetProperty } from "../../../base/safe-read.js";
import { findDetails } from "../../../base/sanitize-error.js";
import type { ErrorClasses } from "../../../define/messages.js";
import { KNOWN_CLASSES, resolvePrototype } from "./classes.js";
import { defineField, type OnMiss } from "./outline.js";
import { restorePart } from "./restore-response.js";
import { type SerializedError, storedByCopy } from "./serialize.js";
import { isTracking, readUntracked } from "./untracked-reads.js";
import { type OnLostClass, watchClassOfCopy } from "./watch-classes.js";
import { readOriginal } from "./watch-fields.js";

/** Loggers and promises read these from any error, so a read does not show that the app needs it. */
const PROBED_KEYS = new Set(["cause", "errors", "code", "toJSON", "inspect", "then"]);

/** What to do when the app uses something that a copy lacks. Both may throw. */
export interface CopyListeners {
  readonly onMiss: OnMiss;
  readonly onLostClass: OnLostClass;
}

/** Reconstructs a stored error, without calling any of the app's constructors. */
export function deserializeError(
  copy: SerializedError,
  classes: ErrorClasses,
  listeners: CopyListeners,
): unknown {
  if (copy.primitive !== undefined) return copy.primitive[0];
  const { prototype, lost } = resolvePrototype(copy, { ...KNOWN_CLASSES, ...classes });
  const error = errorWithFields(copy, prototype);
  const restore = (each: SerializedError): unknown => deserializeError(each, classes, listeners);
  if (copy.cause) defineField(error, "cause", restore(copy.cause), false);
  if (copy.errors) defineField(error, "errors", copy.errors.map(restore), false);
  // A class that has been listed since then brings its methods back.
  for (const key of copy.lostFields ?? [])
    if (typeof tryGetProperty(prototype, key) !== "function")
      defineLostField(error, key, copy, listeners.onMiss);
  if (copy.lostFields) allowLogging(error, prototype);
  watchClassOfCopy(error, lost, listeners.onLostClass);
  storedByCopy.set(error, copy);
  return error;
}

function defineLostField(error: object, key: string, copy: SerializedError, onMiss: OnMiss): void {
  const miss: OnMiss = (...read) => void (isTracking && onMiss(...read));
  const members: unknown = key === "errors" ? tryGetProperty(error, key) : undefined;
  let restored: unknown;
  const get = (): unknown => {
    readOriginal(copy, key);
    const part = Object.hasOwn(Object(copy.parts), key) && copy.parts?.[key];
    if (part) return (restored ??= restorePart(part, key, miss));
    if (!PROBED_KEYS.has(key)) miss(key, true);
    return members;
  };
  const set = (value: unknown): void => defineField(error, key, value);
  Object.defineProperty(error, key, { get, set, configurable: true });
}

/** Lets the worker and the error's own class format it, without reporting the fields they read. */
function allowLogging(error: object, prototype: object): void {
  const details = readUntracked(() => findDetails(error));
  defineField(error, Symbol.for(DETAILS_KEY), details, false);
  for (const key of ["toJSON", Symbol.for("nodejs.util.inspect.custom")]) {
    const format = tryGetProperty(prototype, key);
    if (typeof format !== "function") continue;
    const untracked = (...args: unknown[]): unknown =>
      readUntracked(() => format.apply(error, args)) ?? error;
    defineField(error, key, untracked, false);
  }
}

function errorWithFields(copy: SerializedError, prototype: object): object {
  const error = prototype === Object.prototype ? {} : createBaseError(copy, prototype);
  for (const [key, value] of Object.entries(structuredClone(copy.fields ?? {})))
    defineField(error, key, value);
  for (const [key, value] of Object.entries(copy.brands ?? {}))
    defineField(error, Symbol.for(key), value, key !== DETAILS_KEY);
  return error;
}

function createBaseError({ name, message, stack }: SerializedError, prototype: object): object {
  const error = Object.setPrototypeOf(new Error(message), prototype) as object;
  defineField(error, "name", name, false);
  defineField(error, "stack", stack ?? `${name}: ${message}`, false);
  return error;
}
