/** Formats a schema's input like a TypeScript type: `{ to: email, copies?: integer }`. */
import {
  describeInput,
  type JsonSchema,
  resolveRef,
  unionMembers,
} from "../../define/json-schema.js";
import { isZod, type Schema } from "../../define/schema.js";

const MAX_SHAPE_CHARS = 600;
const MAX_DEPTH = 4;

export function formatShape(schema: Schema): string {
  if (isZod(schema) && ["void", "undefined"].includes(schema._zod.def.type)) return "no value";
  const root = describeInput(schema);
  const shape = format(root, root, 0);
  return shape.length > MAX_SHAPE_CHARS ? `${shape.slice(0, MAX_SHAPE_CHARS)}…` : shape;
}

function format(node: JsonSchema, root: JsonSchema, depth: number): string {
  const next = (child: JsonSchema): string => format(child, root, depth + 1);
  if (node.$ref)
    return node.$ref === "#" || depth >= MAX_DEPTH ? "…" : next(resolveRef(root, node.$ref));
  const values = node.const === undefined ? node.enum : [node.const];
  const members = values?.map((value) => JSON.stringify(value)) ?? unionMembers(node)?.map(next);
  return members ? members.join(" | ") : formatByType(node, next);
}

function formatByType(node: JsonSchema, next: (child: JsonSchema) => string): string {
  const { type, properties = {}, required, prefixItems, items, allOf } = node;
  if (prefixItems) return `[${prefixItems.map(next).join(", ")}]`;
  if (items) return `Array<${next(items)}>`;
  if (type === undefined) return allOf?.map(next).join(" & ") ?? "unknown";
  const fields = Object.entries(properties).map(
    ([name, field]) => `${name}${required?.includes(name) ? "" : "?"}: ${next(field)}`,
  );
  return fields.length > 0 ? `{ ${fields.join(", ")} }` : (node.format ?? String(type));
}
