/** Converts a step's error to the JSON that is stored (ADR 0047). */
import { tryGetProperty, tryOrUndefined } from "../../../base/safe-read.js";
import {
  isHttpClientError,
  type SanitizedError,
  sanitizeError,
  sanitizeMessage,
  sanitizeString,
  withoutCredentials,
} from "../../../base/sanitize-error.js";
import type { ErrorClasses } from "../../../define/messages.js";
import { type ClassNames, identifyClass, KNOWN_CLASSES, MAX_NAME_LENGTH } from "./classes.js";
import {
  createRedactor,
  type FindSecrets,
  findSecretsForFields,
  findSecretsForMessage,
  NO_REDACTION,
  type Redact,
} from "./credentials.js";
import { isNonStringScalar, isObject, partitionFields } from "./flat-fields.js";
import type { Outlines } from "./outline.js";
import { MAX_BODY_BYTES } from "./store-body.js";
import { findUnreadResponse, outlineResponse } from "./store-response.js";
import { collectErrorChain, getMembers, readUntracked } from "./untracked-reads.js";

/**
 * A serialized step error: JSON of bounded size. Only its `parts` may have private data.
 *
 * `name`, `message` and `code` are shown in step listings. For a failed query, they come from the
 * driver's error.
 */
export interface SerializedError extends SanitizedError, ClassNames {
  readonly cause?: SerializedError;
  readonly errors?: readonly SerializedError[];
  /** The thrown value, if it was a primitive. Empty for `undefined`. */
  readonly primitive?: readonly [] | readonly [unknown];
  /** The error's primitive and array fields, such as `status`. */
  readonly fields?: Fields;
  /** Fields keyed by `Symbol.for`, which some libraries use to recognize their errors. */
  readonly brands?: Fields;
  /** The names of the other fields. */
  readonly lostFields?: readonly string[];
  /** Those `lostFields` that have an HTTP response, or that the handler has read. */
  parts?: Outlines;
  /** Those `lostFields` that are errors themselves, such as `original` or `lastError`. */
  readonly nested?: Readonly<Record<string, SerializedError>>;
}

/** What each error that the handler gets as a copy was built from, in case a step throws it again. */
export const storedByCopy: WeakMap<object, SerializedError> = new WeakMap();

type Fields = Readonly<Record<string, unknown>>;

/** Maximum string lengths for the top-level error and for each of its causes. */
const ERROR_MAX_LENGTHS = { message: 2_000, stack: 700 };
const CAUSE_MAX_LENGTHS = { message: 500, stack: 300 };
/** The maximum number of stored causes, across all nesting levels. */
const MAX_CAUSES = 10;

/**
 * Converts any value that a step has thrown to storable JSON. Never throws.
 *
 * @param visit Called for the error and each of its causes, unless it is itself a copy.
 */
export function serializeError(
  thrown: unknown,
  classes: ErrorClasses,
  maxBodyBytes: number = MAX_BODY_BYTES,
  visit?: SerializerState["visit"],
): SerializedError {
  const state = {
    classes: { ...KNOWN_CLASSES, ...classes },
    redact: credentialFilter(thrown),
    redactField: fieldFilter(thrown),
    maxBodyBytes,
    visit,
    path: [],
    remainingCauses: MAX_CAUSES,
  };
  const serialized = readUntracked(() => serializeWithCauses(thrown, state));
  return serialized ?? { ...serializeSummary(thrown), lostClass: "?" };
}

/** Only what step listings show. Enough for an error that is never replayed. */
export const serializeSummary = (thrown: unknown): SerializedError =>
  summarizeError(thrown, ERROR_MAX_LENGTHS, credentialFilter(thrown));

/** Redacts the text of an error that an HTTP client caused. Other errors keep their URLs. */
function credentialFilter(thrown: unknown): Redact {
  const redact = authHeaderFilter(thrown, findSecretsForMessage);
  const isHttp = [...collectErrorChain(thrown)].some(isHttpClientError);
  return isHttp ? (text) => redact(withoutCredentials(text)) : redact;
}

const JSON_STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/g;
/** Longer text is truncated when it is stored, so no handler can parse it. */
const isShortJson = (text: string): boolean =>
  text.length <= ERROR_MAX_LENGTHS.message &&
  isObject(tryOrUndefined((): unknown => JSON.parse(text)));

/** A header such as `Lock-Token` may hold an id or a credential. Only sentences lose its value. */
function fieldFilter(thrown: unknown): Redact {
  const redactSentence = authHeaderFilter(thrown, findSecretsForMessage);
  const redactValue = authHeaderFilter(thrown, findSecretsForFields);
  const redact: Redact = (text) => (text.includes(" ") ? redactSentence(text) : redactValue(text));
  // Each string in JSON text counts as a field of its own.
  return (text) =>
    isShortJson(text) ? redactValue(text.replaceAll(JSON_STRING, redact)) : redact(text);
}

const authHeaderFilter = (thrown: unknown, find: FindSecrets): Redact =>
  readUntracked(() => createRedactor(collectErrorChain(thrown), find)) ?? NO_REDACTION;

/** The `fetch` responses in an error and its causes, whose bodies must be read before it is stored. */
export const findUnreadResponses = (thrown: unknown): readonly Response[] =>
  [...collectErrorChain(thrown)]
    .slice(0, MAX_CAUSES + 1)
    .flatMap((each) =>
      storedByCopy.has(each as object) ? [] : (readUntracked(() => findUnreadResponse(each)) ?? []),
    );

