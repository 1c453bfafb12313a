/** Compares what an operator entered with what its schema would store. */
import { isObject } from "../../base/options.js";
import { valueAt } from "../../define/json-value.js";
import {
  getPreviousSchema,
  parseAnyVersion,
  parseStoredValue,
  parseValue,
  withTimesInUtc,
} from "../../define/parse-payload.js";
import { type Schema, validateValue } from "../../define/schema.js";
import { isDeepEqual } from "../../define/stored-input.js";
import { QueueError } from "../../errors.js";
import { formatList } from "../../feature-admin/format.js";

/**
 * Stored JSON is already an input, unless it predates `migratePayload`, has PostgreSQL's
 * timestamps or stands for undefined.
 */
export function toCurrentInput(schema: Schema, stored: unknown): unknown {
  const read = parseStoredValue(schema, stored);
  if (read.ok && read.lifted) return read.lifted.input;
  if (stored === null) return validateValue(schema, null).success ? null : undefined;
  return withReadableTimes(schema, stored);
}

function withReadableTimes(schema: Schema, value: unknown): unknown {
  const read = parseAnyVersion(schema, value);
  if (read.ok) return value;
  const paths = read.issues.map(({ path }) => path);
  return withTimesInUtc(value, paths);
}

/** The newest version of a schema that can read a stored value, if any. */
export function findSchemaVersion(schema: Schema, value: unknown): Schema | undefined {
  const read = parseStoredValue(schema, value);
  if (!read.ok) return undefined;
  const previous = read.lifted && getPreviousSchema(schema);
  return previous ? findSchemaVersion(previous.from, value) : schema;
}

type Path = readonly string[];

/** A part of the input that is stored differently or, if `stored` is undefined, not at all. */
export interface Loss {
  readonly path: Path;
  readonly entered: unknown;
  readonly stored: unknown;
}

const MAX_NAMED_FIELDS = 20;

/**
 * Does nothing if the value is invalid, since storing it reports that.
 *
 * @throws {QueueError} `INVALID_PAYLOAD` with the fields that the schema would drop or replace.
 */
export function assertNothingLost(
  label: string,
  schema: Schema,
  value: unknown,
  isAccepted: (loss: Loss) => boolean = () => false,
): void {
  const parsed = tryParse(schema, value);
  if (parsed === undefined || value === undefined) return;
  const input: unknown = JSON.parse(parsed.input);
  const isRepeatable = isDeepEqual(tryParse(schema, input)?.output, parsed.output);
  // A schema may store a field under another name. Omitting that field changes the outcome.
  const isUsed = ({ path, stored }: Loss): boolean => {
    if (stored !== undefined) return false;
    const without = tryParse(schema, omitPath(input, path));
    return !without || (isRepeatable && !isDeepEqual(without.output, parsed.output));
  };
  const losses = findLosses(input, JSON.parse(parsed.stored), [])
    .filter((loss) => !isAccepted(loss))
    .filter((loss, index) => index >= MAX_NAMED_FIELDS || !isUsed(loss));
  if (losses.length === 0) return;
  const issues = losses.map(({ path, stored }) => ({
    path,
    message:
      stored === undefined
        ? "is not in the schema and would be dropped"
        : `would become ${JSON.stringify(stored).slice(0, 100)}`,
  }));
  // The others are only counted. Their paths could each repeat a very long key.
  const texts = issues.map(({ path, message }, index) =>
    index < MAX_NAMED_FIELDS ? `${path.join(".") || "it"} ${message}` : "",
  );
  throw new QueueError(
    "INVALID_PAYLOAD",
    `${label} was not saved: ${formatList(texts, MAX_NAMED_FIELDS)}. Correct or remove ${losses.length === 1 ? "it" : "them"}.`,
    { issues },
  );
}

function tryParse(schema: Schema, value: unknown): ReturnType<typeof parseValue> | undefined {
  try {
    return parseValue("Value", schema, value, { maxBytes: Number.MAX_SAFE_INTEGER });
  } catch {
    return undefined;
  }
}

function omitPath(value: unknown, path: Path): unknown {
  const copy = structuredClone(value);
  Reflect.deleteProperty(Object(valueAt(copy, path.slice(0, -1))), String(path.at(-1)));
  return copy;
}

function findLosses(entered: unknown, stored: unknown, path: Path): readonly Loss[] {
  if (isObject(entered) && isObject(stored))
    return Object.entries(entered).flatMap(([key, part]) =>
      findLosses(part, valueAt(stored, [key]), [...path, key]),
    );
  return isSameValue(entered, stored) ? [] : [{ path, entered, stored }];
}

/** A schema may spell the same value differently: it trims, changes the case or coerces. */
function isSameValue(entered: unknown, stored: unknown): boolean {
  if (stored === undefined || isObject(entered) || isObject(stored)) return false;
  const [before = "", after = ""] = [entered, stored].map((each) => String(each).trim());
  if (before.toLowerCase() === after.toLowerCase()) return true;
  if (typeof stored === "number") return before !== "" && Number(before) === stored;
  return /^\d{4}-\d\d-\d\d/.test(before) && Date.parse(before) === Date.parse(after);
}
