import { isObject } from "./options.js";

const EMPTY_PROTOTYPE: object = Object.freeze(Object.create(null));

/**
 * Creates an object that inherits nothing, so that a job may be called `constructor` or `__proto__`.
 * It still has a prototype, because Drizzle crashes on a schema file's export that has none.
 */
export const createNameMap = <T>(): Record<string, T> => Object.create(EMPTY_PROTOTYPE);

/**
 * Whether this is an object literal, or inherits nothing. Rejects arrays, and `{ __proto__: … }`,
 * which sets the prototype instead of defining a name.
 */
export function isPlainObject(value: unknown): value is object {
  if (!isObject(value)) return false;
  const prototype: object | null = Object.getPrototypeOf(value);
  if (prototype === null || prototype === Object.prototype) return true;
  // Another copy of this package has its own empty prototype.
  return Object.getPrototypeOf(prototype) === null && Reflect.ownKeys(prototype).length === 0;
}
