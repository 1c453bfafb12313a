/**
 * Identifies the physical database behind a Drizzle object, and notifies watchers when this process
 * uses it.
 *
 * One Drizzle instance can route to many databases: apps with a database per tenant give it a pool
 * that chooses by async context. Callers then cannot share cached facts or send each other's
 * statements.
 */

/** The properties of a Drizzle database or transaction that expose its driver. */
interface DrizzleInternals {
  /** The primary database, to which `withReplicas` sends our statements. */
  readonly $primary?: DrizzleInternals;
  readonly session?: { readonly client?: Client; readonly options?: { readonly logger?: unknown } };
}

type DatabaseAddress = Readonly<Record<"host" | "port" | "database", string | number>>;

interface Client {
  /** Set on a single node-postgres connection. */
  readonly connectionParameters?: DatabaseAddress;
  /**
   * The address of a `drizzle-orm/postgres` connection. Pools of that driver also have `cfg`, so
   * `backendKey` is used to recognize a single connection.
   */
  readonly cfg?: DatabaseAddress;
  readonly backendKey?: object | null;
}

/**
 * Maps a Drizzle database, and then a server address (host, port and database name), to the object
 * that serves as the cache key for that address.
 */
const cacheKeysByAddress = new WeakMap<object, Map<string, object>>();

/**
 * Returns a cache key that identifies the physical database which the next statement will reach.
 *
 * @returns Undefined if application code chooses the database.
 */
export function getDatabaseCacheKey(target: object): object | undefined {
  const { client } = getPrimaryDb(target).session ?? {};
  const database = getDrizzleIdentity(target);
  const parameters = client?.backendKey ? client.cfg : client?.connectionParameters;
  if (parameters === undefined) return isUnmodifiedClient(client) ? database : undefined;
  const { host, port, database: name } = parameters;
  const address = `${host}:${port}/${name}`;
  // Each server address gets its own cache key. The first address seen gets `database`, the key for
  // statements that run directly on the pool. Most pools have only one address, so their
  // transactions and direct statements share a cache.
  const addresses = cacheKeysByAddress.get(database) ?? new Map([[address, database]]);
  const destination = addresses.get(address) ?? {};
  cacheKeysByAddress.set(database, addresses.set(address, destination));
  return destination;
}

/**
 * Returns a key that is equal for Drizzle instances that use the same pool or client, so that one
 * query can serve the callers of all of them.
 *
 * @returns Undefined if application code chooses the database, for example per tenant.
 */
export function getPoolIdentity(db: object): object | undefined {
  const primary = getPrimaryDb(db);
  const { client, options } = primary.session ?? {};
  if (isProxy(db) || Object.hasOwn(primary, "execute") || !isUnmodifiedClient(client))
    return undefined;
  // An instance with a Drizzle logger gets a key of its own. If it shared queries with other
  // instances, the logger would see their statements or miss its own.
  return options?.logger === undefined ? client : db;
}

/** The driver's pool or client behind a Drizzle database. */
export function getClient(db: object): unknown {
  const { $client } = db as { readonly $client?: unknown };
  // A lazy `db` may bind or wrap every function that it returns. The clients of postgres.js and Bun
  // are functions, and lose their methods that way.
  const isStripped = typeof $client === "function" && !("unsafe" in $client);
  return (isStripped && getPrimaryDb(db).session?.client) || $client;
}

/** The name of a Drizzle object's class, which survives minification. */
export function getEntityKind(value: object): string | undefined {
  const kind: unknown = Object(value.constructor)[Symbol.for("drizzle:entityKind")];
  return typeof kind === "string" ? kind : undefined;
}

const getPrimaryDb = (target: DrizzleInternals): DrizzleInternals => target.$primary ?? target;

/**
 * A client that has one of these methods comes from a known driver. In order, they identify a
 * node-postgres pool, a node-postgres client, PGlite and `drizzle-orm/postgres`.
 */
const KNOWN_DRIVER_METHODS = [
  "_pulseQueue",
  "_pulseQueryQueue",
  "describeQuery",
  "outsideTransaction",
];

/**
 * Whether the client comes from a known driver, is not a proxy, and overrides no method that
 * Drizzle calls.
 */
export function isUnmodifiedClient(client: object | undefined): boolean {
  if (!client || isProxy(client)) return false;
  // The clients of postgres.js and Neon's HTTP driver are functions. Detect a wrapper around their
  // `unsafe` method by its parameter count: the original has one required parameter, and a wrapper
  // has zero or three.
  if (typeof client === "function")
    return Object.getOwnPropertyDescriptor(client, "unsafe")?.value?.length === 1;
  for (let owner: object | null = client; owner !== null; owner = Object.getPrototypeOf(owner)) {
    const has = (method: string): boolean => Object.hasOwn(owner as object, method);
    if (has("query") || has("connect"))
      return KNOWN_DRIVER_METHODS.some(has) || isNeonPoolPrototype(client, owner);
  }
  return false;
}

/**
 * Whether `owner` is the prototype of Neon's pool, which extends the node-postgres pool and
 * overrides `query`.
 */
const isNeonPoolPrototype = (client: Client, owner: object): boolean =>
  "hasFetchUnsupportedListeners" in client &&
  isUnmodifiedClient(Object.getPrototypeOf(owner) as Client);

let nativeIsProxy: ((value: object) => boolean) | undefined;

export function isProxy(value: object): boolean {
  nativeIsProxy ??= globalThis.process?.getBuiltinModule?.("node:util").types.isProxy;
  return nativeIsProxy?.(value) === true;
}

/**
 * A subscriber that is notified when this process uses a database. Other installed versions of
 * this package read it through `globalThis`, so its keys must not change.
 */
interface DbActivityWatcher {
  /** Identifies the Drizzle database to watch. If undefined, every database is watched. */
  readonly database: object | undefined;
  readonly onUse: () => void;
}

/**
 * Watchers are stored on `globalThis`, because an app may bundle this package's entry points
 * separately.
 */
const DB_WATCHERS_KEY = Symbol.for("drizzle-queue.database-use");
const globals = globalThis as { [DB_WATCHERS_KEY]?: Set<DbActivityWatcher> };

/** Identifies a Drizzle database by its dialect object, which its transactions share. */
export const getDrizzleIdentity = (target: object): object =>
  (target as { readonly dialect?: object }).dialect ?? target;

/**
 * Calls `onUse` whenever this library sends a statement through `db` in this process.
 *
 * If `db` is the only Drizzle instance being watched, statements through any other instance count
 * too, because an app may have two instances for one database, one pooled and one direct.
 *
 * @param db Pass undefined to watch every database. This does not count as a second watched
 * instance.
 * @returns A function that unsubscribes.
 */
export function watchDbActivity(db: object | undefined, onUse: () => void): () => void {
  const watchers = (globals[DB_WATCHERS_KEY] ??= new Set());
  const watcher = { database: db && getDrizzleIdentity(db), onUse };
  watchers.add(watcher);
  return () => void watchers.delete(watcher);
}

/** Notifies watchers that a statement is about to be sent. */
export function notifyDbActivity(target: object): void {
  const watchers = globals[DB_WATCHERS_KEY];
  if (watchers === undefined || watchers.size === 0) return;
  const used = getDrizzleIdentity(target);
  const watched = new Set([...watchers].flatMap(({ database }) => database ?? []));
  for (const { database = used, onUse } of watchers)
    if (watched.size === 1 || database === used) onUse();
}
