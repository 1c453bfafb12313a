/** Names the class of a step's error, and finds that class again for its copy. */
import { tryGetProperty } from "../../../base/safe-read.js";
import { sanitizeString } from "../../../base/sanitize-error.js";
import { SnoozeJob } from "../../../base/snooze-job.js";
import { DRIZZLE_ERROR_CLASSES } from "../../../db/errors/statement-error.js";
import type { ErrorClasses } from "../../../define/messages.js";
import {
  AttemptError,
  FailJob,
  JobFailedError,
  QueueError,
  StepFailedError,
} from "../../../errors.js";

export const BUILT_IN_CLASSES: ErrorClasses = {
  Object,
  Error,
  AggregateError,
  DOMException,
  EvalError,
  RangeError,
  ReferenceError,
  SyntaxError,
  TypeError,
  URIError,
};

export const KNOWN_CLASSES: ErrorClasses = {
  ...BUILT_IN_CLASSES,
  ...DRIZZLE_ERROR_CLASSES,
  AttemptError,
  FailJob,
  JobFailedError,
  QueueError,
  SnoozeJob,
  StepFailedError,
};

export const MAX_NAME_LENGTH = 100;
const MAX_SUPERCLASSES = 20;

/**
 * A deserialized error whose class is not in `errorClasses` gets a placeholder prototype. This maps
 * each placeholder to the name of the original class.
 */
const classNameByPlaceholder = new WeakMap<object, string>();

export function identifyClass(
  error: object,
  classes: ErrorClasses,
): { readonly class: string; readonly lostClass?: string } {
  const [own, ...ancestors] = getPrototypeChain(error);
  if (own === undefined) return { class: "Object" };
  const known = findClassName(classes, own);
  if (known !== undefined) return { class: known };
  const name =
    classNameByPlaceholder.get(own) ?? tryGetProperty(tryGetProperty(own, "constructor"), "name");
  return {
    class: ancestors.map((each) => findClassName(classes, each)).find(Boolean) ?? "Object",
    lostClass: (typeof name === "string" && sanitizeString(name, MAX_NAME_LENGTH)) || "(anonymous)",
  };
}

/** The name of the class that has this prototype. */
export function findClassName(classes: ErrorClasses, prototype: object): string | undefined {
  if (classNameByPlaceholder.has(prototype)) return undefined;
  const ctor: unknown = Object.hasOwn(prototype, "constructor") && prototype.constructor;
  // Match built-in classes by name, because under Jest, Node's errors come from another realm.
  const isBuiltIn = typeof ctor === "function" && Object.hasOwn(BUILT_IN_CLASSES, ctor.name);
  const listed = Object.keys(classes).find((name) => classes[name]?.prototype === prototype);
  return listed ?? (isBuiltIn ? ctor.name : undefined);
}

export function getPrototypeChain(error: object): readonly object[] {
  const ancestors: object[] = [];
  let next = Reflect.getPrototypeOf(error);
  for (; next !== null && ancestors.length < MAX_SUPERCLASSES; next = Reflect.getPrototypeOf(next))
    ancestors.push(next);
  return ancestors;
}

export function resolvePrototype(
  copy: { readonly class?: string; readonly lostClass?: string },
  classes: ErrorClasses,
  miss: () => void,
): object {
  const name = copy.class ?? "Error";
  const known = Object.hasOwn(classes, name) ? (classes[name]?.prototype as object) : undefined;
  if (known !== undefined && copy.lostClass === undefined) return known;
  const ancestor = known ?? Error.prototype;
  const placeholder = new Proxy(Object.create(ancestor) as object, {
    getPrototypeOf(): object {
      miss();
      return ancestor;
    },
    get(target: object, key: PropertyKey, receiver: unknown): unknown {
      if (key === "constructor") miss();
      return Reflect.get(target, key, receiver);
    },
  });
  classNameByPlaceholder.set(placeholder, copy.lostClass ?? name);
  return placeholder;
}
