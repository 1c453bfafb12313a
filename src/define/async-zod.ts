/** Keeps an async function in a zod schema from ending the process when it rejects. */
import type { $ZodType } from "zod/v4/core";
import { ignoreRejections } from "../base/ignore-rejections.js";
import { isObject, type UnknownRecord } from "../base/options.js";
import { tryOrUndefined } from "../base/safe-read.js";

const parsers = new WeakMap<$ZodType, $ZodType>();

/**
 * Returns what to pass to `safeParse` in place of `schema`.
 *
 * With `async: false`, zod drops the promise of a transform or a refinement. Without that flag it
 * returns the promise, but does not use its compiled parser. So only schemas that call a function
 * of the app go without it.
 */
export function catchAsyncFunctions(schema: $ZodType): $ZodType {
  const known = parsers.get(schema);
  if (known !== undefined) return known;
  const run: $ZodType["_zod"]["run"] = (payload, context) => {
    const result = schema._zod.run(payload, Object.assign(context, { async: undefined }));
    ignoreRejections(result, 0);
    return result;
  };
  // The getter of a recursive field may throw.
  const parser = tryOrUndefined(() => hasOnlyBuiltIns(schema))
    ? schema
    : ({ _zod: { run } } as $ZodType);
  parsers.set(schema, parser);
  return parser;
}

/** Whether the schema has only zod's own types and checks. */
export const isBuiltIn = (schema: $ZodType): boolean => catchAsyncFunctions(schema) === schema;

/** A recursive schema may generate new nodes indefinitely. */
const MAX_NODES = 10_000;

function hasOnlyBuiltIns(schema: $ZodType): boolean {
  const nodes = new Set<UnknownRecord>([Object(schema)]);
  for (const node of nodes) {
    const { def, innerType } = node["_zod"] as { def: UnknownRecord; innerType?: unknown };
    if (def["transform"] || def["check"] === "custom" || nodes.size > MAX_NODES) return false;
    for (const child of [Object.values(def), Object.values(def["shape"] ?? {}), innerType].flat(2))
      if (isObject(child) && "_zod" in child) nodes.add(child);
  }
  return true;
}
