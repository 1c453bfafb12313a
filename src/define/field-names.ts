/** Tells the fields that a schema declares from keys that are data, such as an address that is the key of a record. */
import type { $ZodLazy, $ZodType } from "zod/v4/core";
import { isObject, type Properties } from "../base/options.js";
import { earlierShapeOf } from "./parse-payload.js";
import { isZod, type Schema } from "./schema.js";

/** Where the definitions of zod hold other schemas, beside the `shape` of an object. */
const PARTS = "element innerType options left right items rest valueType catchall in out".split(
  " ",
);

/** A recursive schema may make new parts without end. */
const MOST_PARTS = 10_000;

/** The names of all fields that a schema and its earlier shapes declare, at any depth. */
export function fieldNamesOf(schema: Schema): ReadonlySet<string> {
  const names = new Set<string>();
  const parts = new Set<object>([schema]);
  // The loop also visits what it adds.
  for (const part of parts) {
    const { fields, others } = isZod(part) ? contentOfZod(part) : contentOfOther(part);
    for (const name of Object.keys(fields)) names.add(name);
    const inner = [...Object.values(fields), ...others, earlierShapeOf(part)?.from];
    if (parts.size < MOST_PARTS) for (const each of inner.filter(isPart)) parts.add(each);
  }
  return names;
}

const isPart = (value: unknown): value is object =>
  isObject(value) || (typeof value === "function" && "~standard" in value);

/** The fields that one part of a schema declares, and what else in it may have fields. */
interface Content {
  readonly fields: Properties;
  readonly others: readonly unknown[];
}

function contentOfZod(schema: $ZodType): Content {
  const def = schema._zod.def as unknown as Properties;
  return {
    fields: isObject(def["shape"]) ? def["shape"] : {},
    others: [...PARTS.flatMap((key) => def[key]), (schema as $ZodLazy)._zod.innerType],
  };
}

/** The standard does not list fields. A JSON Schema has them in `properties`, and valibot in `entries`. */
function contentOfOther(part: object): Content {
  const described = jsonSchemaOf(part) ?? (part as Properties);
  const { properties, entries, ...others } = described;
  const fields = properties ?? entries;
  return { fields: isObject(fields) ? fields : {}, others: Object.values(others) };
}

interface WithJsonSchema {
  readonly "~standard"?: {
    readonly jsonSchema?: { input(options: { readonly target: string }): Properties };
  };
}

function jsonSchemaOf(part: WithJsonSchema): Properties | undefined {
  try {
    return part["~standard"]?.jsonSchema?.input({ target: "draft-2020-12" });
  } catch {
    // The schema has no JSON Schema, so its keys count as data.
    return {};
  }
}
