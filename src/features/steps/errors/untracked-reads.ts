/** Inspects an error that may be a copy, without the reports that the app's own reads cause. */
import { getAggregatedErrors, tryGetProperty, tryOrUndefined } from "../../../base/safe-read.js";
import type { OnMiss, Outlines } from "./outline.js";

const MAX_ERRORS_IN_CHAIN = 1_000;

/** The getters that a deserialized error has in place of fields that were not stored. */
export const droppedFieldGetters = new WeakSet<object>();

/** The stored parts of each deserialized error, in case another step throws it. */
export const partsByCopy = new WeakMap<object, Outlines>();

/**
 * A deserialized error reports when the app reads a field that was not stored. This flag turns that
 * reporting off while the library itself reads the error.
 */
let isReadTrackingOff = false;

export function readUntracked<T>(read: () => T): T | undefined {
  const before = isReadTrackingOff;
  isReadTrackingOff = true;
  const result = tryOrUndefined(read);
  isReadTrackingOff = before;
  return result;
}

export const whileTracking =
  (onMiss: OnMiss | undefined): OnMiss =>
  (field) =>
    void (isReadTrackingOff || onMiss?.(field));

/** True if `error` was rebuilt from a stored step error, and this field had not been stored. */
export const isDroppedField = (error: object, key: PropertyKey): boolean =>
  droppedFieldGetters.has(Reflect.getOwnPropertyDescriptor(error, key)?.get ?? error);

/** The members of an `AggregateError`. Call it untracked, since a copy reports `instanceof`. */
export const getMembers = (error: unknown): readonly unknown[] | undefined =>
  tryOrUndefined(() =>
    getAggregatedErrors(error, MAX_ERRORS_IN_CHAIN, error instanceof AggregateError),
  );

/** The error, its causes, and the members of each `AggregateError` among them. Never throws. */
export function collectErrorChain(thrown: unknown): ReadonlySet<unknown> {
  const chain = new Set([thrown]);
  readUntracked(() => {
    for (const each of chain)
      for (const cause of [tryGetProperty(each, "cause"), ...(getMembers(each) ?? [])])
        if (cause !== undefined && chain.size < MAX_ERRORS_IN_CHAIN) chain.add(cause);
  });
  return chain;
}
