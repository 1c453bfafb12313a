/** How a step's error is stored. Waiting jobs hold these rows, so every release must read them. */
import type { SanitizedError } from "../../../base/sanitize-error.js";
import type { FailedTryJson } from "../sql/details.js";

/**
 * How far the error of a step without options has come:
 *
 * - `retryable`: the step has a retry left. Stored only if the step has lost a `step.race`.
 * - `unchecked`, `in doubt`, `checked`: no retry is left, and the handler has yet to go on with the
 *   copy. `class-check.ts` explains the three.
 * - `final`: it has gone on, with fresh attempts.
 */
export type Stage = "retryable" | "unchecked" | "in doubt" | "checked" | "final";

/** The `value` of a row of kind `error` or `retry`. */
export interface StoredFailure {
  readonly error: SerializedError;
  /** The error as ASCII JSON, if the database's encoding may lack one of its characters. */
  readonly escaped?: string;
  /** How often the step has thrown. In a row of kind `error`, set only for a step with options. */
  readonly attempts?: number | undefined;
  /** The most recent failed tries of a step with options. */
  readonly tries?: readonly FailedTryJson[] | undefined;
  /** The id of the step that the handler called after this error. */
  next?: string | undefined;
  /** Set if the step threw in the job's last attempt. */
  readonly isOfLastAttempt?: true | undefined;
  /** Unset in the rows of 0.14.0 and earlier, which stored a step's first error. */
  stage?: Stage | undefined;
}

/** `name`, `message` and `code` are shown in step listings. Only the handler receives the rest. */
export interface SerializedError extends SanitizedError {
  readonly cause?: SerializedError;
  readonly errors?: readonly SerializedError[];
  /** The thrown value, if it was a primitive. Empty for `undefined`. */
  readonly primitive?: readonly [] | readonly [unknown];
  /** The nearest class in the error's prototype chain that is known or in `errorClasses`. */
  readonly class?: string;
  /** The error's own class, if that is another one. */
  readonly lostClass?: string;
  /** The classes between those two. */
  readonly lostParents?: readonly string[];
  /** The names among those that are listed for another class, as two SDKs may have `APIError`. */
  readonly namesakes?: readonly string[];
  /** The error's scalar fields, such as `status`. */
  readonly fields?: Fields;
  /** Fields keyed by `Symbol.for`, which some libraries use to recognize their errors. */
  readonly brands?: Fields;
  /** The names of all other fields. The copy lacks those that are in neither `parts` nor `nested`. */
  readonly lostFields?: readonly string[];
  readonly parts?: Outlines;
  /** Fields that are errors themselves, such as `original` or `lastError`. */
  readonly nested?: Readonly<Record<string, SerializedError>>;
}

/** A nested value, with what jsonb would lose of it. */
export interface Outline {
  readonly value?: unknown;
  /** The value as JSON text: a parsed body, or a string with characters that jsonb rejects. */
  readonly json?: string;
  readonly fields?: Outlines;
  /** The order of the fields. A response has none. */
  readonly keys?: readonly string[];
  /** The private fields, which the copy lacks. */
  readonly lostFields?: readonly string[];
  /** What to rebuild, if not a scalar or plain object. Only 0.8.0 wrote `json`. */
  readonly as?: "list" | "json" | "bytes" | "stream";
  /** A body's bytes, as text. */
  readonly raw?: Outline & { readonly encoding: "utf8" | "latin1" };
  readonly type?: "ArrayBuffer" | "AxiosHeaders" | "Date";
  /** The items of a `Set`. */
  readonly members?: readonly string[];
}

export type Outlines = Readonly<Record<string, Outline>>;
export type Fields = Readonly<Record<string, unknown>>;

/** For the fields of an error and its causes together, and again for their messages. */
export const MAX_FIELD_CHARACTERS = 32_000;

export const RESPONSE_KEYS: readonly string[] = ["response", "$response"];

/** Whether a client keeps its request in this field of an error. */
export const isRequestField = (error: object, key: string): boolean =>
  /^(config|req|request)$/.test(key) || (key === "options" && "response" in error);

export const isObject = (value: unknown): value is object => Object(value) === value;
