/**
 * Distinguishes the field names that a schema declares from keys that are user data, such as an
 * email address used as a record key.
 */
import type { $ZodLazy, $ZodType } from "zod/v4/core";
import { isObject, type UnknownRecord } from "../base/options.js";
import { getPreviousSchema } from "./parse-payload.js";
import { isZod, isZod3, type Schema } from "./schema.js";

/** The properties of a zod `def` that contain nested schemas, other than an object's `shape`. */
const ZOD_CHILD_KEYS =
  "element innerType options left right items rest valueType catchall in out".split(" ");

/** Bounds the traversal, since a recursive schema may generate new nodes indefinitely. */
const MAX_SCHEMA_NODES = 10_000;

/** Lists the field names, at any depth, of a schema and its predecessors (`migratePayload`). */
export function collectFieldNames(schema: Schema): ReadonlySet<string> {
  const names = new Set<string>();
  const nodes = new Set<object>([schema]);
  // Iterating a Set also visits the nodes added during the loop.
  for (const node of nodes) {
    const { fields, others } = getChildren(node);
    for (const name of Object.keys(fields)) names.add(name);
    const inner = [...Object.values(fields), ...others, getPreviousSchema(node)?.from];
    if (nodes.size < MAX_SCHEMA_NODES)
      for (const each of inner.filter(isSchemaNode)) nodes.add(each);
  }
  return names;
}

const isSchemaNode = (value: unknown): value is object =>
  isObject(value) || (typeof value === "function" && "~standard" in value);

/** The fields that a schema node declares, and its other children, which may declare more. */
interface SchemaChildren {
  readonly fields: UnknownRecord;
  readonly others: readonly unknown[];
}

function getChildren(node: object): SchemaChildren {
  if (isZod(node)) return getZodChildren(node);
  if (!isZod3(node)) return getNonZodChildren(node);
  return { fields: node.shape ?? {}, others: [...Object.values(node._def), node.schema] };
}

function getZodChildren(schema: $ZodType): SchemaChildren {
  const def = schema._zod.def as unknown as UnknownRecord;
  return {
    fields: isObject(def["shape"]) ? def["shape"] : {},
    others: [...ZOD_CHILD_KEYS.flatMap((key) => def[key]), (schema as $ZodLazy)._zod.innerType],
  };
}

/**
 * Standard Schema does not expose fields. JSON Schema lists them in `properties`, and valibot in
 * `entries`.
 */
function getNonZodChildren(node: object): SchemaChildren {
  const described = toJsonSchema(node) ?? (node as UnknownRecord);
  const { properties, entries, ...others } = described;
  const fields = properties ?? entries;
  return { fields: isObject(fields) ? fields : {}, others: Object.values(others) };
}

interface WithJsonSchema {
  readonly "~standard"?: {
    readonly jsonSchema?: { input(options: { readonly target: string }): UnknownRecord };
  };
}

export function toJsonSchema(node: WithJsonSchema): UnknownRecord | undefined {
  try {
    return node["~standard"]?.jsonSchema?.input({ target: "draft-2020-12" });
  } catch {
    // The schema cannot be converted to JSON Schema, so treat all its keys as user data.
    return {};
  }
}
