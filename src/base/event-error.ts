/** Shortens a sanitized error for events and logs. */
import { tryGetProperty, tryOrUndefined } from "./safe-read.js";
import { type SanitizedError, sanitizeError, unwrapDriverError } from "./sanitize-error.js";

/** An error as reported in events. Its strings are truncated. */
export interface EventError {
  readonly name: string;
  /** The class of an attempt's error, if it extends `Error` without setting its `name`. */
  readonly className?: string;
  readonly message: string;
  /** The error's own code, or the SQLSTATE of a database error. */
  readonly code?: string;
  /**
   * The stack frames of an attempt's error. The message that normally precedes the frames is
   * omitted, because it may contain data that was removed from `message`.
   */
  readonly stack?: string;
  /** The step that threw the error. Set only in an attempt's final event. */
  readonly step?: string;
  /** The error that caused this one. */
  readonly cause?: EventError;
  /** The inner errors of an `AggregateError`. */
  readonly errors?: readonly EventError[];
}

const MAX_EVENT_MESSAGE_LENGTH = 500;

/** Converts any thrown value to an `EventError` without a stack. Never throws. */
export const eventError = (thrown: unknown): EventError =>
  toEventError(sanitizeError(thrown), false);

/** Converts the error that ended an attempt to an `EventError` with its stack. */
export function eventErrorWithStack(thrown: unknown): EventError {
  const error = toEventError(sanitizeError(thrown), true);
  const className = error.name === "Error" ? findClassName(unwrapDriverError(thrown)) : undefined;
  return className === undefined ? error : { ...error, className };
}

/** Reads a descriptor, because the copy of a step's error reports a read of its `constructor`. */
function findClassName(error: unknown): string | undefined {
  const name: unknown = tryOrUndefined(
    () => Object.getOwnPropertyDescriptor(Object.getPrototypeOf(error), "constructor")?.value.name,
  );
  const isOwnClass = typeof name === "string" && /^(?!Error$|Object$)[\w$]{1,100}$/.test(name);
  return isOwnClass && tryGetProperty(error, "stack") !== undefined ? name : undefined;
}

function toEventError(error: SanitizedError, hasStack: boolean): EventError {
  const { name, message, code, stack, cause, errors } = error;
  const frames = hasStack && stack?.split("\n").filter((line) => /^\s+at /.test(line));
  return {
    name,
    message: message.slice(0, MAX_EVENT_MESSAGE_LENGTH),
    ...(code !== null && { code }),
    ...(frames && frames.length > 0 && { stack: frames.join("\n") }),
    ...(cause && { cause: toEventError(cause, hasStack) }),
    ...(errors && { errors: errors.map((each) => toEventError(each, hasStack)) }),
  };
}
