/** Types that reject non-JSON values at compile time. */
import type { SchemaInput } from "./schema.js";

type JsonLeaf = string | number | boolean | null | undefined;

/** Replaces a type that cannot be stored as JSON, so that the compile error shows the reason. */
export interface NotJson<Reason extends string> {
  readonly __notJson: Reason;
}

/** The compile error for a payload that cannot be stored as JSON. */
type PayloadNotJsonMessage =
  "drizzle-queue: a payload is stored as JSON; use z.iso.datetime(), z.codec(…), a string or a number";

/**
 * Resolves to `T` if it survives a JSON round trip, otherwise to {@link NotJson} with the reason.
 * `Also` lists additional types to reject.
 */
export type JsonCheck<
  T,
  Reason extends string = PayloadNotJsonMessage,
  Also = never,
> = 0 extends 1 & T
  ? T
  : unknown extends T
    ? T
    : T extends JsonLeaf
      ? T
      : T extends UnserializableType | Also
        ? NotJson<Reason>
        : T extends readonly (infer E)[]
          ? readonly JsonCheck<E, Reason, Also>[]
          : T extends object
            ? { [K in keyof T]: JsonCheck<T[K], Reason, Also> }
            : T;

type UnserializableType =
  | bigint
  | symbol
  | ((...parameters: never) => unknown)
  | Date
  | ReadonlyMap<unknown, unknown>
  | ReadonlySet<unknown>
  | RegExp
  | ArrayBufferView;

/**
 * Checks at compile time that a schema's input survives a JSON round trip. Type parameters pass, so
 * that generic helpers compile.
 */
export type MustBeJson<S> = [AnyIfNotJson<SchemaInput<S>>] extends [never]
  ? unknown
  : { readonly __payloadMustBeJson: JsonCheck<SchemaInput<S>> };

/** For an unresolved type parameter, the compiler ignores the `any` branch. */
type AnyIfNotJson<T> = [T] extends [JsonCheck<T>] ? never : ReturnType<typeof JSON.parse>;

/** As an alias, this lets the compiler infer `S` itself from a wrapper's options. */
export type CheckedSchema<S> = S & MustBeJson<S>;
