/** Schemas that also read values of an earlier shape. */
import { type $ZodLazy, type $ZodType, clone, type input, type output } from "zod/v4/core";
import {
  checkFunction,
  invalidOption,
  isObject,
  type Properties,
  refusePromise,
  refuseUnknownOptions,
} from "../base/options.js";
import type { Issue } from "../errors.js";
import {
  type EarlierShape,
  earlierShapeOf,
  readPresent,
  readStored,
  type StoredPayload,
} from "./parse-payload.js";

/** The options of {@link changedShape}. */
export interface ShapeChange<From extends $ZodType, To extends $ZodType> {
  /** The schema as it was. It may be a `changedShape` itself. */
  readonly from: From;
  /** The schema as it is now. It must refuse the values that are to be lifted. */
  readonly to: To;
  /**
   * Turns what a handler got then into what you would enqueue now. It runs at each attempt, so it
   * must give the same each time. It must be synchronous.
   */
  readonly lift: (earlier: output<From>) => input<To>;
}

/**
 * Gives the schema `to`, which also reads values that were stored in an earlier shape. Use it as the
 * whole schema of a payload, a result or a message. As a part of another schema it lifts nothing.
 *
 * Only the present shape can be enqueued, and handlers get only that. Stored rows stay as they are.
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
export function changedShape<From extends $ZodType, To extends $ZodType>(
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
      if (refusals.some(({ path }) => isDropped(path, stored, original))) return undefined;
      return readLifted(present, original, () => lift(earlier.output as output<From>));
    },
    from,
  };
  // In the definition, since zod copies that for `.describe()` and `.refine()`. Its getters stay
  // getters: a recursive schema cannot be read yet.
  const def = Object.defineProperties({} as To["_zod"]["def"], {
    ...Object.getOwnPropertyDescriptors(to._zod.def),
    ...Object.getOwnPropertyDescriptors({ earlierShape }),
  });
  return clone(to, def, { parent: true });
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

function readLifted(present: $ZodType, original: unknown, lift: () => unknown): StoredPayload {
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

/** @throws {QueueError} `INVALID_OPTION` when it is no schema of zod 4. */
export function checkSchema(option: string, schema: unknown): void {
  if ((schema as Partial<$ZodType> | undefined)?._zod === undefined)
    throw invalidOption(option, "a schema of zod 4", schema);
}

/** Where the definitions of zod hold other schemas, beside the `shape` of an object. */
const PARTS = "element innerType options left right items rest valueType catchall in out".split(
  " ",
);

/** A recursive schema may make new parts without end. */
const MOST_PARTS = 10_000;

/**
 * The names of all fields that a schema and its earlier shapes declare, at any depth. Any other key
 * in a payload is data, such as an address that is the key of a record.
 */
export function fieldNamesOf(schema: $ZodType): ReadonlySet<string> {
  const names = new Set<string>();
  const parts = new Set([schema]);
  // The loop also visits what it adds.
  for (const part of parts) {
    const def = part._zod.def as unknown as Properties;
    const shape = isObject(def["shape"]) ? def["shape"] : {};
    for (const name of Object.keys(shape)) names.add(name);
    const inner = [
      ...Object.values(shape),
      ...PARTS.flatMap((key) => def[key]),
      (part as $ZodLazy)._zod.innerType,
      earlierShapeOf(part)?.from,
    ];
    if (parts.size < MOST_PARTS) for (const each of inner.filter(isSchema)) parts.add(each);
  }
  return names;
}

const isSchema = (value: unknown): value is $ZodType => isObject(value) && "_zod" in value;
