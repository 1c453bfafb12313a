import { errorKind } from "../../errors.js";

/**
 * The errors of steps that nobody awaits. Left unhandled, such an error would end the process. Swallowed, it would let
 * the job go on without the step.
 */
export interface UnawaitedSteps {
  /** Gives the promise of a step as the handler gets it. */
  track(taken: Promise<unknown>): Promise<unknown>;
  /** Whether the handler has not looked at one of its steps so far. */
  hasAny(): boolean;
  /** The first error of such a step, if there is one by now. */
  failure(): Failure | undefined;
}

interface Failure {
  readonly error: unknown;
}

/** `await` calls `then` only if a promise is of another class than `Promise`. */
class StepPromise extends Promise<unknown> {
  static override readonly [Symbol.species] = Promise;
  onAwait: (() => void) | undefined;

  // oxlint-disable-next-line unicorn/no-thenable -- It is a promise.
  override then<A = unknown, B = never>(
    onValue?: ((value: unknown) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.onAwait?.();
    return super.then(onValue, onError);
  }
}

/** Creates them for one run. */
export function createUnawaitedSteps(): UnawaitedSteps {
  const unawaited = new Set<{ failure?: Failure }>();
  return {
    track(taken) {
      const step: { failure?: Failure } = {};
      const promise = new StepPromise((resolve) => resolve(taken));
      promise.catch((error: unknown) => {
        // The failure of a child stands in its own row, so it is not lost.
        if (errorKind(error) !== "JobFailedError") step.failure = { error };
      });
      unawaited.add(step);
      promise.onAwait = () => unawaited.delete(step);
      return promise;
    },
    hasAny: () => unawaited.size > 0,
    failure: () => [...unawaited].find(({ failure }) => failure !== undefined)?.failure,
  };
}
