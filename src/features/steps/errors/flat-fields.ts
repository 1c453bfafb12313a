/** Selects the fields of a step's error that are stored as they are, such as `status`. */

import { DETAILS_KEY } from "../../../base/error-details.js";
import { hasQueryParameters, tryGetProperty } from "../../../base/safe-read.js";
import {
  findDetails,
  type SanitizedError,
  sanitizeError,
  sanitizeMessage,
  sanitizeString,
  withoutCredentials,
} from "../../../base/sanitize-error.js";
import { BUILT_IN_CLASSES, findClassName, getPrototypeChain, MAX_NAME_LENGTH } from "./classes.js";
import { getMembers } from "./untracked-reads.js";

/** The maximum JSON length of one stored field of an error. */
const MAX_FIELD_LENGTH = 500;
const MAX_TOTAL_FIELD_LENGTH = 1_500;
const MAX_ERROR_FIELDS = 50;
const MAX_URL_LENGTH = 2_000;

/** Database error fields that never contain row data, as spelled by each driver. */
const SAFE_DATABASE_ERROR_FIELDS =
  /^(code|errno|routine|severity(_local)?|(schema|table|column|constraint|data_?type)(_name)?)$/i;

/** Properties that are stored separately instead of in `fields`. */
const STANDARD_ERROR_KEYS = new Set<FieldKey>(["name", "message", "stack", "cause"]);

/** The fields in which S3's errors repeat the request's signature and credentials. */
const AWS_REQUEST_FIELDS: RegExp =
  /^(AWSAccessKeyId|CanonicalRequest|StringToSign|SignatureProvided|Token-|ArgumentValue)/;

type FieldKey = string | symbol;
type FieldEntry = readonly [string, unknown];

/**
 * Splits an error's fields into those to store and those to drop.
 *
 * @param kept The prototype that the reconstructed error will have.
 * @param parts The fields that are stored with the response, where they are redacted.
 */
export function partitionFields(
  error: object,
  summary: SanitizedError,
  kept: object,
  parts: object | undefined,
): Readonly<Record<"fields" | "brands", readonly FieldEntry[]> & { lost: readonly string[] }> {
  const fields = nameAndMessageFields(error, summary);
  const details = findDetails(error);
  const brands: FieldEntry[] = details === null ? [] : [[DETAILS_KEY, details]];
  const lost: string[] = [];
  const isSensitive = sensitiveFieldFilter(error);
  const isDropped = (name: string): boolean =>
    isSensitive(name) || Object.hasOwn(Object(parts), name);
  let remainingLength = MAX_TOTAL_FIELD_LENGTH;
  for (const [name, key] of listFieldKeys(error, kept)) {
    const isIssues = name === "issues";
    const raw = tryGetProperty(error, key);
    const safe =
      name === "request" && typeof raw === "string"
        ? withoutCredentials(raw.slice(0, MAX_URL_LENGTH))
        : raw;
    const value = isDropped(name) ? undefined : toStorableValue(safe, isIssues);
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
function nameAndMessageFields(error: object, summary: SanitizedError): FieldEntry[] {
  // Drizzle's error message contains the bound parameters, so replace it.
  if (isQueryError(error))
    return [
      ["name", "Error"],
      ["message", `Failed query: ${summary.message}`],
    ];
  const has = (key: string): boolean =>
    Object.prototype.propertyIsEnumerable.call(error, key) &&
    typeof tryGetProperty(error, key) === "string";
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
    .filter((key) => typeof tryGetProperty(error, key) !== "function" || !(key in kept));
  const isStandardKey = (key: FieldKey): boolean =>
    key === "errors" ? getMembers(error) !== undefined : STANDARD_ERROR_KEYS.has(key);
  return [...new Set(["code", ...Reflect.ownKeys(error), ...inherited])]
    .filter((key) => !isStandardKey(key) && tryGetProperty(error, key) !== undefined)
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
    const copyField = (key: string): unknown => toStorableValue(tryGetProperty(item, key));
    return { path: copyField("path"), message: copyField("message") };
  });
  return items.includes(undefined) ? undefined : items;
}

export const isNonStringScalar = (value: unknown): boolean =>
  value === null || typeof value === "boolean" || Number.isFinite(value);

export const isObject = (value: unknown): value is object => Object(value) === value;

const isDatabaseError = (error: unknown): boolean =>
  typeof tryGetProperty(error, "severity") === "string" &&
  /^[0-9A-Z]{5}$/.test(sanitizeError(error).code ?? "");

const isQueryError = (error: object): boolean =>
  hasQueryParameters(error) && !isDatabaseError(error);
