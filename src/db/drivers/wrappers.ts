/** Detects an app's wrappers around Drizzle and the drivers, and adds our own. */
import { isProxy } from "../destination.js";

/** The private session of a Drizzle database or transaction, through which it sends all queries. */
interface DrizzleSession<Client> {
  client: Client;
}

export const getSession = <Client>(target: object): DrizzleSession<Client> =>
  Object(Reflect.get(target, "session"));

/** Whether `value` could be the function `name` as a package declared it. */
export const isDeclaredAs = (value: unknown, name: string): value is () => unknown =>
  typeof value === "function" && !isProxy(value) && value.name === name && value.length > 0;

const getOwnKind = (prototype: object): unknown =>
  Object.hasOwn(prototype, "constructor") &&
  Object.getOwnPropertyDescriptor(prototype.constructor, Symbol.for("drizzle:entityKind"))?.value;

/**
 * Whether one class declares the method, and no proxy, subclass or assignment replaces it. Unlike a
 * `function` or a tracer's wrapper, a method has no properties but `name` and `length`.
 */
export function hasOriginalMethod(target: object, name: string): boolean {
  const methods: unknown[] = [];
  for (let owner = target; owner !== null; owner = Object.getPrototypeOf(owner)) {
    if (isProxy(owner)) return false;
    if (!Object.hasOwn(owner, name)) continue;
    const { enumerable, value } = Object(Object.getOwnPropertyDescriptor(owner, name));
    if (owner === target || enumerable) return false;
    methods.push(value);
    // This class of Drizzle 1.0 redeclares `transaction`, only to narrow its type.
    if (getOwnKind(owner) === "PostgresDatabase") break;
  }
  const [method] = methods;
  return methods.length === 1 && isDeclaredAs(method, name) && Reflect.ownKeys(method).length === 2;
}

/** Whether the app's code may run between `db.transaction` and the driver. */
export function isDatabaseWrapped(db: object): boolean {
  const { $primary, transaction } = Object(db);
  // Before Drizzle 1.0, `withReplicas` returns a plain object whose methods call the primary.
  if ($primary && !isProxy(db) && Object.hasOwn(db, "transaction"))
    return (
      transaction.name !== "transaction" || transaction.length > 0 || isDatabaseWrapped($primary)
    );
  return !(
    hasOriginalMethod(db, "transaction") &&
    hasOriginalMethod(getSession(db), "transaction") &&
    hasOriginalMethod(getSession(db), "prepareQuery")
  );
}

/** Returns a shallow copy of the same class, with some properties replaced. */
export const copyWith = <T extends object>(original: T, properties: object): T =>
  Object.assign(Object.create(Object.getPrototypeOf(original)), original, properties);

class MethodReplacer implements ProxyHandler<object> {
  protected readonly target: object;
  readonly #methods: object;

  constructor(target: object, methods: object) {
    this.target = target;
    this.#methods = methods;
  }

  get(_: object, key: string | symbol): unknown {
    if (Object.hasOwn(this.#methods, key)) return Reflect.get(this.#methods, key);
    const value: unknown = Reflect.get(this.target, key);
    return typeof value === "function" && key !== "constructor" ? value.bind(this.target) : value;
  }

  set(_: object, key: string | symbol, value: unknown): boolean {
    return Reflect.set(this.target, key, value);
  }
}

/** Inherits from its target as `Object.create` would. V8 slows down writes to a real prototype. */
class ObjectMethodReplacer extends MethodReplacer {
  has(_: object, key: string | symbol): boolean {
    return key in this.target;
  }

  getPrototypeOf(): object {
    return this.target;
  }
}

/** Returns a proxy of `target` with some methods replaced. `target` itself is not modified. */
export const withMethods = <T extends object>(target: T, methods: object): T =>
  // A proxy may not replace a read-only property of its own target, so it gets a stand-in.
  (typeof target === "function"
    ? new Proxy(
        Function.prototype.bind.call(target, undefined),
        new MethodReplacer(target, methods),
      )
    : new Proxy({}, new ObjectMethodReplacer(target, methods))) as T;

/**
 * Calls `begin` while the session of `db` has a proxy of its pool, which is the only way to reach a
 * transaction's connection before BEGIN. Drizzle requests the connection synchronously, so the pool
 * is back before any other request runs. If a wrapper delays Drizzle, `methods` are never called.
 */
export function withPoolMethods<Pool extends object, T>(
  db: object,
  methods: (pool: Pool) => object,
  begin: () => T,
): T {
  const session = getSession<Pool>(db);
  const { value: pool, writable } = Object.getOwnPropertyDescriptor(session, "client") ?? {};
  if (!writable) return begin();
  session.client = withMethods(pool, methods(pool));
  try {
    return begin();
  } finally {
    session.client = pool;
  }
}
