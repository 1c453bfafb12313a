import type { HeldJob, WatchedSignal } from "../hold/held-job.js";
import { stepAtHand } from "./step-rules.js";

/**
 * Invariant: a step that the abort may have cut short is not recorded. Some clients end a stream quietly when
 * their signal aborts, so such a step returns half a result and no error.
 *
 * A step may be cut short if it has used the signal, or if the handler has used it outside of all steps, say for a
 * client that its steps share. Any other step is recorded, so that its call is not repeated.
 */

const WATCH = Symbol("watch");
type Watched = AbortSignal & { [WATCH]: Pick<WatchedSignal, "noteUse"> };

const PLAIN = AbortSignal.prototype;
const read = (name: "aborted" | "reason", signal: AbortSignal): unknown =>
  Reflect.get(PLAIN, name, signal);

/**
 * Whoever passes a signal on asks whether it is `aborted`, or listens to it. `reason` and `throwIfAborted` tell
 * nothing before the abort, so they count only after it.
 */
const WATCHING: object = Object.create(PLAIN, {
  aborted: {
    get(this: Watched): unknown {
      this[WATCH].noteUse();
      return read("aborted", this);
    },
  },
  reason: {
    get(this: Watched): unknown {
      if (read("aborted", this)) this[WATCH].noteUse();
      return read("reason", this);
    },
  },
  throwIfAborted: {
    writable: true,
    value(this: Watched): void {
      if (read("aborted", this)) throw this.reason;
    },
  },
  addEventListener: {
    writable: true,
    value(this: Watched, ...given: Parameters<AbortSignal["addEventListener"]>): void {
      this[WATCH].noteUse();
      PLAIN.addEventListener.apply(this, given);
    },
  },
});

/** The signal is the runtime's own, so `fetch` takes it. */
function watch(signal: AbortSignal, watcher: Watched[typeof WATCH]): AbortSignal {
  (signal as Watched)[WATCH] = watcher;
  return Object.setPrototypeOf(signal, WATCHING) as AbortSignal;
}

let isUseSeen: boolean | undefined;

/**
 * Whether this runtime shows each use of a signal, as Node does. Bun, Deno and workerd derive signals and
 * fetch without asking the object. There a signal counts as used wherever it is taken from the context.
 */
function showsUse(): boolean {
  if (isUseSeen === undefined) {
    isUseSeen = false;
    const noteUse = (): void => {
      isUseSeen = true;
    };
    AbortSignal.any([watch(new AbortController().signal, { noteUse })]);
  }
  return isUseSeen;
}

/** The `signal` of one handler. The worker's own code listens to `held.signal`, which counts as no use. */
class HandlerSignal implements WatchedSignal {
  readonly #held: HeldJob;
  readonly #controller = new AbortController();
  #steps: Set<string> | undefined;
  #isUsedOutside = false;
  #isAborting = false;

  constructor(held: HeldJob) {
    this.#held = held;
    if (showsUse()) watch(this.#controller.signal, this);
    if (held.abortReason !== undefined) this.abort(held.abortReason);
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  abort(reason: unknown): void {
    // The listeners of all steps are called from here, outside of their steps, and read the signal.
    this.#isAborting = true;
    this.#controller.abort(reason);
    this.#isAborting = false;
  }

  noteUse(step: string | undefined = stepAtHand(this.#held)): void {
    if (this.#isAborting) return;
    if (step === undefined) this.#isUsedOutside = true;
    else (this.#steps ??= new Set()).add(step);
  }

  isUsedBy(step: string): boolean {
    return this.#isUsedOutside || this.#steps?.has(step) === true;
  }
}

const watchedOf = (held: HeldJob): WatchedSignal =>
  (held.watchedSignal ??= new HandlerSignal(held));

/** Gives the `signal` of a handler's context. */
export function takeSignal(held: HeldJob): AbortSignal {
  const watched = watchedOf(held);
  if (!showsUse()) watched.noteUse();
  return watched.signal;
}

/** Notes that a step has taken its own signal, which aborts with the job's. */
export const noteSignalUse = (held: HeldJob, step: string): void => watchedOf(held).noteUse(step);

/** @throws {AttemptError} the reason of the abort, if that may have cut short the function of this step. */
export function refuseIfCutShort({ abortReason, watchedSignal }: HeldJob, step: string): void {
  if (abortReason !== undefined && watchedSignal?.isUsedBy(step) === true) throw abortReason;
}
