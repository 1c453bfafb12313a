import type { RunningJob } from "../../define/calling-job.js";

/**
 * The state of the app's hooks during one handler call, such as extra properties for the handler's
 * argument and the hook for `commit`. `attempt/run-with-hooks.ts` updates it.
 */
export class HookState {
  /** What the job's enqueues inherit. Undefined if the queue has no context. */
  runningJob: RunningJob | undefined;
  /** Calls the `beforeCommit` hook. Undefined if the app has none. */
  beforeCommit: ((tx: unknown) => Promise<void>) | undefined;
  #handlerProps: { readonly context?: unknown } | undefined;
  #isInAroundHook = false;

  /**
   * Extra properties for the handler's argument: the job's context, and any values that the app's
   * `around` hook passed to `run`.
   */
  get handlerProps(): { readonly context?: unknown } | undefined {
    return this.#handlerProps;
  }

  injectContext(context: unknown): void {
    this.#handlerProps = { context };
  }

  /** True from the moment `around` calls the handler until `around` returns. */
  get isInAroundHook(): boolean {
    return this.#isInAroundHook;
  }

  enterAroundHook(dependencies: object): void {
    this.#handlerProps = { ...this.#handlerProps, ...dependencies };
    this.#isInAroundHook = true;
  }

  exitAroundHook(): void {
    this.#isInAroundHook = false;
  }
}
