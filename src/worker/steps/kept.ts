import { isObject } from "../../options/option-checks.js";

/** What a driver answers to `execute`, or to a write without `returning`. On postgres.js it is an array. */
export type DriverAnswer =
  | { readonly rows: unknown; readonly fields: readonly { readonly dataTypeID: number }[] }
  | (readonly unknown[] & { readonly statement: unknown; readonly columns: unknown });

/** What `step.commit` gives back: what its function returns, unless that is a driver's answer or a list of them. */
export type Kept<T> = T extends DriverAnswer
  ? undefined
  : T extends readonly DriverAnswer[]
    ? KeptOfList<T>
    : T;

/** `any[]` is no list of answers, and an empty list does not show what it is a list of. */
type KeptOfList<T extends readonly unknown[]> = unknown extends T[number] ? T : undefined | [];

/** Does to a value what {@link Kept} does to its type. Answers hold the driver's parsers, and nobody means to store them. */
export function keptOf(value: unknown): unknown {
  const isList = Array.isArray(value) && value.length > 0 && value.every(isDriverAnswer);
  return isList || isDriverAnswer(value) ? undefined : value;
}

function isDriverAnswer(value: unknown): boolean {
  if (!isObject(value)) return false;
  const has = (...keys: readonly string[]): boolean => keys.every((key) => key in value);
  if (Array.isArray(value)) return has("statement", "columns");
  // An app's own value may have rows and fields too.
  return has("rows", "fields") && (has("command", "rowCount") || has("affectedRows"));
}
