/** Generates a sample input for a schema. Patterns and refinements may still reject it. */
import { isObject } from "../../base/options.js";
import {
  describeInput,
  type JsonSchema,
  resolveRef,
  unionMembers,
} from "../../define/json-schema.js";
import { type Schema, validateValue } from "../../define/schema.js";

/** Returns undefined if the schema takes no value, or nothing is known about it. */
export function sampleInput(schema: Schema): unknown {
  const root = describeInput(schema);
  const value = sample(root, root, ["#"]);
  return value === null && !validateValue(schema, null).success ? undefined : value;
}

type Sampler = (node: JsonSchema) => unknown;

/** Bounds the work for many schemas that refer to each other. */
const MAX_NESTED_REFS = 5;

/** Returns undefined where a schema recurses, so that the enclosing union or array can end it. */
function sample(node: JsonSchema, root: JsonSchema, refs: readonly string[]): unknown {
  const given = [node.examples?.[0], node.default, node.const, node.enum?.[0]].find(isDefined);
  if (given !== undefined) return given;
  const { $ref } = node;
  if ($ref === undefined) return sampleByType(node, (child) => sample(child, root, refs));
  if (refs.includes($ref) || refs.length > MAX_NESTED_REFS) return undefined;
  return sample(resolveRef(root, $ref), root, [...refs, $ref]);
}

const isDefined = (value: unknown): boolean => value !== undefined;

function sampleByType(node: JsonSchema, next: Sampler): unknown {
  const members = unionMembers(node);
  if (members) return members.map(next).find(isDefined);
  if (node.type === "object") return sampleObject(node, next);
  if (node.type === "array") return sampleArray(node, next);
  if (node.type === "string") return sampleString(node);
  if (node.type === "number" || node.type === "integer") return sampleNumber(node);
  if (node.type === "boolean") return false;
  if (!node.allOf) return null;
  const parts = node.allOf.map(next);
  return parts.every(isObject) ? Object.assign({}, ...parts) : parts[0];
}

/** Omits optional fields without a default, since a made-up value could change what a job does. */
function sampleObject(node: JsonSchema, next: Sampler): unknown {
  const { properties = {}, required = [], additionalProperties = {} } = node;
  const fields = [...new Set([...Object.keys(properties), ...required])]
    .filter((name) => required.includes(name) || isDefined(properties[name]?.default))
    .map((name) => [name, next(properties[name] ?? additionalProperties)] as const);
  return fields.every(([, value]) => isDefined(value)) ? Object.fromEntries(fields) : undefined;
}

function sampleArray(node: JsonSchema, next: Sampler): unknown {
  const { prefixItems, items = {}, minItems = 0, maxItems = 1 } = node;
  const length = Math.min(minItems || 1, Math.max(minItems, maxItems), 100);
  const values = (prefixItems ?? Array.from({ length }, () => items)).map(next);
  if (values.every(isDefined)) return values;
  return prefixItems || minItems > 0 ? undefined : [];
}

function sampleString({ format = "", minLength = 0, maxLength }: JsonSchema): string {
  const now = new Date().toISOString();
  const byFormat: Readonly<Record<string, string>> = {
    uuid: crypto.randomUUID(),
    email: "ada@example.com",
    uri: "https://example.com",
    "date-time": now,
    date: now.slice(0, 10),
    time: now.slice(11, 19),
    duration: "PT1H",
    ipv4: "192.0.2.1",
    ipv6: "2001:db8::1",
  };
  return byFormat[format] ?? "text".padEnd(Math.min(minLength, 10_000), "x").slice(0, maxLength);
}

/** Returns the whole number or multiple in range that is closest to 1, or else the midpoint. */
function sampleNumber(node: JsonSchema): number {
  const { minimum = -Infinity, exclusiveMinimum = -Infinity, multipleOf: step = 1 } = node;
  const { maximum = Infinity, exclusiveMaximum = Infinity } = node;
  const low = Math.max(Math.ceil(minimum / step), Math.floor(exclusiveMinimum / step) + 1);
  const high = Math.min(Math.floor(maximum / step), Math.ceil(exclusiveMaximum / step) - 1);
  if (low <= high) return Math.min(Math.max(Math.ceil(1 / step), low), high) * step;
  return (Math.max(minimum, exclusiveMinimum) + Math.min(maximum, exclusiveMaximum)) / 2;
}
