import { type ReadError, readError } from "./read-error.js";

/** An error in an event, with texts of limited length. */
export interface EventError {
  readonly name: string;
  readonly message: string;
  /** The error's own code, or the SQLSTATE of a database error. */
  readonly code?: string;
  /** The stack of an attempt's error without its message, which may say more than `message`. */
  readonly stack?: string;
  /** The step that threw it, in the event that ends an attempt. */
  readonly step?: string;
  /** The error that caused this one. */
  readonly cause?: EventError;
  /** The errors that an `AggregateError` stands for. */
  readonly errors?: readonly EventError[];
}

/** The longest message of an error that an event carries. */
const MAX_MESSAGE_LENGTH = 500;

/** Describes anything that was thrown. Never throws. */
export const eventError = (thrown: unknown): EventError => toEventError(readError(thrown), false);

/** Describes the error that ended an attempt, with its stack. */
export const attemptEventError = (thrown: unknown): EventError =>
  toEventError(readError(thrown), true);

function toEventError(error: ReadError, hasStack: boolean): EventError {
  const { name, message, code, stack, cause, errors } = error;
  const frames = hasStack && stack?.split("\n").filter((line) => /^\s+at /.test(line));
  return {
    name,
    message: message.slice(0, MAX_MESSAGE_LENGTH),
    ...(code !== null && { code }),
    ...(frames && frames.length > 0 && { stack: frames.join("\n") }),
    ...(cause && { cause: toEventError(cause, hasStack) }),
    ...(errors && { errors: errors.map((each) => toEventError(each, hasStack)) }),
  };
}
