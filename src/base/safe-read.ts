/** Reads values that the app has thrown or passed in, without ever throwing. */

/** Returns undefined if `read` throws, as a getter may. */
export function tryOrUndefined<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

export const tryGetProperty = (value: unknown, key: PropertyKey): unknown =>
  tryOrUndefined(() => Reflect.get(Object(value) as object, key) as unknown);

/** The first members of an `AggregateError`, or of a subclass. Undefined for other errors. */
export const getAggregatedErrors = (
  error: unknown,
  max: number,
  isSubclass: boolean = false,
): readonly unknown[] | undefined =>
  tryOrUndefined(() => {
    const isAggregate = isSubclass || tryGetProperty(error, "name") === "AggregateError";
    const errors = isAggregate && tryGetProperty(error, "errors");
    return Array.isArray(errors) ? errors.slice(0, max) : undefined;
  });

export const hasQueryParameters = (error: unknown): boolean =>
  tryOrUndefined(() => "query" in Object(error) && "params" in Object(error)) === true;

const MAX_ERRORS_IN_CHAIN = 1_000;

/** The members of an `AggregateError`. */
export const getMembers = (error: unknown): readonly unknown[] | undefined =>
  tryOrUndefined(() =>
    getAggregatedErrors(error, MAX_ERRORS_IN_CHAIN, error instanceof AggregateError),
  );

/** The error, its causes, and the members of each `AggregateError` among them. */
export function collectErrorChain(thrown: unknown): ReadonlySet<unknown> {
  const chain = new Set([thrown]);
  for (const each of chain)
    for (const cause of [tryGetProperty(each, "cause"), ...(getMembers(each) ?? [])])
      if (cause !== undefined && chain.size < MAX_ERRORS_IN_CHAIN) chain.add(cause);
  return chain;
}
