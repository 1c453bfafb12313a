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

export interface ClassNames {
  /** The nearest class in the error's prototype chain that is built in or in `errorClasses`. */
  readonly class?: string;
  /** The error's own class, if that is another one. */
  readonly lostClass?: string;
  /** The classes between those two. */
  readonly lostParents?: readonly string[];
  /** The names among those that the app uses for another class, as two SDKs do for `APIError`. */
  namesakes?: readonly string[];
}

export const listLostNames = ({ lostClass, lostParents = [] }: ClassNames): readonly string[] =>
  [lostClass ?? [], lostParents].flat();

/** The error's classes that are not in `classes`, up to the first one that is. */
export function listLostClasses(error: object, classes: ErrorClasses): readonly unknown[] {
  const chain = getPrototypeChain(error);
  const kept = chain.findIndex((each) => findClassName(classes, each) !== undefined);
  // A prototype such as `new Error()` belongs to no class of its own.
  const lost = chain
    .slice(0, Math.max(0, kept))
    .filter((each) => Object.hasOwn(each, "constructor"));
  return [...new Set(lost.map((each) => tryGetProperty(each, "constructor")))];
}

/** @param known The namesakes that are known already, if `error` is itself a copy. */
export function identifyClass(
  error: object,
  classes: ErrorClasses,
  known: readonly string[] = [],
): ClassNames {
  const lost = listLostClasses(error, classes).map((each) => {
    const given = tryGetProperty(each, "name");
    return (typeof given === "string" && sanitizeString(given, MAX_NAME_LENGTH)) || "?";
  });
  const [lostClass, ...lostParents] = lost;
  const namesakes = lost.filter((name) => Object.hasOwn(classes, name) || known.includes(name));
  const names = getPrototypeChain(error).map((each) => findClassName(classes, each));
  return {
    class: names.find(Boolean) ?? "Object",
    ...(lostClass && { lostClass }),
    ...(lostParents.length > 0 && { lostParents }),
    ...(namesakes.length > 0 && { namesakes }),
  };
}

/** The name of the class that has this prototype. */
export function findClassName(classes: ErrorClasses, prototype: object): string | undefined {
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

/**
 * The prototype for a copy, from the classes that are listed now. Each of the others is replaced by
 * an empty one of the same name.
 *
 * @param onUse Called when code looks at such a replacement, as any `instanceof` does.
 */
export function resolvePrototype(
  stored: ClassNames,
  classes: ErrorClasses,
  onUse: () => void,
): object {
  const isListed = (name: string): boolean => Object.hasOwn(classes, name);
  const names = listLostNames(stored);
  const mended = names.find((name) => isListed(name) && !stored.namesakes?.includes(name));
  const lost = mended === undefined ? names : names.slice(0, names.indexOf(mended));
  const kept = mended ?? stored.class ?? "Error";
  const extend = (parent: object, name: string): object =>
    Object.setPrototypeOf(
      Object.defineProperty(class {}, "name", { value: name }).prototype,
      parent,
    );
  const prototype = lost.reduceRight(extend, classes[isListed(kept) ? kept : "Error"]?.prototype);
  // A class that was found by its name alone may be the wrong one, so it counts as a replacement.
  if (names.length === 0 && isListed(kept)) return prototype;
  return new Proxy(Object.create(prototype) as object, {
    getPrototypeOf(): object {
      onUse();
      return prototype;
    },
    get(target: object, key: PropertyKey, receiver: unknown): unknown {
      if (key === "constructor") onUse();
      return Reflect.get(target, key, receiver);
    },
  });
}
