/**
 * Tracks which steps use the handler's abort signal.
 *
 * Invariant: a step that an abort may have interrupted is not recorded. Some clients end a stream
 * silently when their signal aborts, so the step returns a partial result without an error.
 *
 * A step may have been interrupted if it used the signal, or if the handler used the signal outside
 * any step, for example to create a shared client. All other steps are recorded, so that their side
 * effects are not repeated.
 */
import type { LeasedJob, UsageTrackedSignal } from "../../engine/lease/leased-job.js";
import { currentStepName } from "./step-rules.js";

const USAGE_TRACKER_KEY = Symbol("watch");
type SignalUsageTracker = Pick<UsageTrackedSignal, "recordUse">;
type InstrumentedSignal = AbortSignal & { [USAGE_TRACKER_KEY]: SignalUsageTracker };

const SIGNAL_PROTOTYPE = AbortSignal.prototype;
const readNativeGetter = (name: "aborted" | "reason", signal: AbortSignal): unknown =>
  Reflect.get(SIGNAL_PROTOTYPE, name, signal);

/**
 * An `AbortSignal` prototype that records when code uses the signal. Reading `aborted` or adding a
 * listener always counts as use. `reason` and `throwIfAborted` count only once the signal has
 * aborted.
 */
const TRACKED_SIGNAL_PROTOTYPE: object = Object.create(SIGNAL_PROTOTYPE, {
  aborted: {
    get(this: InstrumentedSignal): unknown {
      this[USAGE_TRACKER_KEY].recordUse();
      return readNativeGetter("aborted", this);
    },
  },
  reason: {
    get(this: InstrumentedSignal): unknown {
      if (readNativeGetter("aborted", this)) this[USAGE_TRACKER_KEY].recordUse();
      return readNativeGetter("reason", this);
    },
  },
  throwIfAborted: {
    writable: true,
    value(this: InstrumentedSignal): void {
      if (readNativeGetter("aborted", this)) throw this.reason;
    },
  },
  addEventListener: {
    writable: true,
    value(this: InstrumentedSignal, ...args: Parameters<AbortSignal["addEventListener"]>): void {
      this[USAGE_TRACKER_KEY].recordUse();
      SIGNAL_PROTOTYPE.addEventListener.apply(this, args);
    },
  },
});

/**
 * Makes an abort signal report its use to `watcher`. It swaps the signal's prototype instead of
 * wrapping it, so that `fetch` still accepts it as a native signal.
 */
function instrumentSignal(signal: AbortSignal, watcher: SignalUsageTracker): AbortSignal {
  (signal as InstrumentedSignal)[USAGE_TRACKER_KEY] = watcher;
  return Object.setPrototypeOf(signal, TRACKED_SIGNAL_PROTOTYPE) as AbortSignal;
}

let isSignalUseDetectable: boolean | undefined;

/**
 * Whether we can detect that a signal was passed to a built-in API such as `fetch`. On Node 20 and
 * 22 we can, because these APIs call the signal's getters. Node 24.24 and 26, Bun, Deno and workerd
 * bypass the getters. There, any read of `context.signal` counts as using the signal.
 */
function canDetectSignalUse(): boolean {
  if (isSignalUseDetectable === undefined) {
    isSignalUseDetectable = false;
    const recordUse = (): void => {
      isSignalUseDetectable = true;
    };
    AbortSignal.any([instrumentSignal(new AbortController().signal, { recordUse })]);
  }
  return isSignalUseDetectable;
}

/**
 * Provides the abort `signal` that a handler receives, and tracks which steps use it. The worker
 * listens to the separate `leased.signal`, so its own use is not counted.
 */
class HandlerSignal implements UsageTrackedSignal {
  wasReadOutsideSteps: boolean = false;
  readonly #leased: LeasedJob;
  readonly #controller = new AbortController();
  #stepsUsingSignal: Set<string> | undefined;
  #linkedControllers: AbortController[] | undefined;
  #isAborting = false;

  constructor(leased: LeasedJob) {
    this.#leased = leased;
    if (canDetectSignalUse()) instrumentSignal(this.#controller.signal, this);
    if (leased.abortReason !== undefined) this.abort(leased.abortReason);
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  abort(reason: unknown): void {
    // Pause usage tracking while the abort listeners run. They run outside the step that added
    // them, so their reads of the signal would be attributed to the handler.
    this.#isAborting = true;
    this.#controller.abort(reason);
    for (const linked of this.#linkedControllers ?? []) linked.abort(reason);
    this.#isAborting = false;
  }

  forwardAbortTo(controller: AbortController): void {
    const { abortReason } = this.#leased;
    if (abortReason === undefined) (this.#linkedControllers ??= []).push(controller);
    else controller.abort(abortReason);
  }

  recordUse(step: string | undefined = currentStepName(this.#leased)): void {
    if (this.#isAborting) return;
    if (step === undefined) this.wasReadOutsideSteps = true;
    else (this.#stepsUsingSignal ??= new Set()).add(step);
  }

  wasReadByStep(step: string): boolean {
    return this.wasReadOutsideSteps || this.#stepsUsingSignal?.has(step) === true;
  }
}

const getTrackedSignal = (leased: LeasedJob): UsageTrackedSignal =>
  leased.usageTrackedSignal ?? leased.attachSignal(new HandlerSignal(leased));

export function getHandlerSignal(leased: LeasedJob): AbortSignal {
  const watched = getTrackedSignal(leased);
  if (!canDetectSignalUse()) watched.recordUse();
  return watched.signal;
}

/**
 * Creates a step's signal, which aborts when the handler's signal or `timeout` does.
 *
 * `AbortSignal.any` would leak every attempt: Node retains such a signal while it has a listener
 * and is not aborted, and many clients never remove their listeners.
 */
export function createStepSignal(leased: LeasedJob, timeout?: AbortSignal): AbortSignal {
  const controller = new AbortController();
  getTrackedSignal(leased).forwardAbortTo(controller);
  if (timeout?.aborted) controller.abort(timeout.reason);
  else timeout?.addEventListener("abort", () => controller.abort(timeout.reason));
  return controller.signal;
}

/**
 * Records that a step uses an abort signal. If the attempt is aborted, the step's result may be
 * incomplete, and is not stored.
 */
export const recordSignalUse = (leased: LeasedJob, step: string): void =>
  getTrackedSignal(leased).recordUse(step);

/**
 * Throws if the attempt was aborted and the abort signal was used in this step or outside all
 * steps, since the step's work may then be incomplete.
 *
 * @throws {AttemptError} the abort reason.
 */
export function throwIfInterrupted(
  { abortReason, usageTrackedSignal }: LeasedJob,
  step: string,
): void {
  if (abortReason !== undefined && usageTrackedSignal?.wasReadByStep(step) === true)
    throw abortReason;
}
