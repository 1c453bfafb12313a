/** Builds the copy of a step's error that later runs throw (ADR 0047). */

import { DETAILS_KEY } from "../../../base/error-details.js";
import { tryGetProperty } from "../../../base/safe-read.js";
import { findDetails } from "../../../base/sanitize-error.js";
import type { ErrorClasses } from "../../../define/messages.js";
import { KNOWN_CLASSES, resolvePrototype } from "./classes.js";
import { defineField } from "./outline.js";
import { restorePart } from "./restore-response.js";
import { type SerializedError, storedByCopy } from "./serialize.js";
import { isTracking, readUntracked } from "./untracked-reads.js";
import { type OnLostClass, watchClassOfCopy } from "./watch-classes.js";
import { findOriginal } from "./watch-fields.js";

/** Loggers and promises read these from any error, so a read does not show that the app needs it. */
const PROBED_KEYS = new Set(["cause", "errors", "code", "toJSON", "inspect", "then"]);

/** What to do when the app uses something that a copy lacks. */
export interface CopyListeners {
  /** It has used a part that may differ from the original's, if only in its identity. */
  readonly onUse: () => void;
  /** It has read a value that does differ. `isUnstored`: no earlier read was stored. May throw. */
  readonly onMiss: (field: string, isUnstored?: boolean) => void;
  /** May throw. */
  readonly onLostClass: OnLostClass;
}

/** Reconstructs a stored error, without calling any of the app's constructors. */
export function deserializeError(
  copy: SerializedError,
  classes: ErrorClasses,
  listeners: CopyListeners,
): unknown {
  if (copy.primitive !== undefined) return copy.primitive[0];
  const onUse = (): void => void (isTracking && listeners.onUse());
  const onMiss: CopyListeners["onMiss"] = (...read) =>
    void (isTracking && listeners.onMiss(...read));
  const known = { ...KNOWN_CLASSES, ...classes };
  const prototype = resolvePrototype(copy, known, onUse);
  const error = errorWithFields(copy, prototype);
  const restore = (each: SerializedError): unknown => deserializeError(each, classes, listeners);
  if (copy.cause) defineField(error, "cause", restore(copy.cause), false);
  if (copy.errors) defineField(error, "errors", copy.errors.map(restore), false);
  // A class that has been listed since then brings its methods back.
  for (const key of copy.lostFields ?? [])
    if (typeof tryGetProperty(prototype, key) !== "function")
      defineLostField(error, key, copy, { onUse, onMiss, restore });
  if (copy.lostFields) allowLogging(error, prototype);
  watchClassOfCopy(
    error,
    { stored: copy, original: findOriginal(copy) },
    known,
    listeners.onLostClass,
  );
  storedByCopy.set(error, copy);
  return error;
}

type FieldListeners = Pick<CopyListeners, "onUse" | "onMiss"> & {
  readonly restore: (nested: SerializedError) => unknown;
};

const getOwn = <T>(record: Readonly<Record<string, T>> | undefined, key: string): T | undefined =>
  Object.hasOwn(Object(record), key) ? record?.[key] : undefined;

function defineLostField(
  error: object,
  key: string,
  copy: SerializedError,
  { onUse, onMiss, restore }: FieldListeners,
): void {
  const members: unknown = key === "errors" ? tryGetProperty(error, key) : undefined;
  let restored: unknown;
  const get = (): unknown => {
    // Reading the original's field adds it to `parts`.
    tryGetProperty(findOriginal(copy), key);
    const [part, nested] = [getOwn(copy.parts, key), getOwn(copy.nested, key)];
    if (part === undefined || part.isRead) onUse();
    if (nested) return (restored ??= restore(nested));
    if (part) return (restored ??= restorePart(part, key, onMiss));
    if (!PROBED_KEYS.has(key)) onMiss(key, true);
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
