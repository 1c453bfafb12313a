import process from "node:process";
import { chainOf } from "./error-copy.js";

type Emit = (this: unknown, ...given: unknown[]) => boolean;

const refusals = new WeakSet<object>();
/** The promises of whose rejection the process was not told. */
const keptQuiet = new WeakSet<object>();
/** What this file has put in the place of `process.emit`. */
let ownEmit: Emit | undefined;

/**
 * Marks the error of a step that is refused because its run has ended.
 *
 * It may end an async function that nobody awaits. That must not end the process, and neither must an
 * error that has the refusal among its causes. All other rejections are treated as before.
 *
 * On Node and Deno, no listener of `process` hears of it. Bun calls such listeners all the same. Cloudflare
 * Workers end for no rejection.
 */
export function harmless<E extends Error>(refusal: E): E {
  refusals.add(refusal);
  if ("Bun" in globalThis) listenOnBun();
  else wrapEmit();
  // Without a listener of `process`, Deno tells only the global object. A second call adds nothing.
  if ("Deno" in globalThis)
    (globalThis as unknown as EventTarget).addEventListener("unhandledrejection", onDeno);
  return refusal;
}

const isHarmless = (reason: unknown): boolean =>
  [...chainOf(reason)].some((each) => refusals.has(each as object));

/**
 * A listener would not do: the app's own listener would still be called, and often ends the process.
 *
 * Each refusal checks that the wrapper is in place, since packages such as signal-exit put an earlier `emit` back.
 */
function wrapEmit(): void {
  const emit = Reflect.get(process, "emit") as Emit;
  if (emit === ownEmit) return;
  ownEmit = function (this: unknown, ...given: unknown[]): boolean {
    return isAboutRefusal(given) || emit.apply(this, given);
  };
  // Unlike an assignment, this does not throw if `process` is frozen.
  Reflect.set(process, "emit", ownEmit);
}

function isAboutRefusal([event, first, second]: readonly unknown[]): boolean {
  switch (event) {
    case "unhandledRejection":
      if (!isHarmless(first)) return false;
      keptQuiet.add(Object(second));
      return true;
    case "rejectionHandled":
      return keptQuiet.has(first as object);
    // With `--unhandled-rejections=strict`, these come first.
    case "uncaughtException":
    case "uncaughtExceptionMonitor":
      return second === "unhandledRejection" && isHarmless(first);
    default:
      return false;
  }
}

function onDeno(event: Event & { readonly reason?: unknown }): void {
  if (isHarmless(event.reason)) event.preventDefault();
}

/** Bun calls listeners without `process.emit`. */
function listenOnBun(): void {
  if (!process.listeners("unhandledRejection").includes(onBun))
    process.on("unhandledRejection", onBun);
}

/** Any other rejection is raised again without this listener, so Bun treats it as it would have. */
function onBun(reason: unknown): void {
  if (isHarmless(reason) || process.listenerCount("unhandledRejection") > 1) return;
  process.off("unhandledRejection", onBun);
  void Promise.reject(reason);
}
