/**
 * Keeps an async function in a zod schema from ending the process when it rejects.
 *
 * That needs the function's promise, which zod never exposes in these places:
 * - anywhere in zod 3 or `zod/mini`, and in `default`, `catch`, `overwrite`, `stringFormat` and
 *   `error`;
 * - before 4.7, in a second async refinement of one value, and in an async option of a union;
 * - in a check of a record's keys, and in a field before one that throws. From 4.7, a refinement is
 *   safe in both, unless the schema also has a transform, a union, `z.lazy` or a getter.
 *
 * A union skips an async option if a later option accepts the value, which then causes no error.
 */
import type { $ZodType } from "zod/v4/core";
import { ignoreRejections } from "../base/ignore-rejections.js";
import { isObject, type UnknownRecord } from "../base/options.js";
import { tryOrUndefined } from "../base/safe-read.js";

/** Which of the app's functions a schema may call. A refinement beside a union counts as `any`. */
type Calls = "none" | "refinements" | "any";

const knownCalls = new WeakMap<$ZodType, Calls>();
const parsedSchemas = new WeakSet<$ZodType>();

/**
 * Returns what to pass to `safeParse` in place of `schema`.
 *
 * With `async: false`, zod drops the promise of a transform or a refinement. Without that flag it
 * returns the promise, but does not use its compiled parser. So only schemas that call a function
 * of the app go without it. From 4.7, zod handles a refinement's promise, and more reliably with
 * the flag. It still drops a transform's promise if a later field throws, and only without the flag
 * does a union go on from an async option to the next.
 */
export function catchAsyncFunctions(schema: $ZodType): $ZodType {
  const { major, minor } = schema._zod.version;
  const handlesRefinements = major > 4 || (major === 4 && minor >= 7);
  const calls = getCalls(schema);
  if (calls === "none" || (calls === "refinements" && handlesRefinements)) return schema;
  const run: $ZodType["_zod"]["run"] = (payload, context) => {
    const result = schema._zod.run(payload, Object.assign(context, { async: undefined }));
    ignoreRejections(result, 0);
    // The first parse resolves getters. The flag may follow only where it changes no answer.
    if (!parsedSchemas.has(schema) && tryOrUndefined(() => findCalls(schema)) === "none")
      knownCalls.set(schema, "none");
    parsedSchemas.add(schema);
    return result;
  };
  return { _zod: { run } } as $ZodType;
}

/** Whether the schema is known to have only zod's own types and checks. */
export const isBuiltIn = (schema: $ZodType): boolean => getCalls(schema) === "none";

function getCalls(schema: $ZodType): Calls {
  const calls = knownCalls.get(schema) ?? tryOrUndefined(() => findCalls(schema)) ?? "any";
  knownCalls.set(schema, calls);
  return calls;
}

function findCalls(schema: $ZodType): Calls {
  const kinds = new Set<unknown>();
  const nodes = new Set<UnknownRecord>([Object(schema)]);
  for (const node of nodes) {
    const { def } = node["_zod"] as { def: UnknownRecord };
    const children = listChildren(def);
    if (!children || def["transform"] || def["type"] === "lazy") return "any";
    kinds.add(def["check"]).add(def["type"]);
    for (const child of children) if (isObject(child) && "_zod" in child) nodes.add(child);
  }
  if (!kinds.has("custom")) return "none";
  return kinds.has("union") ? "any" : "refinements";
}

/**
 * Returns undefined if a field is behind a getter. zod keeps a getter's first value, which is
 * undefined while its target's module has not been loaded. A default's getter calls the app.
 */
function listChildren(def: UnknownRecord): readonly unknown[] | undefined {
  const { shape = { value: {} }, ...others } = Object.getOwnPropertyDescriptors(def);
  // Until its first use, a shape is a getter too. Recent versions show its fields in `raw`.
  const raw: unknown = shape.get ? Reflect.get(shape.get, "raw") : shape.value;
  const fields = Object.values(Object.getOwnPropertyDescriptors(raw ?? {}));
  if (raw === undefined || fields.some(({ get }) => get)) return undefined;
  return [...Object.values(others), ...fields].flatMap(({ value }): unknown => value);
}
