import { isObject, type Properties, textFault } from "../options/option-checks.js";
import { type Convert, JsonFault, type Path } from "./json-value.js";

/**
 * Converts what a step or a handler has returned, where a payload would be refused. Their effect
 * has happened by then, so a refusal would fail the job or repeat the effect. The type `StepValue`
 * lists the conversions.
 *
 * What JSON holds as it is, and what has a `toJSON`, is never changed: earlier versions have
 * stored it so.
 *
 * @returns A conversion for one value.
 */
export function jsonForm(): Convert {
  const parents: unknown[] = [];
  return (given, path) => {
    if (!isObject(given)) return formOf(given, path);
    parents.length = path.length;
    if (parents.includes(given)) throw new JsonFault([...path], "contains itself");
    parents[path.length] = given;
    const toJSON = given["toJSON"];
    const value = typeof toJSON === "function" ? toJSON.call(given, `${path.at(-1) ?? ""}`) : given;
    return formOf(value instanceof Date ? value.toJSON() : value, path);
  };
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
  Object.keys(value).length > 0 && !(Symbol.iterator in value || "then" in value);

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
