/** Inspects a step's error or its copy, without the reports that the app's own reads cause. */
import { getAggregatedErrors, tryGetProperty, tryOrUndefined } from "../../../base/safe-read.js";

const MAX_ERRORS_IN_CHAIN = 1_000;

/** Errors and their copies report the app's reads. This is false while the library reads them. */
export let isTracking: boolean = true;

export function readUntracked<T>(read: () => T): T | undefined {
  const before = isTracking;
  isTracking = false;
  const result = tryOrUndefined(read);
  isTracking = before;
  return result;
}

/** The members of an `AggregateError`. */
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
