/** Serializes a step's error to JSON, and reconstructs a copy of it in later runs (ADR 0047). */
import {
  DETAILS_KEY,
  findDetails,
  isHttpClientError,
  type SanitizedError,
  sanitizeError,
  sanitizeMessage,
  sanitizeString,
  tryOrUndefined,
  withoutCredentials,
} from "../../base/sanitize-error.js";
import { SnoozeJob } from "../../base/snooze-job.js";
import { DRIZZLE_ERROR_CLASSES } from "../../db/errors/statement-error.js";
import type { ErrorClasses } from "../../define/messages.js";
import {
  AttemptError,
  FailJob,
  JobFailedError,
  QueueError,
  StepFailedError,
} from "../../errors.js";
import type { OnMiss, Outlines } from "./outline.js";
import {
  AWS_REQUEST_FIELDS,
  findUnreadResponse,
  outlineResponse,
  restorePart,
} from "./response-copy.js";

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
  /** The fields with an HTTP response. They are in `lostFields` too, for workers of 0.7.0. */
  readonly parts?: Outlines;
}

type FieldKey = string | symbol;
type Fields = Readonly<Record<string, unknown>>;

const BUILT_IN_CLASSES: ErrorClasses = {
  Object,
  Error,
  AggregateError,
  DOMException,
  EvalError,
  RangeError,
  ReferenceError,
  SyntaxError,
  TypeError,
  URIError,
};

const KNOWN_CLASSES: ErrorClasses = {
  ...BUILT_IN_CLASSES,
  ...DRIZZLE_ERROR_CLASSES,
  AttemptError,
  FailJob,
  JobFailedError,
  QueueError,
  SnoozeJob,
  StepFailedError,
};

/** Maximum string lengths for the top-level error and for each of its causes. */
const ERROR_MAX_LENGTHS = { message: 2_000, stack: 700 };
const CAUSE_MAX_LENGTHS = { message: 500, stack: 300 };
/** The maximum number of stored causes, across all nesting levels. */
const MAX_CAUSES = 10;
/** The maximum JSON length of one stored field of an error. */
const MAX_FIELD_LENGTH = 500;
const MAX_TOTAL_FIELD_LENGTH = 1_500;
const MAX_ERROR_FIELDS = 50;
const MAX_NAME_LENGTH = 100;
const MAX_SUPERCLASSES = 20;
const MAX_ERRORS_IN_CHAIN = 1_000;

/** Database error fields that never contain row data, as spelled by each driver. */
const SAFE_DATABASE_ERROR_FIELDS =
  /^(code|errno|routine|severity(_local)?|(schema|table|column|constraint|data_?type)(_name)?)$/i;

/** Properties that are stored separately instead of in `fields`. */
const STANDARD_ERROR_KEYS = new Set<FieldKey>(["name", "message", "stack", "cause"]);

/**
 * A deserialized error whose class is not in `errorClasses` gets a placeholder prototype. This maps
 * each placeholder to the name of the original class.
 */
const classNameByPlaceholder = new WeakMap<object, string>();

/** The getters that a deserialized error has in place of fields that were not stored. */
const droppedFieldGetters = new WeakSet<object>();

/** The stored parts of each deserialized error, in case another step throws it. */
const partsByCopy = new WeakMap<object, Outlines>();

/** Loggers and promises read these from any error, so a read does not show that the app needs it. */
const PROBED_KEYS = new Set(["cause", "errors", "code", "toJSON", "inspect", "then"]);

/**
 * A deserialized error reports when the app reads a field that was not stored. This flag turns that
 * reporting off while this module itself reads the error.
 */
let isReadTrackingOff = false;

function readUntracked<T>(read: () => T): T | undefined {
  const before = isReadTrackingOff;
  isReadTrackingOff = true;
  const result = tryOrUndefined(read);
  isReadTrackingOff = before;
  return result;
}

/** Converts any value that a step has thrown to storable JSON. Never throws. */
export function serializeError(thrown: unknown, classes: ErrorClasses): SerializedError {
  const allClasses = { ...KNOWN_CLASSES, ...classes };
  const redact = credentialFilter(thrown);
  const state = { classes: allClasses, redact, path: [], remainingCauses: MAX_CAUSES };
  const serialized = readUntracked(() => serializeWithCauses(thrown, state));
  return serialized ?? { ...summarizeError(thrown, ERROR_MAX_LENGTHS, redact), lostClass: "?" };
}

type Redact = (text: string) => string;

