/**
 * Notices an `instanceof` that is true for a step's error and false for its copy. Only
 * `Symbol.hasInstance` learns which class is tested. Ours never changes the answer (ADR 0047).
 */
import { tryGetProperty } from "../../../base/safe-read.js";
import type { ErrorClasses } from "../../../define/messages.js";
import { KNOWN_CLASSES, listLostClasses } from "./classes.js";
import { isTracking } from "./untracked-reads.js";

export type OnLostClass = (name: string) => void;
type Class = { readonly name: string };

const listeners = new WeakMap<object, (tested: Class, isInstance: boolean) => void>();
const ordinaryHasInstance = Function.prototype[Symbol.hasInstance];

function hasInstance(this: Class, value: unknown): boolean {
  const isInstance = ordinaryHasInstance.call(this, value);
  if (isTracking) listeners.get(value as object)?.(this, isInstance);
  return isInstance;
}

/** Covers the subclasses too. Leaves a class with a test of its own, which may accept the copy. */
function observe(errorClass: unknown): void {
  if (tryGetProperty(errorClass, Symbol.hasInstance) !== ordinaryHasInstance) return;
  const descriptor = { value: hasInstance, configurable: true };
  Reflect.defineProperty(Object(errorClass), Symbol.hasInstance, descriptor);
}

export function watchClassOfOriginal(
  error: object,
  listed: ErrorClasses,
  report: OnLostClass,
): void {
  const lost = listLostClasses(error, { ...KNOWN_CLASSES, ...listed });
  lost.forEach(observe);
  listeners.set(error, (tested) => {
    // `console.log` tests an object against its own class, to find its name.
    if (lost.includes(tested) && !new Error().stack?.includes("node:internal/util/inspect"))
      report(tested.name);
  });
}

/** This process may never have seen the lost classes, so it knows only their names and `Error`. */
export function watchClassOfCopy(copy: object, lost: readonly string[], report: OnLostClass): void {
  if (lost.length === 0) return;
  observe(Error);
  listeners.set(copy, ({ name }, isInstance) => !isInstance && lost.includes(name) && report(name));
}
