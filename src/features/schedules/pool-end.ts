/** Tells a scheduler that the app has ended its pool, after which it can never run again. */
import type { Driver } from "../../db/drivers/driver.js";
import { isCausedBy } from "../../db/errors/sql-errors.js";

const listenersByClient = new WeakMap<object, Set<() => void>>();

/**
 * Calls `onEnd` when the app calls the method that ends its pool.
 *
 * No driver has an event for that. postgres.js has no flag either, and a query to find out would
 * wake a sleeping database. So the public method is wrapped, once for each pool.
 *
 * @returns A function that removes `onEnd`.
 */
export function watchPoolEnd(client: object, { kind }: Driver, onEnd: () => void): () => void {
  const listeners = listenersByClient.get(client) ?? new Set();
  if (!listenersByClient.has(client)) {
    listenersByClient.set(client, listeners);
    // On postgres.js, `close` leaves the pool usable.
    const close = kind === "pglite" || kind === "bun-sql" ? ["close"] : [];
    for (const name of ["end", Symbol.asyncDispose, ...close])
      notifyBefore(client, name, listeners);
  }
  listeners.add(onEnd);
  return () => void listeners.delete(onEnd);
}

function notifyBefore(client: object, name: PropertyKey, listeners: Set<() => void>): void {
  const method: unknown = Reflect.get(client, name);
  if (typeof method !== "function") return;
  function value(this: unknown, ...args: unknown[]): unknown {
    for (const listener of listeners) listener();
    return Reflect.apply(method as () => unknown, this, args);
  }
  Reflect.defineProperty(client, name, { value, writable: true, configurable: true });
}

/**
 * Recognizes a pool that ended unnoticed: before the scheduler started, or through a saved reference
 * to its method. The match is strict, since a lost connection must not stop a scheduler for good.
 */
export const isPoolEndedError = (error: unknown): boolean =>
  isCausedBy(error, "CONNECTION_ENDED") ||
  (error instanceof Error && /after calling end on the pool|^PGlite is clos/.test(error.message));
