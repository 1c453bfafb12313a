import { errorKind } from "../../errors.js";

/**
 * The errors of steps that nobody awaits. Left unhandled, such an error would end the process. Swallowed, it would let
 * the job be done without the step.
 */
export interface UnawaitedSteps {
  /** Gives the promise of a step as the handler gets it. */
  watch(taken: Promise<unknown>): Promise<unknown>;
  /** @throws the first error so far of a step that the handler has not looked at. */
  check(): void;
}

/** `await` calls `then` only if a promise is of another class than `Promise`. */
class Watched extends Promise<unknown> {
  static override readonly [Symbol.species] = Promise;
  isAwaited = false;

  // oxlint-disable-next-line unicorn/no-thenable -- It is a promise.
  override then<A = unknown, B = never>(
    onValue?: ((value: unknown) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.isAwaited = true;
    return super.then(onValue, onError);
  }
}

/** Creates them for one run. */
export function createUnawaitedSteps(): UnawaitedSteps {
  const failed = new Map<Watched, unknown>();
  return {
    watch(taken) {
      const watched = new Watched((resolve) => resolve(taken));
      // Handled, without counting as awaited.
      void Promise.prototype.then.call(watched, undefined, () => undefined);
      taken.catch((error: unknown) => {
        // The failure of a child stands in its own row, so it is not lost.
        if (errorKind(error) !== "JobFailedError") failed.set(watched, error);
      });
      return watched;
    },
    check() {
      for (const [{ isAwaited }, error] of failed) if (!isAwaited) throw error;
    },
  };
}