interface SerializerState {
  readonly classes: ErrorClasses;
  readonly redact: Redact;
  readonly redactField: Redact;
  readonly maxBodyBytes: number;
  readonly visit: ((error: object, stored: SerializedError) => void) | undefined;
  /** The errors from the root down to the current cause, for cycle detection. */
  readonly path: unknown[];
  remainingCauses: number;
}

function serializeWithCauses(thrown: unknown, state: SerializerState): SerializedError {
  const limits = state.path.length === 0 ? ERROR_MAX_LENGTHS : CAUSE_MAX_LENGTHS;
  const summary = summarizeError(thrown, limits, state.redact);
  if (!isObject(thrown)) {
    if (typeof thrown !== "string")
      return { ...summary, primitive: isNonStringScalar(thrown) ? [thrown] : [] };
    const message = sanitizeMessage(state.redactField(thrown), limits.message);
    return { ...summary, message, primitive: [message] };
  }
  state.path.push(thrown);
  const causes = serializeCauses(thrown, state);
  const fields = serializeFields(thrown, summary, causes.lost, state);
  const nested = (fields.lostFields ?? [])
    .filter((key) => !Object.hasOwn(Object(fields.parts), key))
    .flatMap((key) => serializeNested(thrown, key, state));
  state.path.pop();
  const stored = {
    ...summary,
    ...causes.kept,
    ...fields,
    ...(nested.length > 0 && { nested: Object.fromEntries(nested) }),
  };
  if (!storedByCopy.has(thrown)) state.visit?.(thrown, stored);
  return stored;
}

/** A field that holds another error is stored like a cause, so that it keeps its class. */
function serializeNested(
  error: object,
  key: string,
  state: SerializerState,
): readonly (readonly [string, SerializedError])[] {
  const value = tryGetProperty(error, key);
  if (!(value instanceof Error) || state.remainingCauses === 0 || state.path.includes(value))
    return [];
  // It is no cause, so the filters do not know the credentials of its request yet.
  const [redact, redactField] = [credentialFilter(value), fieldFilter(value)];
  const inner: SerializerState = {
    ...state,
    redact: (text) => redact(state.redact(text)),
    redactField: (text) => redactField(state.redactField(text)),
    remainingCauses: state.remainingCauses - 1,
  };
  const stored = serializeWithCauses(value, inner);
  state.remainingCauses = inner.remainingCauses;
  return [[key, stored]];
}

/** Zod answers `instanceof` from the names in `_zod.traits`, and not from the prototype. */
function outlineZodTraits(error: object): Outlines | undefined {
  const traits = tryGetProperty(tryGetProperty(error, "_zod"), "traits");
  if (!(traits instanceof Set)) return undefined;
  const members = [...traits].map((each) => sanitizeString(String(each), MAX_NAME_LENGTH));
  return { _zod: { fields: { traits: { members, lost: true } } } };
}

function serializeFields(
  error: object,
  summary: SanitizedError,
  lostCauses: readonly string[],
  { classes, maxBodyBytes, redactField }: SerializerState,
): Partial<SerializedError> {
  const names = identifyClass(error, classes, storedByCopy.get(error)?.namesakes);
  const kept = classes[String(names.class)]?.prototype as object;
  const { parts, lostFields: lostEarlier = [] } = storedByCopy.get(error) ?? {
    parts: tryOrUndefined(
      () => outlineZodTraits(error) ?? outlineResponse(error as Fields, maxBodyBytes),
    ),
  };
  const { fields, brands, lost } = partitionFields(error, summary, kept, parts);
  const redact = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(redact);
    return typeof value === "string" ? redactField(value) : value;
  };
  const lostFields = [...new Set([...lostCauses, ...lost, ...lostEarlier])];
  return {
    ...names,
    ...(fields.length > 0 && {
      fields: Object.fromEntries(fields.map(([name, value]) => [name, redact(value)])),
    }),
    ...(brands.length > 0 && { brands: Object.fromEntries(brands) }),
    ...(lostFields.length > 0 && { lostFields }),
    ...(parts && { parts }),
  };
}

function summarizeError(
  thrown: unknown,
  limits: typeof ERROR_MAX_LENGTHS,
  redact: Redact,
): SerializedError {
  const { name, message, code, stack } = sanitizeError(thrown);
  const [head = "", ...frames] = stack?.split(/(?=\n[ \t]+at )/) ?? [];
  const short = sanitizeString(
    redact(head).slice(0, limits.stack / 3) + frames.join(""),
    limits.stack,
  );
  return {
    name,
    message: sanitizeString(redact(message), limits.message),
    code,
    stack: short || null,
  };
}

/**
 * Serializes causes that are errors or strings. Other causes are dropped, because they may be
 * application data.
 */
function serializeCauses(
  error: object,
  state: SerializerState,
): { readonly kept: Pick<SerializedError, "cause" | "errors">; readonly lost: readonly string[] } {
  const copyOne = (cause: unknown): readonly SerializedError[] => {
    const isError =
      typeof cause === "string" || typeof tryGetProperty(cause, "message") === "string";
    if (!isError || state.remainingCauses === 0 || state.path.includes(cause)) return [];
    state.remainingCauses -= 1;
    return [serializeWithCauses(cause, state)];
  };
  const [rawCause, members] = [tryGetProperty(error, "cause"), getMembers(error)];
  const [cause] = copyOne(rawCause);
  const errors = members?.flatMap(copyOne);
  const lacksCause = cause === undefined && rawCause !== undefined;
  const lacksErrors = errors?.length !== members?.length;
  return {
    kept: { ...(cause && { cause }), ...(errors && { errors }) },
    lost: [...(lacksCause ? ["cause"] : []), ...(lacksErrors ? ["errors"] : [])],
  };
}
