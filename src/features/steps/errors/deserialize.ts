/** Builds the copy of a step's error that later runs throw (ADR 0047). */

import { DETAILS_KEY } from "../../../base/error-details.js";
import { tryGetProperty } from "../../../base/safe-read.js";
import { findDetails } from "../../../base/sanitize-error.js";
import type { ErrorClasses } from "../../../define/messages.js";
import { KNOWN_CLASSES, resolvePrototype } from "./classes.js";
import { defineField, type OnMiss } from "./outline.js";
import { restorePart } from "./restore-response.js";
import type { SerializedError } from "./serialize.js";
import {
  droppedFieldGetters,
  partsByCopy,
  readUntracked,
  whileTracking,
} from "./untracked-reads.js";

/** Loggers and promises read these from any error, so a read does not show that the app needs it. */
const PROBED_KEYS = new Set(["cause", "errors", "code", "toJSON", "inspect", "then"]);

/**
 * Reconstructs a stored error, without calling any of the app's constructors.
 *
 * @param onMiss Called when the app uses something that could not be restored: a dropped field, or
 * a class that is not in `classes`. Any `instanceof` check counts as using the class.
 */
export function deserializeError(
  copy: SerializedError,
  classes: ErrorClasses,
  onMiss?: OnMiss,
): unknown {
  if (copy.primitive !== undefined) return copy.primitive[0];
  const miss = whileTracking(onMiss);
  const prototype = resolvePrototype(copy, { ...KNOWN_CLASSES, ...classes }, miss);
  const error = errorWithFields(copy, prototype);
  if (copy.cause) defineField(error, "cause", deserializeError(copy.cause, classes, onMiss), false);
  const members = copy.errors?.map((each) => deserializeError(each, classes, onMiss));
  if (members) defineField(error, "errors", members, false);
  for (const key of copy.lostFields ?? []) {
    let restored: unknown;
    const get = (): unknown => {
      const part = copy.parts && Object.hasOwn(copy.parts, key) && copy.parts[key];
      if (part) return (restored ??= restorePart(part, key, miss));
      miss(PROBED_KEYS.has(key) ? undefined : key);
      return key === "errors" ? members : undefined;
    };
    droppedFieldGetters.add(get);
    const set = (value: unknown): void => defineField(error, key, value);
    Object.defineProperty(error, key, { get, set, configurable: true });
  }
  if (copy.parts) partsByCopy.set(error, copy.parts);
  if (copy.lostFields) allowLogging(error, prototype);
  return error;
}

/** Lets the worker and the error's own class format it, without reporting the fields they read. */
function allowLogging(error: object, prototype: object): void {
  defineField(
    error,
    Symbol.for(DETAILS_KEY),
    readUntracked(() => findDetails(error)),
    false,
  );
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
