/** Finds the fields of an input that a schema of any library uses (ADR 0055). */
import { isObject, type Properties } from "../base/options.js";
import { check, type Schema } from "./schema.js";

/** The fields that a schema has read, for each object of which it has read any. */
type ReadFields = Map<object, Set<PropertyKey>>;

/**
 * Gives the input without the fields that the schema drops, as JSON text. A webhook may differ in those when it comes
 * again, and a subscriber may take only a part of a message.
 *
 * `stored` may still have them if the schema has a transform, and the output may have other names. So a field counts
 * if it is stored, and the schema reads it or passes it on.
 */
export function keptInput(
  schema: Schema,
  { input, stored }: { readonly input: string; readonly stored: string },
): string {
  const value: unknown = JSON.parse(stored);
  const read: ReadFields = new Map();
  const checked = check(schema, watched(value, read));
  // A transform may refuse a proxy, as `structuredClone` does. Then all that is stored counts.
  const output = checked.success ? checked.data : value;
  return JSON.stringify(kept(JSON.parse(input), value, output, read));
}

/** Gives a value that notes which of its fields are read, at any depth. */
const watched = (value: unknown, read: ReadFields): unknown =>
  isObject(value)
    ? new Proxy(value, {
        get(target, field) {
          const part: unknown = Reflect.get(target, field);
          if (!Object.hasOwn(target, field)) return part;
          read.set(target, (read.get(target) ?? new Set<PropertyKey>()).add(field));
          return watched(part, read);
        },
      })
    : value;

function kept(input: unknown, stored: unknown, output: unknown, read: ReadFields): unknown {
  if (!isObject(input) || !isObject(stored)) return input;
  const passedOn: Properties = isObject(output) ? output : {};
  // An object that the schema has not looked into counts as a whole.
  const isUsed = (field: string): boolean =>
    (read.get(stored)?.has(field) ?? true) || Object.hasOwn(passedOn, field);
  const entries = Object.entries(input)
    .filter(([field]) => Object.hasOwn(stored, field) && isUsed(field))
    .map(([field, part]) => [field, kept(part, stored[field], passedOn[field], read)] as const);
  return Array.isArray(input) ? entries.map(([, part]) => part) : Object.fromEntries(entries);
}
