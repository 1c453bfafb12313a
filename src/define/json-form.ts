import { isObject, type Properties, textFault } from "../base/options.js";
import { type Convert, JsonFault, type JsonValue, type Path, toJson } from "./json-value.js";

/**
 * Converts what a step or a handler has returned, where a payload would be refused. Their effect
 * has happened by then, so a refusal would fail the job or repeat the effect. The type `StepValue`
 * lists the conversions.
 *
 * What JSON holds as it is, and what has a `toJSON`, is never changed: earlier versions have
 * stored it so.
 *
 * @param around The objects within which the value stands.
 * @param onInstance Called with each part that has a class of its own.
 * @returns A conversion for one value.
 */
export function jsonForm(
  around: readonly unknown[] = [],
  onInstance?: (instance: Instance) => void,
): Convert {
  const parents: unknown[] = [];
  return (given, path) => {
    if (!isObject(given)) return formOf(given, path);
    parents.length = path.length;
    if (parents.includes(given) || around.includes(given))
      throw new JsonFault([...path], "contains itself");
    parents[path.length] = given;
    const toJSON = given["toJSON"];
    if (typeof toJSON === "function")
      return formOfGiven(toJSON.call(given, `${path.at(-1) ?? ""}`), path);
    const form = formOfGiven(given, path);
    if (isRecord(form) && hasClass(given))
      onInstance?.({ given, path: [...path], around: [...around, ...parents] });
    return form;
  };
}

const formOfGiven = (value: unknown, path: Path): unknown =>
  formOf(value instanceof Date ? value.toJSON() : value, path);

/** An object of a class, and where it stands in a value. */
interface Instance {
  readonly given: Properties;
  readonly path: Path;
  /** The objects within which it stands, and itself. */
  readonly around: readonly unknown[];
}

/** How many getters are followed in a row. A getter may make a new object of its own class each time. */
const GETTERS_IN_A_ROW = 3;

/**
 * Gives the JSON text of a step's value, with what the getters of its classes give, since its type has them as fields.
 *
 * A getter never fails a value: earlier versions have stored it without them. It is left out if it throws, if what it
 * gives has no JSON form or leads back, or if no room is left. The outer ones get their room first.
 *
 * @throws {JsonFault} as `toJson` does, for the value without its getters.
 */
export function textWithGetters(value: unknown, maxBytes: number): string {
  const convert = (given: unknown, most: number, around: readonly unknown[]) => {
    const found: Instance[] = [];
    const rules = { convert: jsonForm(around, (one) => found.push(one)), option: "maxStepBytes" };
    const json = toJson(given, most, rules);
    const instances = found.map((one) => ({ ...one, copy: partAt(json.value, one.path) }));
    return { ...json, instances };
  };
  const whole = convert(value, maxBytes, []);
  if (whole.instances.length === 0) return whole.text;
  let left = maxBytes - Buffer.byteLength(whole.text);
  /** Many getters may give the same large object. It is tried once. */
  const refused = new Set<unknown>();
  const add = ({ given, around, copy }: (typeof whole.instances)[number], key: string) => {
    const got = readGetter(given, key);
    if (got === undefined || around.includes(got) || refused.has(got)) return [];
    const keyBytes = Buffer.byteLength(`,${JSON.stringify(key)}:`);
    try {
      const part = convert(got, left - keyBytes, around);
      copy[key] = part.value;
      left -= keyBytes + Buffer.byteLength(part.text);
      return part.instances;
    } catch {
      if (isObject(got)) refused.add(got);
      return [];
    }
  };
  let { instances } = whole;
  for (let nth = 0; nth < GETTERS_IN_A_ROW; nth += 1)
    instances = instances.flatMap((one) => gettersOf(one.given).flatMap((key) => add(one, key)));
  return JSON.stringify(whole.value);
}

const partAt = (whole: JsonValue | undefined, path: Path): Record<string, unknown> =>
  path.reduce((part, key) => part[key], Object(whole));

const isRecord = (value: unknown): boolean => isObject(value) && !Array.isArray(value);

