import process from "node:process";
import { chainOf } from "./error-copy.js";

const refusals = new WeakSet<object>();
let isWatching = false;

/**
 * Marks the error of a step that is refused because its run has ended.
 *
 * It may end an async function that nobody awaits. The process is then not told of an unhandled
 * rejection, and neither of one whose error has the refusal among its causes.
 */
export function harmless<E extends Error>(refusal: E): E {
  refusals.add(refusal);
  if (!isWatching) watchProcess();
  isWatching = true;
  return refusal;
}

const isHarmless = (reason: unknown): boolean =>
  [...chainOf(reason)].some((each) => refusals.has(each as object));

/** A listener would not do: the app's own listener, which often ends the process, would still be called. */
function watchProcess(): void {
  const emit = process.emit as (this: unknown, ...given: unknown[]) => boolean;
  process.emit = function (this: unknown, ...given: unknown[]): boolean {
    const [event, reason, origin] = given;
    const isRejection = event === "unhandledRejection" || origin === "unhandledRejection";
    return (isRejection && isHarmless(reason)) || emit.apply(this, given);
  } as typeof process.emit;
}
