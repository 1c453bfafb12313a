/**
 * Chooses the JSON that is stored for a value. It is always an input of the schema, never its
 * output, because readers parse it again and each transform must apply once (ADR 0056).
 */

import { type $ZodType, type $ZodTypes, parse } from "zod/v4/core";
import { copyStored } from "../base/copy-data.js";
import { isObject, type UnknownRecord } from "../base/options.js";
import { type Json, toJson } from "./json-value.js";
import { isZod, type Schema, validateValue } from "./schema.js";
import { stripUnusedFields } from "./used-fields.js";

/**
 * Serializes `input` with the schema's defaults filled in and unknown keys removed. It tries
 * several ways to do so, and uses the first whose result still parses to `output`. If none does,
 * the input is stored unchanged.
 */
export function serializeInput(
  schema: Schema,
  input: Json,
  output: unknown,
  maxBytes: number,
): string {
  if (isDeepEqual(input.value, output)) return input.text;
  const verify = createRoundTripCheck(schema, output, maxBytes);
  for (const candidate of getInputNormalizers(schema, input, output)) {
    const text = verify(...candidate);
    if (text !== undefined) return text;
  }
  return input.text;
}

/**
 * One way to normalize an input for storage. The result of `makeInput` is used only if it parses to
 * the same output as the original. `compare` relaxes that comparison.
 */
type InputNormalizer = readonly [makeInput: () => unknown, compare?: Comparator | "any output"];

function getInputNormalizers(
  schema: Schema,
  json: Json,
  output: unknown,
): readonly InputNormalizer[] {
  const { value, text } = json;
  // The schema may have edited `value` in place. Unverified, that may be stored only if the worker's
  // parse would not edit it again.
  const stableValue = (): unknown => {
    const again = copyStored(value);
    validateValue(schema, again);
    return isDeepEqual(again, value) ? value : JSON.parse(text);
  };
  const usedFields = (): unknown =>
    JSON.parse(stripUnusedFields(schema, { input: text, stored: text }));
  if (isZod(schema)) {
    const stripUnknown = (input: unknown): unknown => withoutUnknownKeys(schema, input);
    return [
      [() => encode(schema, output)],
      [() => stripUnknown(fillDefaults(value, output, false))],
      [() => stripUnknown(fillDefaults(usedFields(), output, true)), haveSameJson],
      [() => stripUnknown(fillDefaults(value, output, true)), haveSameJson],
      // Last resort: do not compare the parsed values, since a transform may be nondeterministic.
      [() => stripUnknown(stableValue()), "any output"],
    ];
  }
  return [
    [() => fillDefaults(usedFields(), output, false)],
    [() => fillDefaults(value, output, false)],
    [() => fillDefaults(usedFields(), output, true), haveSameJson],
    [usedFields, haveSameJson],
    // Last resort: only add defaults. That loses no data, so skip comparing class instances.
    [() => fillDefaults(stableValue(), output, true), () => true],
  ];
}

/**
 * Normalizes a message's JSON before it is hashed to detect a reused idempotency key. The result
 * must never change between releases, since it is compared with stored hashes.
 */
export function inputForHash(schema: Schema, text: string, maxBytes: number): string {
  const value: unknown = JSON.parse(text);
  const checked = validateValue(schema, value);
  if (!checked.success || isDeepEqual(value, checked.data)) return text;
  const { data } = checked;
  const input = (): unknown =>
    isZod(schema) ? encode(schema, data) : fillDefaults(value, data, false);
  return createRoundTripCheck(schema, data, maxBytes)(input) ?? text;
}

/**
 * Equivalent to zod's `encode`, which cannot be imported before 4.1. Earlier versions have no
 * codecs, so the output is tried as an input.
 */
const encode = (schema: $ZodType, output: unknown): unknown =>
  schema._zod.version.minor < 1
    ? withoutUnknownKeys(schema, output)
    : parse(schema, output, { direction: "backward" } as object);

/** Compares two instances of a class that {@link isDeepEqual} has no rule for. */
type Comparator = (a: UnknownRecord, b: UnknownRecord) => boolean;

const haveSameJson: Comparator = (a, b) =>
  typeof a["toJSON"] === "function" && JSON.stringify(a) === JSON.stringify(b);

/**
 * Creates a function that returns the JSON text of an input if it parses to `output`, otherwise
 * undefined.
 */
const createRoundTripCheck =
  (schema: Schema, output: unknown, maxBytes: number) =>
  (...[makeInput, compare]: InputNormalizer): string | undefined => {
    try {
      const { value, text } = toJson(makeInput(), maxBytes);
      const reparsed = validateValue(schema, value);
      if (!reparsed.success) return undefined;
      const matches = compare === "any output" || isDeepEqual(reparsed.data, output, compare);
      return matches ? text : undefined;
    } catch {
      // Skip this candidate for the stored JSON. An error is expected here if the schema has a
      // one-way transform, or if JSON cannot represent the input.
      return undefined;
    }
  };

