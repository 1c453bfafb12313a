/**
 * Tells errors that the app's own functions throw, such as `tags` or `idempotencyKey`, from
 * database errors, whose messages the dashboard must not show.
 */
import { isObject } from "../base/options.js";
import { sanitizeError } from "../base/sanitize-error.js";
import { isQueueError } from "../errors.js";

/** A global symbol, since the CLI and the app may use different copies of this package. */
const FROM_DEFINITION: unique symbol = Symbol.for("drizzle-queue.from-definition");

/** Runs code that calls the app's functions but not the database, and marks what it throws. */
export function callDefinition<T>(call: () => T): T {
  try {
    return call();
  } catch (error) {
    if (isObject(error)) Reflect.defineProperty(error, FROM_DEFINITION, { value: true });
    throw error;
  }
}

/** No driver throws a primitive or a frozen value, which cannot be marked. */
export const isDefinitionError = (error: unknown): boolean =>
  !isQueueError(error) &&
  (!Object.isExtensible(error) || Object.hasOwn(error as object, FROM_DEFINITION));

/** Says what one of the app's functions threw, with the stack frame that names the function. */
export function describeDefinitionError(thrown: unknown): string {
  const { name, message, stack } = sanitizeError(thrown);
  const frame = /^\s+(at .*:\d+\)?)$/m.exec(stack ?? "")?.[1];
  return `A function of the app threw ${name}: ${message}${frame ? `, ${frame}` : ""}`;
}

/** Like {@link describeDefinitionError}, for a validation error caused by a schema that threw. */
export const describeSchemaError = (error: Error): string =>
  isQueueError(error, "INVALID_PAYLOAD") && error.cause !== undefined
    ? ` ${describeDefinitionError(error.cause)}`
    : "";
