import { after, nextTurn } from "./clock.js";

/** Thrown when an answer has not come in time. */
export class DeadlineError extends Error {
  override readonly name = "DeadlineError";
}

/**
 * Waits for `promise`, but not longer than `deadlineMs`.
 *
 * @throws {DeadlineError} when the time is up. Its message names `what` was waited for.
 */
export async function withDeadline<T>(
  deadlineMs: number,
  what: string,
  promise: Promise<T>,
): Promise<T> {
  let callOff = (): void => {};
  const deadline = new Promise<never>((_, reject) => {
    callOff = after(deadlineMs, () =>
      // If the event loop was blocked, timers run before sockets are read. Read first: the answer
      // may be there.
      nextTurn(() => reject(new DeadlineError(`No answer after ${deadlineMs} ms: ${what}.`))),
    );
  });
  try {
    return await Promise.race([promise, deadline]);
  } finally {
    callOff();
  }
}

/** Waits for `promise`, but not longer than `timeoutMs`. Gives undefined when the time is up. */
export async function within<T>(timeoutMs: number, promise: Promise<T>): Promise<T | undefined> {
  let callOff = (): void => {};
  const timeout = new Promise<undefined>((resolve) => {
    callOff = after(timeoutMs, () => resolve(undefined));
  });
  try {
    return await Promise.race([promise, timeout]);
  } finally {
    callOff();
  }
}
