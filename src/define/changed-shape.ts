/** Schemas that also read values of an earlier shape. */
import { clone } from "zod/v4/core";
import { checkFunction, isObject, refusePromise, refuseUnknownOptions } from "../base/options.js";
import type { Issue } from "../errors.js";
import { type EarlierShape, readPresent, readStored, type StoredPayload } from "./parse-payload.js";
import {
  checkSchema,
  isZod,
  partAt,
  type Schema,
  type SchemaInput,
  type SchemaOutput,
} from "./schema.js";

/** The options of {@link changedShape}. */
export interface ShapeChange<From extends Schema, To extends Schema> {
  /** The schema as it was. It may be a `changedShape` itself. */
  readonly from: From;
  /** The schema as it is now. It must refuse the values of the earlier shape. */
  readonly to: To;
  /**
   * Turns what a handler got then into what you would enqueue now. It runs at each attempt, so it
   * must give the same each time. It must be synchronous.
   */
  readonly lift: (earlier: SchemaOutput<From>) => SchemaInput<To>;
}

/**
 * Gives the schema `to`, which also reads values that were stored in an earlier shape. Use it as the
 * whole schema of a payload, a result or a message. As a part of another schema it converts nothing.
 *
 * Only the present shape can be enqueued, and handlers get only that. Stored rows stay as they are.
 *
 * - `from` and `to` may be schemas of different libraries.
 * - If an idempotency key was taken with the earlier shape, an enqueue with the present shape is an
 *   `IDEMPOTENCY_CONFLICT`, and makes no second job.
 * - A worker with the old code still runs the follow-up of a job with the new shape. The failed
 *   job's payload is then null.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown or missing.
 * @example
 * const mail = defineJob({
 *   payload: changedShape({
 *     from: z.object({ email: z.email() }),
 *     to: z.object({ recipients: z.array(z.email()) }),
 *     lift: ({ email }) => ({ recipients: [email] }),
 *   }),
 * });
 */
export function changedShape<From extends Schema, To extends Schema>(
  change: ShapeChange<From, To>,
): To {
  refuseUnknownOptions("changedShape()", change, ["from", "to", "lift"]);
  const { from, to, lift } = change;
  checkSchema("changedShape(): from", from);
  checkSchema("changedShape(): to", to);
  checkFunction("changedShape(): lift", lift);
  const earlierShape: EarlierShape = {
    read(present, stored, refusals) {
      const earlier = readStored(from, stored);
      if (!earlier.ok) return earlier.isLiftFault ? earlier : undefined;
      const { original } = earlier.lifted ?? { original: earlier.output };
      const isUnknown = ({ path }: Issue): boolean =>
        isDropped(path, stored, original) || (!isZod(from) && isPassedOn(path, stored, from));
      if (refusals.some(isUnknown)) return undefined;
      return readLifted(present, original, () => lift(earlier.output as SchemaOutput<From>));
    },
    from,
  };
  return withEarlierShape(to, earlierShape) as To;
}

/** Gives a schema that works like the given one, which stays as it is. */
function withEarlierShape(schema: Schema, earlierShape: EarlierShape): Schema {
  // A proxy, since the standard has no way to copy a schema, which may be a function.
  if (!isZod(schema))
    return new Proxy(schema, {
      get: (target, key): unknown =>
        key === "earlierShape" ? earlierShape : Reflect.get(target, key),
    });
  // In the definition, since zod copies that for `.describe()` and `.refine()`. Its getters stay
  // getters: a recursive schema cannot be read yet.
  const def = Object.defineProperties({} as typeof schema._zod.def, {
    ...Object.getOwnPropertyDescriptors(schema._zod.def),
    ...Object.getOwnPropertyDescriptors({ earlierShape }),
  });
  return clone(schema, def, { parent: true });
}

/**
 * Whether a schema has left out a field of the stored value, as zod does with unknown keys.
 *
 * If the present schema refuses that very field, the value is broken or of a later version. It only
 * seems to have the earlier shape, and a lift would overwrite the field.
 */
function isDropped([key, ...rest]: Issue["path"], stored: unknown, parsed: unknown): boolean {
  if (key === undefined || !isObject(stored) || !isObject(parsed)) return false;
  if (!Object.hasOwn(stored, key)) return false;
  return !Object.hasOwn(parsed, key) || isDropped(rest, stored[key], parsed[key]);
}

/**
 * Whether a schema keeps a field of the stored value without knowing it, as arktype does with unknown keys. Then it
 * takes the value without that field, and also passes on a symbol in its place.
 */
function isPassedOn(path: Issue["path"], stored: unknown, schema: Schema): boolean {
  if (path.length === 0 || partAt(stored, path) === undefined) return false;
  const probe = Symbol("probe");
  const read = readStored(schema, withPart(stored, path, probe));
  if (!read.ok || partAt(read.lifted?.original ?? read.output, path) !== probe) return false;
  return readStored(schema, withPart(stored, path, undefined)).ok;
}

/** Copies a value with another part at a path. Undefined removes the part. */
function withPart(value: unknown, [key, ...rest]: Issue["path"], part: unknown): unknown {
  if (key === undefined || !isObject(value)) return part;
  const entries = Object.entries({ ...value, [key]: withPart(value[key], rest, part) });
  const kept = entries.filter(([, each]) => each !== undefined);
  return Array.isArray(value) ? kept.map(([, each]) => each) : Object.fromEntries(kept);
}

function readLifted(present: Schema, original: unknown, lift: () => unknown): StoredPayload {
  let input: unknown;
  try {
    input = lift();
    refusePromise("lift", input);
  } catch {
    // The error's own message may hold values of the payload.
    const message = input instanceof Promise ? "lift must not be async" : "lift threw an error";
    return { ok: false, isLiftFault: true, issues: [{ path: [], message }] };
  }
  const read = readPresent(present, input);
  if (read.ok) return { ...read, lifted: { original, input } };
  const issues = read.issues.map(({ path, message }) => ({
    path,
    message: `${message} after lift`,
  }));
  return { ok: false, isLiftFault: true, issues };
}