/** `Object.prototype` is known by having no prototype, since a test runner may have another one than Node. */
function hasClass(value: object): boolean {
  const prototype = Object.getPrototypeOf(value);
  return prototype !== null && Object.getPrototypeOf(prototype) !== null;
}

/** The names of the getters that an object has from its classes. */
function gettersOf(instance: object): readonly string[] {
  const keys = new Set<string>();
  for (let of = instance; hasClass(of); ) {
    of = Object.getPrototypeOf(of);
    for (const [key, { get }] of Object.entries(Object.getOwnPropertyDescriptors(of)))
      if (get !== undefined && !Object.hasOwn(instance, key)) keys.add(key);
  }
  return [...keys].filter((key) => textFault(key) === undefined);
}

/** Gives undefined if the getter throws, or if an error would get an object. */
function readGetter(instance: Properties, key: string): unknown {
  try {
    const got = instance[key];
    // Nobody else has this promise, so its rejection would end the process.
    if (got instanceof Promise) got.catch(() => undefined);
    return instance instanceof Error && isObject(got) ? undefined : got;
  } catch {
    return undefined;
  }
}

function formOf(value: unknown, path: Path): unknown {
  if (typeof value === "string") return storableText(value);
  if (typeof value === "number") return Number.isFinite(value) ? value : null;
  if (typeof value === "bigint") return String(value);
  if (typeof value === "boolean" || value === null) return value;
  return isObject(value) ? formOfObject(value, path) : formOfNothing(value, path);
}

/** Does to undefined, a function and a symbol what JSON does. As the whole value, the last two are a mistake. */
function formOfNothing(value: unknown, path: Path): unknown {
  if (path.length === 0) return value;
  return typeof path.at(-1) === "number" ? null : undefined;
}

function formOfObject(value: object, path: Path): unknown {
  if (Array.isArray(value)) return value;
  const tag = Object.prototype.toString.call(value).slice(8, -1);
  if (tag === "Object") return withStorableKeys(value);
  if (tag === "Error" || value instanceof Error) return withStorableKeys(fieldsOfError(value));
  if (tag.endsWith("ArrayBuffer")) return Buffer.from(value as ArrayBuffer).toString("base64");
  if (ArrayBuffer.isView(value)) return formOfView(value, tag);
  if (BOXES.has(tag)) return formOf(value.valueOf(), path);
  // It is left to be refused if JSON would lose its content.
  return hasContentInFields(value) ? withStorableKeys(ownFields(value)) : value;
}

/** The classes of `new String()` and the like. */
const BOXES: ReadonlySet<string> = new Set(["String", "Number", "Boolean", "BigInt"]);

const formOfView = (view: ArrayBufferView, tag: string): unknown =>
  tag === "Uint8Array" || tag === "DataView"
    ? Buffer.from(view.buffer, view.byteOffset, view.byteLength).toString("base64")
    : Array.from(view as Float64Array);

const hasContentInFields = (value: object): boolean =>
  Object.keys(value).length > 0 &&
  !(Symbol.iterator in value || Symbol.asyncIterator in value || "then" in value);

const ownFields = (value: object): Properties => Object.fromEntries(Object.entries(value));

/** The objects in an error are left out: they often hold a whole request, with its secrets and rings. */
function fieldsOfError(error: object): Properties {
  const { name, message, code } = error as Properties;
  const fields = Object.entries({ ...ownFields(error), name, message, code });
  return Object.fromEntries(fields.filter(([, field]) => !isObject(field)));
}

const storableText = (text: string): string =>
  textFault(text) === undefined ? text : text.toWellFormed().replaceAll("\0", "\uFFFD");

/** If a changed key is taken, it gets a number, so that no entry is lost. */
function withStorableKeys(value: object): object {
  const keys = Object.keys(value);
  if (keys.every((key) => textFault(key) === undefined)) return value;
  const taken = new Set(keys);
  let nth = 1;
  const freeKey = (key: string): string => {
    const storable = storableText(key);
    if (storable === key) return key;
    let free = storable;
    while (taken.has(free)) {
      nth += 1;
      free = `${storable}${nth}`;
    }
    taken.add(free);
    return free;
  };
  return Object.fromEntries(Object.entries(value).map(([key, field]) => [freeKey(key), field]));
}