/** Redacts the text of an error that an HTTP client caused. Other errors keep their URLs. */
const credentialFilter = (thrown: unknown): Redact =>
  [...collectErrorChain(thrown)].some(isHttpClientError) ? withoutCredentials : String;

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
    const message = sanitizeMessage(thrown, limits.message);
    return { ...summary, message, primitive: [message] };
  }
  state.path.push(thrown);
  const causes = serializeCauses(thrown, state);
  state.path.pop();
  const classInfo = identifyClass(thrown, state.classes);
  const kept = state.classes[classInfo.class]?.prototype as object;
  const { fields, brands, lost } = partitionFields(thrown, summary, kept);
  const lostFields = [...causes.lost, ...lost];
  const parts = findParts(thrown);
  return {
    ...summary,
    ...classInfo,
    ...causes.kept,
    ...(fields.length > 0 && { fields: Object.fromEntries(fields) }),
    ...(brands.length > 0 && { brands: Object.fromEntries(brands) }),
    ...(lostFields.length > 0 && { lostFields }),
    ...(parts && { parts }),
  };
}

const findParts = (error: object): Outlines | undefined =>
  partsByCopy.get(error) ?? tryOrUndefined(() => outlineResponse(error as Fields));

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
    const isError = typeof cause === "string" || typeof readField(cause, "message") === "string";
    if (!isError || state.remainingCauses === 0 || state.path.includes(cause)) return [];
    state.remainingCauses -= 1;
    return [serializeWithCauses(cause, state)];
  };
  const [rawCause, members] = [readField(error, "cause"), getAggregatedErrors(error)];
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

function getAggregatedErrors(error: unknown): readonly unknown[] | undefined {
  return tryOrUndefined(() => {
    const isAggregate =
      error instanceof AggregateError || readField(error, "name") === "AggregateError";
    const errors = isAggregate && readField(error, "errors");
    return Array.isArray(errors) ? errors.slice(0, MAX_ERRORS_IN_CHAIN) : undefined;
  });
}

function identifyClass(
  error: object,
  classes: ErrorClasses,
): { readonly class: string; readonly lostClass?: string } {
  const [own, ...ancestors] = getPrototypeChain(error);
  if (own === undefined) return { class: "Object" };
  const known = findClassName(classes, own);
  if (known !== undefined) return { class: known };
  const name = classNameByPlaceholder.get(own) ?? readField(readField(own, "constructor"), "name");
  return {
    class: ancestors.map((each) => findClassName(classes, each)).find(Boolean) ?? "Object",
    lostClass: (typeof name === "string" && sanitizeString(name, MAX_NAME_LENGTH)) || "(anonymous)",
  };
}

/** The name of the class that has this prototype. */
function findClassName(classes: ErrorClasses, prototype: object): string | undefined {
  if (classNameByPlaceholder.has(prototype)) return undefined;
  const ctor: unknown = Object.hasOwn(prototype, "constructor") && prototype.constructor;
  // Match built-in classes by name, because under Jest, Node's errors come from another realm.
  const isBuiltIn = typeof ctor === "function" && Object.hasOwn(BUILT_IN_CLASSES, ctor.name);
  const listed = Object.keys(classes).find((name) => classes[name]?.prototype === prototype);
  return listed ?? (isBuiltIn ? ctor.name : undefined);
}

function getPrototypeChain(error: object): readonly object[] {
  const ancestors: object[] = [];
  let next = Reflect.getPrototypeOf(error);
  for (; next !== null && ancestors.length < MAX_SUPERCLASSES; next = Reflect.getPrototypeOf(next))
    ancestors.push(next);
  return ancestors;
}

type FieldEntry = readonly [string, unknown];

/**
 * Splits an error's fields into those to store and those to drop.
 *
 * @param kept The prototype that the reconstructed error will have.
 */
function partitionFields(
  error: object,
  summary: SerializedError,
  kept: object,
): Readonly<Record<"fields" | "brands", readonly FieldEntry[]> & { lost: readonly string[] }> {
  const fields = nameAndMessageFields(error, summary);
  const details = findDetails(error);
  const brands: FieldEntry[] = details === null ? [] : [[DETAILS_KEY, details]];
  const lost: string[] = [];
  const isSensitive = sensitiveFieldFilter(error);
  let remainingLength = MAX_TOTAL_FIELD_LENGTH;
  for (const [name, key] of listFieldKeys(error, kept)) {
    const isIssues = name === "issues";
    const raw = readField(error, key);
    const safe =
      name === "request" && typeof raw === "string"
        ? withoutCredentials(raw.slice(0, ERROR_MAX_LENGTHS.message))
        : raw;
    const value = isSensitive(name) ? undefined : toStorableValue(safe, isIssues);
    const length = value === undefined ? Infinity : JSON.stringify(value).length;
    if (length <= Math.min(remainingLength, MAX_FIELD_LENGTH)) {
      remainingLength -= length + name.length;
      (typeof key === "string" ? fields : brands).push([name, value]);
    } else if (typeof key === "string") lost.push(key);
  }
  return { fields, brands, lost };
}

