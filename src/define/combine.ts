/** Merges definitions from several modules of an app (ADR 0058). */
import { createNameMap } from "../base/name-map.js";
import { invalidOption, isObject } from "../base/options.js";
import { usageError } from "../errors.js";

/** The return type of {@link combine}: one object with the properties of all arguments. */
export type Combined<Parts extends readonly object[], All = unknown> = Parts extends readonly [
  infer First,
  ...infer Rest extends readonly object[],
]
  ? Combined<Rest, All & First>
  : Parts extends readonly []
    ? { readonly [Name in keyof All]: All[Name] }
    : All & Parts[number];

/** The keys of an object type, or `never` if it has a string index signature. */
type LiteralKeys<Part> = string extends keyof Part ? never : keyof Part & string;

/** The keys that occur in more than one of the objects. */
type DuplicateKeys<Parts, Seen = never, Shared = never> = Parts extends readonly [
  infer First,
  ...infer Rest,
]
  ? DuplicateKeys<Rest, Seen | LiteralKeys<First>, Shared | Extract<LiteralKeys<First>, Seen>>
  : Shared;

/** Resolves to `Parts` if all keys are unique, otherwise to a compile-time error message. */
type WithoutDuplicateKeys<Parts extends readonly object[]> = [DuplicateKeys<Parts>] extends [never]
  ? Parts
  : readonly `drizzle-queue: two arguments define "${DuplicateKeys<Parts> & string}"`[];

/**
 * Merges the jobs, messages, limits or handlers of several modules into one frozen object.
 *
 * A duplicate name is a compile error, whereas `{ ...a, ...b }` would silently keep the last one.
 *
 * @throws {QueueError} `INVALID_OPTION` when a name is defined twice, or an argument is not an
 * object.
 * @example
 * import { combine } from "drizzle-queue";
 *
 * const billingJobs = { charge: defineJob({ payload: z.object({ orderId: z.uuid() }) }) };
 * const mailJobs = { welcome: defineJob({ payload: z.object({ userId: z.uuid() }) }) };
 * export const queue = createQueue({ jobs: combine(billingJobs, mailJobs) });
 */
export function combine<const Parts extends readonly object[]>(
  ...parts: WithoutDuplicateKeys<Parts>
): Combined<Parts>;
export function combine(...parts: readonly unknown[]): unknown {
  const merged = createNameMap<unknown>();
  for (const [index, part] of parts.entries()) {
    const label = `combine(): argument ${index + 1}`;
    if (!isObject(part) || Array.isArray(part))
      throw invalidOption(label, "an object keyed by name, as in combine(a, b)", part);
    for (const [name, value] of Object.entries(part)) {
      if (name in merged)
        throw usageError(
          `${label} defines "${name}", which is already defined. Rename one of them.`,
        );
      merged[name] = value;
    }
  }
  return Object.freeze(merged);
}
