/**
 * Keeps SIGINT and SIGTERM from the listeners of the app and of preloaded modules. They typically
 * close the pool or exit, which must wait until the worker has stopped.
 */
import process from "node:process";
import { STOP_LISTENER } from "../base/stop-listener.js";

/** `listener` is set on the wrapper that `once` registers. */
type Listener = ((signal: NodeJS.Signals) => unknown) & { readonly listener?: Listener };

const SIGNALS = ["SIGINT", "SIGTERM"] as const;

export interface HeldSignals {
  /**
   * Holds back the listeners that exist now, and replaces the command's own. Later listeners get
   * the signal at once, so that a handler can wait for it.
   */
  markLoaded(onSignal: Listener): void;
  /** Calls the listeners that were held back. */
  deliver(signal: NodeJS.Signals): readonly Promise<unknown>[];
}

export function holdSignals(
  whileLoading: Listener,
  target: NodeJS.EventEmitter = process,
): HeldSignals {
  const held = new WeakMap<Listener, Listener>();
  let onceLoaded: Listener | undefined;
  // This stays attached, so a listener that raises the signal again does not kill the process.
  const onSignal: Listener = (signal) => (onceLoaded ?? whileLoading)(signal);
  const listRaw = (signal: NodeJS.Signals): Listener[] => target.rawListeners(signal) as Listener[];
  const isExempt = (raw: Listener): boolean => raw === onSignal || STOP_LISTENER in raw;
  const hold = (): void => {
    for (const signal of SIGNALS) {
      // tsx hides a listener from `listeners`, and kills the process unless that one answers.
      const visible = target.listeners(signal);
      const added = listRaw(signal).filter(
        (raw) => !held.has(raw) && !isExempt(raw) && visible.includes(raw.listener ?? raw),
      );
      for (const raw of added) target.off(signal, raw);
      for (const listener of added.map((raw) => raw.listener ?? raw)) {
        // As with `once`, the property lets the app remove its listener.
        const placeholder = Object.assign(() => undefined, { listener });
        held.set(placeholder, listener);
        target.on(signal, placeholder);
      }
    }
  };
  for (const signal of SIGNALS) target.on(signal, onSignal);
  hold();
  return {
    markLoaded: (listener) => {
      onceLoaded = listener;
      hold();
    },
    deliver: (signal) =>
      listRaw(signal)
        .flatMap((raw) => held.get(raw) ?? [])
        .map(async (listener) => listener.call(target, signal)),
  };
}
