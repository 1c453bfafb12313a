/**
 * Serializes log fields and output chunks with bounded memory. Unlike the serializer of payloads,
 * it accepts whatever `JSON.stringify` does, and returns the start of a value that is too large.
 */
import { isObject } from "../../base/options.js";

interface Budget {
  /** How many characters are left. This is optimistic, so nothing that would fit is cut. */
  remaining: number;
  hasOmittedBinary: boolean;
  readonly convert: (value: unknown) => unknown;
  readonly ancestors: Set<unknown>;
}

/**
 * Like `JSON.stringify`, but stops reading the value after about `maxLength` characters, and
 * replaces binary data that cannot fit by its size. `isCut` says whether it did either.
 *
 * @param convert Converts each nested value, after its `toJSON`.
 * @throws {TypeError} If the value contains itself or a bigint.
 */
export function stringifyBounded(
  value: unknown,
  maxLength: number,
  convert: Budget["convert"] = (each) => each,
): { readonly text: string | undefined; readonly isCut: boolean } {
  const budget: Budget = {
    remaining: maxLength,
    hasOmittedBinary: false,
    convert,
    ancestors: new Set(),
  };
  const text = JSON.stringify(copy(value, "", budget));
  return { text, isCut: budget.hasOmittedBinary || budget.remaining < 0 };
}

function copy(input: unknown, key: string, budget: Budget): unknown {
  const value = budget.convert(callToJson(omitLargeBinary(input, budget), key));
  if (value === undefined || typeof value === "function") return undefined;
  if (typeof value === "string") {
    const start = value.slice(0, budget.remaining + 1);
    budget.remaining -= start.length + 2;
    return start;
  }
  if (!isObject(value) || isWrappedPrimitive(value)) return value;
  if (budget.ancestors.has(input)) throw new TypeError("Converting circular structure to JSON");
  budget.ancestors.add(input);
  const copied = Array.isArray(value) ? copyItems(value, budget) : copyFields(value, budget);
  budget.ancestors.delete(input);
  return copied;
}

const isWrappedPrimitive = (value: object): boolean =>
  [String, Number, Boolean].some((box) => value instanceof box) ||
  (JSON as { isRawJSON?(value: object): boolean }).isRawJSON?.(value) === true;

function copyItems(items: readonly unknown[], budget: Budget): readonly unknown[] {
  const copies: unknown[] = [];
  for (let index = 0; index < items.length && budget.remaining >= 0; index += 1) {
    const item = copy(items[index], String(index), budget);
    budget.remaining -= typeof item === "number" || item == null ? 2 : 1;
    copies.push(item);
  }
  return copies;
}

function copyFields(fields: object, budget: Budget): object {
  // Its length has been checked, and listing its keys would create a string for each element.
  if (ArrayBuffer.isView(fields)) {
    budget.remaining -= minBinaryLength(fields);
    return fields;
  }
  const entries: [string, unknown][] = [];
  for (const key of Object.keys(fields)) {
    if (budget.remaining < 0) break;
    const field = copy(Reflect.get(fields, key), key, budget);
    if (field === undefined) continue;
    budget.remaining -= key.length + 3;
    entries.push([key, field]);
  }
  return Object.fromEntries(entries);
}

/** An element takes `0,` in a Buffer, and `"0":0,` in other typed arrays. */
const minBinaryLength = (view: ArrayBufferView): number =>
  ("length" in view ? Number(view.length) : 0) * ("toJSON" in view ? 2 : 6);

/** Must precede `toJSON`, with which a Buffer copies itself into an array. */
function omitLargeBinary(value: unknown, budget: Budget): unknown {
  if (!ArrayBuffer.isView(value) || minBinaryLength(value) <= budget.remaining) return value;
  budget.hasOmittedBinary = true;
  return `(${value.constructor.name} of ${value.byteLength} bytes)`;
}

const callToJson = (value: unknown, key: string): unknown =>
  isObject(value) && typeof value["toJSON"] === "function" ? value["toJSON"](key) : value;