/** Removes the keys that a zod schema ignores in an input, at any depth. */
// oxlint-disable-next-line complexity -- One flat case for each kind of schema.
function withoutUnknownKeys(schema: $ZodType | null | undefined, input: unknown): unknown {
  if (!schema || !isObject(input)) return input;
  const { def } = (schema as $ZodTypes)._zod;
  const items = (schemaAt: (index: number) => $ZodType | null): unknown =>
    Array.isArray(input) ? input.map((item, at) => withoutUnknownKeys(schemaAt(at), item)) : input;
  const fields = (schemaOf: (key: string) => $ZodType | undefined): unknown =>
    Object.fromEntries(
      Object.entries(input).flatMap(([key, field]) =>
        schemaOf(key) ? [[key, withoutUnknownKeys(schemaOf(key), field)]] : [],
      ),
    );
  // oxlint-disable-next-line typescript/switch-exhaustiveness-check -- The other kinds are leaves or wrappers.
  switch (def.type) {
    case "object":
      return fields((key) => (Object.hasOwn(def.shape, key) ? def.shape[key] : def.catchall));
    case "record":
      // A loose record passes through the values of keys that do not match its key schema.
      return "mode" in def && def.mode === "loose" ? input : fields(() => def.valueType);
    case "array":
      return items(() => def.element);
    case "tuple":
      return items((at) => def.items[at] ?? def.rest);
    case "pipe":
      return withoutUnknownKeys(def.in, input);
    case "lazy":
      return withoutUnknownKeys(def.getter(), input);
    case "intersection":
      return deepMerge(withoutUnknownKeys(def.left, input), withoutUnknownKeys(def.right, input));
    case "union": {
      const optionFor = (value: unknown): $ZodType | undefined =>
        def.options.find((option) => validateValue(option, copyStored(value)).success);
      const option = optionFor(input);
      const stripped = withoutUnknownKeys(option, input);
      // Keep the unknown keys if removing them makes the input match a different union member.
      return optionFor(stripped) === option ? stripped : input;
    }
    default:
      return "innerType" in def ? withoutUnknownKeys(def.innerType, input) : input;
  }
}

/** Deep-merges two subsets of the same input. */
function deepMerge(a: unknown, b: unknown): unknown {
  if (!isObject(a) || !isObject(b)) return a ?? b ?? null;
  if (Array.isArray(a)) return a.map((item, at) => deepMerge(item, b[at]));
  const shared = Object.keys(a).filter((key) => Object.hasOwn(b, key));
  const merged = shared.map((key) => [key, deepMerge(a[key], b[key])]);
  return { ...a, ...b, ...Object.fromEntries(merged) };
}

/**
 * Compares two values deeply. Instances of unrecognized classes are passed to `compare`, and count
 * as unequal if it is omitted.
 */
export function isDeepEqual(a: unknown, b: unknown, compare?: Comparator): boolean {
  if (a === b) return true;
  if (!isObject(a) || !isObject(b)) return false;
  return getConstructor(a) === getConstructor(b) && areInstancesEqual(a, b, compare);
}

function areInstancesEqual(a: UnknownRecord, b: UnknownRecord, compare?: Comparator): boolean {
  switch (getConstructor(a)) {
    case Object:
    case Array:
      return haveEqualProperties(a, b, compare);
    case Map:
    case Set:
      return isDeepEqual([...(a as unknown as Set<unknown>)], [...(b as unknown as Set<unknown>)]);
    case Date:
      return Number(a) === Number(b);
    default:
      return compare?.(a, b) ?? false;
  }
}

function haveEqualProperties(a: UnknownRecord, b: UnknownRecord, compare?: Comparator): boolean {
  const keys = Object.keys(a);
  if (keys.length !== Object.keys(b).length) return false;
  return keys.every((key) => Object.hasOwn(b, key) && isDeepEqual(a[key], b[key], compare));
}

/** Reads the class from the prototype, since the value itself may have a key `constructor`. */
const getConstructor = (value: object): unknown => Object.getPrototypeOf(value)?.constructor;

/**
 * Recursively copies defaults (keys found only in the output) into the input. Existing input values
 * are kept, since a transform cannot be reversed.
 *
 * @param keepsAllKeys Whether to keep input keys that are missing from the output.
 */
function fillDefaults(input: unknown, output: unknown, keepsAllKeys: boolean): unknown {
  if (input === undefined) return output;
  if (Array.isArray(input) && Array.isArray(output) && input.length === output.length)
    return input.map((item, at) => fillDefaults(item, output[at], keepsAllKeys));
  if (!isObjectLiteral(input) || !isObjectLiteral(output)) return input;
  const inputFields = new Map(Object.entries(input));
  const parts = Object.entries(output).map(
    ([key, part]) => [key, fillDefaults(inputFields.get(key), part, keepsAllKeys)] as const,
  );
  return Object.fromEntries(keepsAllKeys ? [...inputFields, ...parts] : parts);
}

const isObjectLiteral = (value: unknown): value is UnknownRecord =>
  isObject(value) && getConstructor(value) === Object;
