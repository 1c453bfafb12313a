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

/** A recursive getter may generate new nodes indefinitely, and zod keeps those that were read. */
const MAX_NODES = 500;

function hasOnlyBuiltIns(schema: $ZodType): boolean {
  const nodes = new Set<UnknownRecord>([Object(schema)]);
  for (const node of nodes) {
    const { def } = node["_zod"] as { def: UnknownRecord };
    const callsApp = def["transform"] || def["check"] === "custom" || def["type"] === "lazy";
    if (callsApp || nodes.size > MAX_NODES) return false;
    // The getter of a default would call the app's function.
    const fields = Object.values(Object.getOwnPropertyDescriptors(def)).map(({ value }) => value);
    for (const child of [fields, Object.values(def["shape"] ?? {})].flat(2))
      if (isObject(child) && "_zod" in child) nodes.add(child);
  }
  return true;
}
