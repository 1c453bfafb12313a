/** Marks the signal listener of `runUntilSignal`. Registered, since the app may bundle its own copy. */
export const STOP_LISTENER: unique symbol = Symbol.for("drizzle-queue.stop-listener");
