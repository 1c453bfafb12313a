/**
 * Notices an `instanceof` whose answer for a step's error is not the answer for its copy. Only
 * `Symbol.hasInstance` learns which class is tested. Ours never changes the answer (ADR 0047).
 */
import { tryGetProperty } from "../../../base/safe-read.js";
import type { ErrorClasses } from "../../../define/messages.js";
import type { LeasedJob } from "../../../engine/lease/leased-job.js";
import { runOfCurrentStep } from "../step-rules.js";
import { type ClassNames, KNOWN_CLASSES, listLostClasses, listLostNames } from "./classes.js";
import { isTracking } from "./untracked-reads.js";

export type OnLostClass = (name: string) => void;
type Class = { readonly name: string };

/** A run whose step has thrown an error. Jobs can share one, as with a cached promise. */
export interface ErrorHolder {
  readonly leased: LeasedJob;
  readonly stored: ClassNames;
  /** Whether the handler has received the outcome of a step, and has not yet yielded since. */
  isRunning(): boolean;
  /** @param isCertain False if the test may have come from other code that shares the error. */
  onMatch(name: string, isCertain: boolean): void;
}

type Listener = (tested: Class, isInstance: boolean) => void;

const KEY = Symbol.for("drizzle-queue.class-listeners");
/** A class has one test, but after a hot reload the process has several copies of this module. */
const globals = globalThis as { [KEY]?: WeakMap<object, Listener> };
const holdersByError = new WeakMap<object, readonly ErrorHolder[]>();
const ordinaryHasInstance = Function.prototype[Symbol.hasInstance];

function hasInstance(this: Class, value: unknown): boolean {
  const isInstance = ordinaryHasInstance.call(this, value);
  globals[KEY]?.get(value as object)?.(this, isInstance);
  return isInstance;
}

function listen(error: object, listener: Listener): void {
  (globals[KEY] ??= new WeakMap()).set(error, (tested, isInstance) => {
    if (isTracking) listener(tested, isInstance);
  });
}

/** Covers the subclasses too. Leaves a class with a test of its own, which may accept the copy. */
function observe(errorClass: unknown): void {
  if (tryGetProperty(errorClass, Symbol.hasInstance) !== ordinaryHasInstance) return;
  const descriptor = { value: hasInstance, configurable: true };
  Reflect.defineProperty(Object(errorClass), Symbol.hasInstance, descriptor);
}

/** `console.log` tests an object against its own class, to find its name. */
function isInspecting(): boolean {
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, "stackTraceLimit", 10);
  const error = new Error();
  Reflect.set(Error, "stackTraceLimit", limit);
  return String(error.stack).includes("node:internal/util/inspect");
}

/** The error is no instance of the tested class, so its copy must not become one by that name. */
function noteNamesake(stored: ClassNames, { name }: Class): void {
  if (listLostNames(stored).includes(name) && !stored.namesakes?.includes(name))
    stored.namesakes = [...(stored.namesakes ?? []), name];
}

function reportMatch(holders: readonly ErrorHolder[], name: string): void {
  const inStep = runOfCurrentStep();
  const running = new Set(holders.filter((each) => each.isRunning()).map(({ leased }) => leased));
  const tester = inStep ?? (running.size === 1 ? [...running][0] : undefined);
  for (const holder of holders)
    if (inStep === undefined || inStep === holder.leased)
      holder.onMatch(name, tester === holder.leased);
}

export function watchClassOfOriginal(
  error: object,
  listed: ErrorClasses,
  holder: ErrorHolder,
): void {
  const lost = listLostClasses(error, { ...KNOWN_CLASSES, ...listed });
  if (lost.length === 0) return;
  [Error, ...lost].forEach(observe);
  const others = holdersByError.get(error)?.filter(({ leased }) => leased.phase === "running");
  const holders = [...(others ?? []), holder];
  holdersByError.set(error, holders);
  listen(error, (tested, isInstance) => {
    if (!isInstance) for (const { stored } of holders) noteNamesake(stored, tested);
    else if (lost.includes(tested) && !isInspecting()) reportMatch(holders, tested.name);
  });
}

/** This process may never have seen the lost classes, so it knows only their names and `Error`. */
export function watchClassOfCopy(
  copy: object,
  { stored, original }: { readonly stored: ClassNames; readonly original: object | undefined },
  classes: ErrorClasses,
  report: OnLostClass,
): void {
  const { class: kept = "Error" } = stored;
  const lost = [...listLostNames(stored), ...(Object.hasOwn(classes, kept) ? [] : [kept])];
  if (lost.length === 0) return;
  observe(Error);
  listen(copy, (tested, isInstance) => {
    if (isInstance) return;
    if (original && !ordinaryHasInstance.call(tested, original)) noteNamesake(stored, tested);
    const { name } = tested;
    if (lost.includes(name) && !stored.namesakes?.includes(name)) report(name);
  });
}
