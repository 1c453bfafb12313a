/** Keeps an unset variable from turning a filter off, both at run time and by type. */
import { isObject } from "../base/options.js";
import { usageError } from "../errors.js";

/**
 * The filters that say whose rows are meant, so that a read without one shows other people's. The
 * parsers of `tags` and `limitKey` reject undefined themselves.
 */
export const OWNER_FILTERS = ["tenant", "id", "key", "idempotencyKey", "payload", "where"] as const;
export type OwnerFilter = (typeof OWNER_FILTERS)[number];

/** @throws {QueueError} `INVALID_OPTION` if `filter` has one of these fields, but no value for it. */
export function assertDefinedFilters(
  method: string,
  filter: unknown,
  fields: readonly string[],
): void {
  if (!isObject(filter)) return;
  const field = fields.find((each) => each in filter && filter[each] === undefined);
  // Advice to omit the field would lead to the very result that this check prevents.
  if (field !== undefined)
    throw usageError(
      `${method}(): ${field} is undefined. Ignoring it could select rows that you did not mean, so pass a value, or skip the call if you have none.`,
    );
}

/**
 * A filter of the type `Shape`, in which the `Fields` cannot be given a value that may be undefined.
 * `Given` is inferred from the argument, because an optional property alone accepts undefined
 * unless the app has `exactOptionalPropertyTypes`.
 *
 * Do not use it for a filter that has a cursor. In a loop over pages, the type of a page would then
 * depend on itself.
 */
export type DefinedFilter<Shape, Given, Fields = string> = Shape &
  Given & {
    readonly [K in keyof Given]: Partial<Pick<Given, K>> extends Pick<Given, K>
      ? unknown
      : FilterValue<Shape, K, Given[K], Fields>;
  };

type AnyKey<T> = T extends unknown ? keyof T : never;
type TagsOf<Shape> = Shape extends { readonly tags: infer T } ? T : never;

/** Also rejects unknown fields and tags, since `Given` turns off the compiler's own check. */
type FilterValue<Shape, K, Value, Fields> = K extends "tags"
  ? Readonly<Record<Exclude<keyof Value, AnyKey<TagsOf<Shape>>>, never>>
  : K extends AnyKey<Shape>
    ? K extends Fields
      ? NonNullable<unknown> | null
      : unknown
    : never;
