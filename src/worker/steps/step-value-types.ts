import type { JsonCheck, NotJson } from "../../registry/define-job.js";
import type { DriverAnswer } from "./kept.js";

/**
 * What a step gives back if its function returns `T`, or a promise of it: the value as JSON, the same in every run.
 *
 * | returned | comes back as |
 * |---|---|
 * | a `Date`, a `URL`, a `Buffer`, anything with `toJSON` | what `toJSON` gives: a string for the first two |
 * | a `bigint` | a string of its digits |
 * | `undefined` in an array, `NaN`, `Infinity`, an invalid `Date` | `null` |
 * | an object of a class | its fields, and what its getters give |
 * | an `Error` | its `name`, `message` and `code`, and its other fields that are no objects |
 * | a `Uint8Array` that is no `Buffer`, an `ArrayBuffer` | a string in base64 |
 * | another typed array | an array |
 * | NUL or half an emoji in a text | U+FFFD, since PostgreSQL cannot store them |
 *
 * A getter is left out if it throws, leads back to its object, stands behind three other getters, or finds no room
 * within `maxStepBytes`.
 *
 * @example
 * import type { StepValue } from "drizzle-queue/worker";
 *
 * const logged = <T>(name: string, run: () => Promise<T>): Promise<StepValue<T>> => {
 *   console.log(name);
 *   return step(name, run);
 * };
 */
export type StepValue<T> = JsonForm<Awaited<T>>;

/** Refuses a value of which JSON would lose something. A type parameter passes, so that helpers compile. */
export type MustBeStorable<T> = [AnyIfRefused<JsonForm<T>>] extends [never]
  ? unknown
  : NotJson<"drizzle-queue: a step's value is stored as JSON, which holds no Map, Set, Response, function or answer of a driver; return the data that you need">;

/** While `T` is open, the compiler takes this for the union of both branches, but leaves out one that is `any`. */
type AnyIfRefused<T> = [T] extends [JsonCheck<T, string, DriverAnswer>]
  ? never
  : ReturnType<typeof JSON.parse>;

type Leaf = string | number | boolean | null | undefined | void;

type Callable = (...parameters: never) => unknown;

/** What stays as it is in {@link JsonForm}, for {@link MustBeStorable} to find. */
type Refused =
  | symbol
  | Callable
  | ReadonlyMap<unknown, unknown>
  | ReadonlySet<unknown>
  | RegExp
  | DriverAnswer;

/** How the AI SDK types the content of a file. What it returns there is text, and it takes base64 for bytes. */
type TextOrBytes = string | Uint8Array | ArrayBuffer;

type JsonForm<T> = unknown extends T
  ? T
  : [TextOrBytes] extends [T]
    ? FormOfEach<Exclude<T, Uint8Array>>
    : FormOfEach<T>;

/** A type that JSON does not change is kept whole, with its name, its brands and its private fields. */
type FormOfEach<T> = T extends Leaf | Refused ? T : T extends Unchanged<T> ? T : Converted<T>;

type Converted<T> = T extends bigint
  ? string
  : T extends { toJSON(key: string): infer Json }
    ? JsonForm<Json>
    : T extends ArrayBufferLike | ArrayBufferView
      ? FormOfBytes<T>
      : T extends readonly unknown[]
        ? FormOfList<T>
        : IsError<T> extends true
          ? { [K in keyof T as T[K] extends Leaf | bigint ? K : never]: JsonForm<T[K]> }
          : { [K in keyof T]: JsonForm<T[K]> };

/** A `Uint8Array` may be a `Buffer`, which has a `toJSON`. */
type FormOfBytes<T> = T extends Uint8Array
  ? string | { type: "Buffer"; data: number[] }
  : T extends ArrayLike<infer Item>
    ? JsonForm<Item>[]
    : string;

/** Only tuples are mapped, since the compiler would follow a mapped array of a recursive type for ever. */
type FormOfList<T extends readonly unknown[]> = T[number][] extends T
  ? T extends unknown[]
    ? FormOfItem<T[number]>[]
    : readonly FormOfItem<T[number]>[]
  : { [K in keyof T]: FormOfItem<T[K]> };

type FormOfItem<T> = unknown extends T
  ? T
  : JsonForm<Exclude<T, void>> | (undefined extends T ? null : never);

/** `T` fits this if JSON changes nothing of it. */
type Unchanged<T> = unknown extends T
  ? T
  : T extends Leaf
    ? T
    : T extends bigint | Callable | ArrayBufferLike
      ? never
      : T extends readonly unknown[]
        ? UnchangedList<T, (number extends T["length"] ? T : Required<T>)[number]>
        : IsError<T> extends true
          ? { [K in keyof T]: K extends "cause" ? unknown : Extract<T[K], Leaf> }
          : { [K in keyof T]: Unchanged<T[K]> };

type UnchangedList<T extends readonly unknown[], Item> = unknown extends Item
  ? T
  : [Extract<Item, void>] extends [never]
    ? readonly Unchanged<T[number]>[]
    : never;

/** Any object with a name and a message fits `Error`, so this asks for its other fields too. */
type IsError<T> = T extends Error
  ? keyof Error extends keyof T
    ? unknown extends T["cause" & keyof T]
      ? true
      : false
    : false
  : false;
