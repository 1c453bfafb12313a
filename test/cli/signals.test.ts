import { EventEmitter } from "node:events";
import { expect, test } from "vitest";
import { holdSignals } from "../../src/cli/signals.js";

test.each(["SIGINT", "SIGTERM"] as const)(
  "%s is held back from the app's listeners",
  async (signal) => {
    const target = new EventEmitter();
    const calls: string[] = [];
    const listener = (name: string) => () => void calls.push(name);
    const removed = listener("removed");
    target.on(signal, listener("preloaded")).once(signal, listener("preloaded once"));
    const signals = holdSignals(listener("loading"), target);
    await Promise.resolve(target.once(signal, listener("imported once")).on(signal, removed));
    signals.markLoaded(listener("command"));
    await Promise.resolve(target.on(signal, listener("late")).once(signal, listener("handler")));

    target.off(signal, removed).emit(signal, signal);
    expect(calls.splice(0)).toEqual(["command", "late", "handler"]);
    await Promise.all(signals.deliver(signal));
    expect(calls).toEqual(["preloaded", "preloaded once", "imported once"]);
  },
);

test("the listener of runUntilSignal is known by its mark, and not by its name", () => {
  const calls: string[] = [];
  const dispatchSignal = () => void calls.push("app");
  const minified = Object.assign(() => void calls.push("worker"), {
    [Symbol.for("drizzle-queue.stop-listener")]: true,
  });
  const target = new EventEmitter().on("SIGTERM", dispatchSignal).on("SIGTERM", minified);
  holdSignals(() => {}, target);
  target.emit("SIGTERM");
  expect(calls).toEqual(["worker"]);
});