/**
 * Returns the `name` and `message` entries to store among the error's own fields. They are included
 * only if they are enumerable on the error, or if it is a Drizzle query error.
 */
function nameAndMessageFields(error: object, summary: SerializedError): FieldEntry[] {
  // Drizzle's error message contains the bound parameters, so replace it.
  if (isQueryError(error))
    return [
      ["name", "Error"],
      ["message", `Failed query: ${summary.message}`],
    ];
  const has = (key: string): boolean =>
    Object.prototype.propertyIsEnumerable.call(error, key) &&
    typeof readField(error, key) === "string";
  return (["name", "message"] as const).filter(has).map((key) => [key, summary[key]]);
}

/** Returns a predicate for fields that may contain bound parameters, row data or credentials. */
function sensitiveFieldFilter(error: object): (name: string) => boolean {
  if (isDatabaseError(error)) return (name) => !SAFE_DATABASE_ERROR_FIELDS.test(name);
  if ("$metadata" in error) return (name) => AWS_REQUEST_FIELDS.test(name);
  return (name) => (name === "query" || name === "params") && isQueryError(error);
}

/**
 * Lists `[name, key]` for an error's own properties and those of its custom classes. Omits methods
 * that the reconstructed error will inherit.
 */
function listFieldKeys(error: object, kept: object): readonly (readonly [string, FieldKey])[] {
  // A file or a long list, thrown or given as a cause, has a key for each element.
  if (ArrayBuffer.isView(error) || (Array.isArray(error) && error.length > MAX_FIELD_LENGTH))
    return [];
  const inherited = getPrototypeChain(error)
    .filter((each) => findClassName(BUILT_IN_CLASSES, each) === undefined)
    .flatMap((each) => Reflect.ownKeys(each))
    .filter((key) => typeof readField(error, key) !== "function" || !(key in kept));
  const isStandardKey = (key: FieldKey): boolean =>
    key === "errors" ? getAggregatedErrors(error) !== undefined : STANDARD_ERROR_KEYS.has(key);
  const exists = (key: FieldKey): boolean =>
    readField(error, key) !== undefined || isDroppedField(error, key);
  return [...new Set(["code", ...Reflect.ownKeys(error), ...inherited])]
    .filter((key) => !isStandardKey(key) && exists(key))
    .flatMap((key) => {
      const name = typeof key === "string" ? key : Symbol.keyFor(key);
      const isStorable = name !== undefined && name === sanitizeString(name, MAX_NAME_LENGTH);
      return isStorable ? [[name, key] as const] : [];
    })
    .slice(0, MAX_ERROR_FIELDS);
}

/**
 * Returns the storable form of a field value, or undefined to drop it. Objects are dropped, because
 * they can contain requests with secrets. Validation issues are the exception, and keep their
 * `path` and `message`.
 */
function toStorableValue(value: unknown, mayBeIssues = false): unknown {
  if (typeof value === "string") return sanitizeMessage(value, MAX_FIELD_LENGTH);
  if (!Array.isArray(value)) return isNonStringScalar(value) ? value : undefined;
  const items = Array.from(value.slice(0, MAX_FIELD_LENGTH), (item: unknown) => {
    if (!isObject(item)) return toStorableValue(item);
    if (!mayBeIssues || Object.keys(item).sort().join() !== "message,path") return undefined;
    const copyField = (key: string): unknown => toStorableValue(readField(item, key));
    return { path: copyField("path"), message: copyField("message") };
  });
  return items.includes(undefined) ? undefined : items;
}

const isNonStringScalar = (value: unknown): boolean =>
  value === null || typeof value === "boolean" || Number.isFinite(value);

const isObject = (value: unknown): value is object => Object(value) === value;

const isDatabaseError = (error: unknown): boolean =>
  typeof readField(error, "severity") === "string" &&
  /^[0-9A-Z]{5}$/.test(sanitizeError(error).code ?? "");

const isQueryError = (error: object): boolean =>
  "query" in error && "params" in error && !isDatabaseError(error);

/** True if `error` was rebuilt from a stored step error, and this field had not been stored. */
const isDroppedField = (error: object, key: FieldKey): boolean =>
  droppedFieldGetters.has(Reflect.getOwnPropertyDescriptor(error, key)?.get ?? error);

const readField = (error: unknown, key: FieldKey): unknown =>
  tryOrUndefined(() => Reflect.get(Object(error) as object, key) as unknown);

/**
 * Reconstructs a stored error, without calling any of the app's constructors.
 *
 * @param onMiss Called when the app uses something that could not be restored: a dropped field, or
 * a class that is not in `classes`. Any `instanceof` check counts as using the class.
 */
