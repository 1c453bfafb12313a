/** Tells a scheduler, or the connection that a drain has kept, that the app is ending its pool. */
import type { Driver } from "../drivers/driver.js";
import { isCausedBy } from "../errors/sql-errors.js";

interface Watch {
  readonly listeners: Set<() => void>;
  readonly unwrappers: readonly (() => void)[];
}

const watchesByClient = new WeakMap<object, Watch>();

/**
 * Calls `onEnd` when the app calls the method that ends its pool.
 *
 * No driver has an event for that. postgres.js has no flag either, and a query to find out would
 * wake a sleeping database. So the public method is wrapped, for as long as anything watches it.
 *
 * @returns A function that removes `onEnd`.
 */
export function watchPoolEnd(client: object, { kind }: Driver, onEnd: () => void): () => void {
  // On postgres.js, `close` leaves the pool usable.
  const close = kind === "pglite" || kind === "bun-sql" ? ["close"] : [];
  const watch = watchesByClient.get(client) ?? wrap(client, ["end", Symbol.asyncDispose, ...close]);
  watchesByClient.set(client, watch);
  watch.listeners.add(onEnd);
  return () => {
    if (!watch.listeners.delete(onEnd) || watch.listeners.size > 0) return;
    watchesByClient.delete(client);
    for (const unwrap of watch.unwrappers) unwrap();
  };
}

function wrap(client: object, names: readonly PropertyKey[]): Watch {
  const listeners = new Set<() => void>();
  return { listeners, unwrappers: names.map((name) => notifyBefore(client, name, listeners)) };
}

/** @returns A function that restores the method, unless the app has replaced it since. */
function notifyBefore(client: object, name: PropertyKey, listeners: Set<() => void>): () => void {
  const method: unknown = Reflect.get(client, name);
  const own = Reflect.getOwnPropertyDescriptor(client, name);
  function value(this: unknown, ...args: unknown[]): unknown {
    for (const listener of listeners) listener();
    return Reflect.apply(method as () => unknown, this, args);
  }
  if (typeof method === "function")
    Reflect.defineProperty(client, name, { value, writable: true, configurable: true });
  return () => {
    if (Reflect.get(client, name) !== value) return;
    if (own) Reflect.defineProperty(client, name, own);
    else Reflect.deleteProperty(client, name);
  };
}

/**
 * Recognizes a pool that ended unnoticed: before the scheduler started, or through a saved reference
 * to its method. The match is strict, since a lost connection must not stop a scheduler for good.
 */
export const isPoolEndedError = (error: unknown): boolean =>
  isCausedBy(error, "CONNECTION_ENDED") ||
  (error instanceof Error && /after calling end on the pool|^PGlite is clos/.test(error.message));
