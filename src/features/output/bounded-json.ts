/**
 * Serializes log fields and output chunks with bounded memory. Unlike the serializer of payloads,
 * it accepts whatever `JSON.stringify` does, and returns the start of a value that is too large.
 */
import { ignoreRejections } from "../../base/ignore-rejections.js";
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
  const text = write(value, "", budget);
  return { text, isCut: budget.hasOmittedBinary || budget.remaining < 0 };
}

function write(input: unknown, key: string | number, budget: Budget): string | undefined {
  const value = budget.convert(callToJson(omitLargeBinary(input, budget), key));
  if (!isObject(value) || ArrayBuffer.isView(value) || isWrappedPrimitive(value))
    return writeLeaf(value, budget);
  // An async `toJSON` returns a promise, which is written as `{}`.
  ignoreRejections(value, 0);
  if (budget.ancestors.has(input)) throw new TypeError("Converting circular structure to JSON");
  budget.ancestors.add(input);
  budget.remaining -= 1;
  const text = Array.isArray(value) ? writeItems(value, budget) : writeFields(value, budget);
  budget.ancestors.delete(input);
  return text;
}

function writeLeaf(value: unknown, budget: Budget): string | undefined {
  const start = typeof value === "string" ? value.slice(0, Math.max(budget.remaining, 0)) : value;
  const text: string | undefined = Number.isFinite(start) ? String(start) : JSON.stringify(start);
  budget.remaining -= text?.length ?? 0;
  return text;
}

const isWrappedPrimitive = (value: object): boolean =>
  [String, Number, Boolean].some((box) => value instanceof box) ||
  (JSON as { isRawJSON?(value: object): boolean }).isRawJSON?.(value) === true;

function writeItems(items: readonly unknown[], budget: Budget): string {
  const parts: (string | undefined)[] = [];
  for (let index = 0; index < items.length && budget.remaining >= 0; index += 1) {
    parts.push(write(items[index], index, budget) ?? writeLeaf(null, budget));
    budget.remaining -= 1;
  }
  return `[${parts.join(",")}]`;
}

function writeFields(fields: object, budget: Budget): string {
  const parts: string[] = [];
  for (const key of Object.keys(fields)) {
    if (budget.remaining < 0) break;
    const text = write(Reflect.get(fields, key), key, budget);
    if (text === undefined) continue;
    budget.remaining -= key.length + 4;
    parts.push(`${JSON.stringify(key)}:${text}`);
  }
  return `{${parts.join(",")}}`;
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

const callToJson = (value: unknown, key: string | number): unknown =>
  isObject(value) && typeof value["toJSON"] === "function" ? value["toJSON"](String(key)) : value;
