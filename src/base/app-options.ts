/**
 * The key under which a worker or a drain keeps options that can be passed to `createWorker`. The
 * command line uses them to run what an app's module exports. The symbol is registered, because the
 * app may load another copy of this package.
 */
export const WORKER_OPTIONS: unique symbol = Symbol.for("drizzle-queue.worker-options");

/** Adds the non-enumerable {@link WORKER_OPTIONS} property to a worker or a drain. */
export const withWorkerOptions = <T extends object>(target: T, options: object): T =>
  Object.defineProperty(target, WORKER_OPTIONS, { value: Object.freeze({ ...options }) });
