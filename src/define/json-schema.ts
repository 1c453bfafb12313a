/** Describes a schema's input as JSON Schema, for display. Validation never uses it. */
import { toJSONSchema } from "zod/v4/core";
import { toJsonSchema } from "./field-names.js";
import { isZod, type Schema, validateValue } from "./schema.js";

type Bound =
  | `${"min" | "max"}${"imum" | "Length" | "Items"}`
  | `exclusive${"Minimum" | "Maximum"}`
  | "multipleOf";
type SchemaList = "anyOf" | "oneOf" | "allOf" | "prefixItems";

/** The keywords of draft 2020-12 that we read. */
export interface JsonSchema
  extends Readonly<Partial<Record<Bound, number> & Record<SchemaList, readonly JsonSchema[]>>> {
  readonly $ref?: string;
  readonly $defs?: Readonly<Record<string, JsonSchema>>;
  readonly type?: string | readonly string[];
  readonly format?: string;
  readonly const?: unknown;
  readonly default?: unknown;
  readonly enum?: readonly unknown[];
  readonly examples?: readonly unknown[];
  readonly items?: JsonSchema;
  readonly properties?: Readonly<Record<string, JsonSchema>>;
  readonly additionalProperties?: JsonSchema;
  readonly required?: readonly string[];
}

/** Never throws. Returns an empty schema if nothing is known about the input. */
export function describeInput(schema: Schema): JsonSchema {
  try {
    const described = isZod(schema)
      ? toJSONSchema(schema, {
          io: "input",
          unrepresentable: "any",
          // Otherwise the sample for `z.coerce.date()` is null, which it accepts as 1970.
          override: ({ zodSchema, jsonSchema }) => {
            if (zodSchema._zod.def.type === "date")
              Object.assign(jsonSchema, { type: "string", format: "date-time" });
          },
        })
      : toJsonSchema(schema as object);
    if (described && Object.keys(described).length > 0) return described as JsonSchema;
  } catch {
    // zod cannot convert every schema, such as one with a bigint default.
  }
  // Any library reveals the required fields of an object by reporting them as missing.
  const checked = validateValue(schema, {});
  if (checked.success) return { type: "object" };
  const required = checked.issues.flatMap(({ path }) => path.slice(0, 1).map(String));
  const properties = Object.fromEntries(required.map((name) => [name, {}]));
  return required.length === 0 ? {} : { type: "object", properties, required };
}

export const resolveRef = (root: JsonSchema, ref: string): JsonSchema =>
  ref === "#" ? root : (root.$defs?.[ref.slice("#/$defs/".length)] ?? {});

/** The members of a union, or undefined for any other schema. */
export const unionMembers = (node: JsonSchema): readonly JsonSchema[] | undefined =>
  typeof node.type === "object"
    ? node.type.map((type) => ({ ...node, type }))
    : (node.anyOf ?? node.oneOf);