export function deserializeError(
  copy: SerializedError,
  classes: ErrorClasses,
  onMiss?: OnMiss,
): unknown {
  if (copy.primitive !== undefined) return copy.primitive[0];
  const miss: OnMiss = (field) => void (isReadTrackingOff || onMiss?.(field));
  const prototype = resolvePrototype(copy, { ...KNOWN_CLASSES, ...classes }, miss);
  const error = errorWithFields(copy, prototype);
  if (copy.cause) defineField(error, "cause", deserializeError(copy.cause, classes, onMiss), false);
  const members = copy.errors?.map((each) => deserializeError(each, classes, onMiss));
  if (members) defineField(error, "errors", members, false);
  for (const key of copy.lostFields ?? []) {
    let restored: unknown;
    const get = (): unknown => {
      const part = copy.parts && Object.hasOwn(copy.parts, key) && copy.parts[key];
      if (part) return (restored ??= restorePart(part, key, miss));
      miss(PROBED_KEYS.has(key) ? undefined : key);
      return key === "errors" ? members : undefined;
    };
    droppedFieldGetters.add(get);
    const set = (value: unknown): void => defineField(error, key, value);
    Object.defineProperty(error, key, { get, set, configurable: true });
  }
  if (copy.parts) partsByCopy.set(error, copy.parts);
  if (copy.lostFields) allowLogging(error, prototype);
  return error;
}

/** Lets the worker and the error's own class format it, without reporting the fields they read. */
function allowLogging(error: object, prototype: object): void {
  defineField(
    error,
    Symbol.for(DETAILS_KEY),
    readUntracked(() => findDetails(error)),
    false,
  );
  for (const key of ["toJSON", Symbol.for("nodejs.util.inspect.custom")]) {
    const format = readField(prototype, key);
    if (typeof format !== "function") continue;
    const untracked = (...args: unknown[]): unknown =>
      readUntracked(() => format.apply(error, args)) ?? error;
    defineField(error, key, untracked, false);
  }
}

function errorWithFields(copy: SerializedError, prototype: object): object {
  const error = prototype === Object.prototype ? {} : createBaseError(copy, prototype);
  for (const [key, value] of Object.entries(structuredClone(copy.fields ?? {})))
    defineField(error, key, value);
  for (const [key, value] of Object.entries(copy.brands ?? {}))
    defineField(error, Symbol.for(key), value, key !== DETAILS_KEY);
  return error;
}

function createBaseError({ name, message, stack }: SerializedError, prototype: object): object {
  const error = Object.setPrototypeOf(new Error(message), prototype) as object;
  defineField(error, "name", name, false);
  defineField(error, "stack", stack ?? `${name}: ${message}`, false);
  return error;
}

/** Sets a field without calling a setter of the class. */
function defineField(error: object, key: FieldKey, value: unknown, enumerable = true): void {
  Object.defineProperty(error, key, { value, enumerable, writable: true, configurable: true });
}

function resolvePrototype(copy: SerializedError, classes: ErrorClasses, miss: () => void): object {
  const name = copy.class ?? "Error";
  const known = Object.hasOwn(classes, name) ? (classes[name]?.prototype as object) : undefined;
  if (known !== undefined && copy.lostClass === undefined) return known;
  const ancestor = known ?? Error.prototype;
  const placeholder = new Proxy(Object.create(ancestor) as object, {
    getPrototypeOf(): object {
      miss();
      return ancestor;
    },
    get(target: object, key: FieldKey, receiver: unknown): unknown {
      if (key === "constructor") miss();
      return Reflect.get(target, key, receiver);
    },
  });
  classNameByPlaceholder.set(placeholder, copy.lostClass ?? name);
  return placeholder;
}

/**
 * Returns the name of the first class, among the error and its causes, that is in neither
 * `errorClasses` nor `KNOWN_CLASSES`. Ignores errors from the database driver and from Node's own
 * modules, which apps identify by `code`.
 */
export function findUnknownClass(thrown: unknown, classes: ErrorClasses): string | undefined {
  const findIn = (copy: SerializedError): string | undefined => {
    const isKnownByCode =
      typeof copy.fields?.["severity"] === "string" || /^(UND_ERR|ABORT_ERR)/.test(copy.code ?? "");
    const causes = [...(copy.cause ? [copy.cause] : []), ...(copy.errors ?? [])];
    return (isKnownByCode ? undefined : copy.lostClass) ?? causes.map(findIn).find(Boolean);
  };
  return findIn(serializeError(thrown, classes));
}

/** The error, its causes, and the members of each `AggregateError` among them. Never throws. */
export function collectErrorChain(thrown: unknown): ReadonlySet<unknown> {
  const chain = new Set([thrown]);
  readUntracked(() => {
    for (const each of chain)
      for (const cause of [readField(each, "cause"), ...(getAggregatedErrors(each) ?? [])])
        if (cause !== undefined && chain.size < MAX_ERRORS_IN_CHAIN) chain.add(cause);
  });
  return chain;
}
