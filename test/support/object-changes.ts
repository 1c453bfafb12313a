/** Records the properties, prototypes and listeners of objects, to find what has changed them. */
import { EventEmitter } from "node:events";
import { types } from "node:util";

/** For each path, such as `pool.end`, the values that must stay the same. */
export type Snapshot = Map<string, readonly unknown[]>;

const isObject = (value: unknown): value is object => Object(value) === value;

const pathOf = (name: string, key: string | symbol): string =>
  typeof key === "string" ? `${name}.${key}` : `${name}[${key.description}]`;

/** @param reduce Maps a property's value to the part of it that is compared. */
export function snapshot(
  objects: Readonly<Record<string, object>>,
  reduce: (value: unknown) => unknown = (value) => value,
): Snapshot {
  const entries: Snapshot = new Map();
  for (const [name, object] of Object.entries(objects)) {
    entries.set(`${name} prototype`, [Object.getPrototypeOf(object), Object.isExtensible(object)]);
    for (const key of Reflect.ownKeys(object)) {
      const { value, get, set, ...attributes } = Object(
        Object.getOwnPropertyDescriptor(object, key),
      );
      entries.set(pathOf(name, key), [
        ...[value, get, set].map(reduce),
        JSON.stringify(attributes),
      ]);
    }
    if (object instanceof EventEmitter && Object.hasOwn(object, "_events"))
      for (const event of object.eventNames())
        entries.set(`${name}.on("${String(event)}")`, [object.listenerCount(event)]);
  }
  return entries;
}

/**
 * Reduces the values of an object that has state, or that is compared with another of its kind. Only
 * a function's source counts, and whether a value is a proxy.
 */
export function toShape(value: unknown): unknown {
  if (types.isProxy(value)) return "proxy";
  return typeof value === "function" ? Function.prototype.toString.call(value) : "data";
}

/** The paths that were added, removed or changed. */
export const listChanges = (before: Snapshot, after: Snapshot): string[] =>
  [...new Set([...before.keys(), ...after.keys()])].filter((path) => {
    const [old, now] = [before.get(path), after.get(path)];
    return !old || !now || old.some((value, index) => !Object.is(value, now[index]));
  });

/** The classes, functions and namespaces that `holder` has, and the prototypes of the classes. */
export function membersOf(holder: object, prefix: string = ""): Record<string, object> {
  const members = Object.getOwnPropertyNames(holder).flatMap((name) => {
    const value: unknown = Reflect.get(holder, name);
    return [
      [prefix + name, value],
      [`${prefix}${name}.prototype`, Object(value).prototype],
    ];
  });
  return Object.fromEntries(members.filter(([, value]) => isObject(value)));
}
