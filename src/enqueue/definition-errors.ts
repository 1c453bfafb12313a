/**
 * Tells errors that the app's own functions throw, such as `tags` or `idempotencyKey`, from
 * database errors, whose messages the dashboard must not show.
 */
import { sanitizeError } from "../base/sanitize-error.js";
import { isQueueError } from "../errors.js";

const KEY: unique symbol = Symbol.for("drizzle-queue.definition-errors");
/** The set is on `globalThis`, since the CLI and the app may use different copies of this package. */
const globals = globalThis as { [KEY]?: WeakSet<object> };

/** Runs code that calls the app's functions but not the database, and records what it throws. */
export function callDefinition<T>(call: () => T): T {
  try {
    return call();
  } catch (error) {
    (globals[KEY] ??= new WeakSet()).add(Object(error));
    throw error;
  }
}

/** No driver throws a primitive, which cannot be recorded. */
export const isDefinitionError = (error: unknown): boolean =>
  !isQueueError(error) && (Object(error) !== error || globals[KEY]?.has(error as object) === true);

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
