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
import { identifyClass, KNOWN_CLASSES } from "./classes.js";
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
import {
  collectErrorChain,
  getMembers,
  isDroppedField,
  partsByCopy,
  readUntracked,
} from "./untracked-reads.js";

/**
 * A serialized step error: JSON of bounded size that contains no database row data.
 *
 * `name`, `message` and `code` are shown in step listings. For a failed query, they come from the
 * driver's error.
 */
export interface SerializedError extends SanitizedError {
  readonly cause?: SerializedError;
  readonly errors?: readonly SerializedError[];
  /** The thrown value, if it was a primitive. Empty for `undefined`. */
  readonly primitive?: readonly [] | readonly [unknown];
  /**
   * The name of the class to restore the error as. It is the nearest class in the error's prototype
   * chain that is built in or listed in the `errorClasses` option.
   */
  readonly class?: string;
  /**
   * The name of the error's actual class, if it is not in `errorClasses` and cannot be restored.
   */
  readonly lostClass?: string;
  /** The error's primitive and array fields, such as `status`. */
  readonly fields?: Fields;
  /** Fields keyed by `Symbol.for`, which some libraries use to recognize their errors. */
  readonly brands?: Fields;
  /** The names of the fields that were not stored. */
  readonly lostFields?: readonly string[];
  /** The fields with an HTTP response. Their names are in `lostFields` too. */
  readonly parts?: Outlines;
}

type Fields = Readonly<Record<string, unknown>>;

/** Maximum string lengths for the top-level error and for each of its causes. */
const ERROR_MAX_LENGTHS = { message: 2_000, stack: 700 };
const CAUSE_MAX_LENGTHS = { message: 500, stack: 300 };
/** The maximum number of stored causes, across all nesting levels. */
const MAX_CAUSES = 10;

/** Converts any value that a step has thrown to storable JSON. Never throws. */
export function serializeError(
  thrown: unknown,
  classes: ErrorClasses,
  maxBodyBytes: number = MAX_BODY_BYTES,
): SerializedError {
  const allClasses = { ...KNOWN_CLASSES, ...classes };
  const redact = credentialFilter(thrown);
  const state = {
    classes: allClasses,
    redact,
    redactField: fieldFilter(thrown),
    maxBodyBytes,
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
      partsByCopy.has(each as object) ? [] : (readUntracked(() => findUnreadResponse(each)) ?? []),
    );

interface SerializerState {
  readonly classes: ErrorClasses;
  readonly redact: Redact;
  readonly redactField: Redact;
  readonly maxBodyBytes: number;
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
  state.path.pop();
  const classInfo = identifyClass(thrown, state.classes);
  const kept = state.classes[classInfo.class]?.prototype as object;
  const parts = findParts(thrown, state.maxBodyBytes);
  const { fields, brands, lost } = partitionFields(thrown, summary, kept, parts);
  const redactItem = (item: unknown): unknown =>
    typeof item === "string" ? state.redactField(item) : item;
  const redacted = fields.map(([name, value]) => [
    name,
    Array.isArray(value) ? value.map(redactItem) : redactItem(value),
  ]);
  const lostFields = [...causes.lost, ...lost];
  return {
    ...summary,
    ...classInfo,
    ...causes.kept,
    ...(fields.length > 0 && { fields: Object.fromEntries(redacted) }),
    ...(brands.length > 0 && { brands: Object.fromEntries(brands) }),
    ...(lostFields.length > 0 && { lostFields }),
    ...(parts && { parts }),
  };
}

const findParts = (error: object, maxBytes: number): Outlines | undefined =>
  partsByCopy.get(error) ?? tryOrUndefined(() => outlineResponse(error as Fields, maxBytes));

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
  const lacksCause =
    cause === undefined && (rawCause !== undefined || isDroppedField(error, "cause"));
  const lacksErrors = errors?.length !== members?.length;
  return {
    kept: { ...(cause && { cause }), ...(errors && { errors }) },
    lost: [...(lacksCause ? ["cause"] : []), ...(lacksErrors ? ["errors"] : [])],
  };
}

/**
 * Returns the name of the first class, among the error and its causes, that is in neither
 * `errorClasses` nor `KNOWN_CLASSES`. Ignores errors from the database driver and from Node's own
 * modules, which apps identify by `code`.
 */
export function findUnknownClass(copy: SerializedError): string | undefined {
  const isKnownByCode =
    typeof copy.fields?.["severity"] === "string" || /^(UND_ERR|ABORT_ERR)/.test(copy.code ?? "");
  const causes = [...(copy.cause ? [copy.cause] : []), ...(copy.errors ?? [])];
  return (isKnownByCode ? undefined : copy.lostClass) ?? causes.map(findUnknownClass).find(Boolean);
}
