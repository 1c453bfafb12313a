/**
 * The app's two hooks, `around` and `beforeCommit`, and what they add to the argument of a handler
 * (ADR 0051).
 */
import { checkFunction } from "../../base/options.js";
import { type IsolationLevel, parseIsolationLevel } from "../../db/transactions/isolation-level.js";
import type { Log } from "../../define/output.js";
import type { HandlerJob } from "./handler-job.js";

/**
 * A property key that carries the type of the dependencies that `around` passes to handlers. No
 * object has this property at runtime.
 */
declare const DEPENDENCIES: unique symbol;

/** The run that a hook is called for. */
export interface HookedRun<C = unknown, N extends string = string> {
  /** The job's context, parsed by the queue's schema. Undefined if the queue has none. */
  readonly context: C;
  /**
   * The job, or the first job of a handler batch. After `run` rejects, `isLastAttempt` says whether
   * the error fails the job.
   */
  readonly job: HandlerJob<N>;
  /** The job, or all jobs of a handler batch. */
  readonly jobs: readonly HandlerJob<N>[];
  /**
   * Writes to the log of every job in `jobs`. Your own `log` dependency can forward its lines here.
   */
  readonly log: Log;
}

/** Built-in properties of a handler's argument. A dependency cannot use these names. */
export const BUILT_IN_HANDLER_PROPS = [
  "payload",
  "context",
  "job",
  "jobs",
  "signal",
  "commit",
  "step",
  "progress",
  "defer",
] as const;

type Dependencies = object & { readonly [Name in (typeof BUILT_IN_HANDLER_PROPS)[number]]?: never };

/**
 * The result of a run that did not throw. Return it from `around` so that TypeScript can infer the
 * dependencies.
 */
export interface RunEnd<D = unknown> {
  /**
   * Whether the job completed. False if it is waiting in a step, was snoozed or cancelled, or was
   * interrupted by a worker shutdown.
   */
  readonly isDone: boolean;
  readonly [DEPENDENCIES]?: D;
}

/**
 * Calls the handler once, adding the properties of `dependencies` to its argument.
 *
 * The promise settles when the run ends, including at a durable wait and when the worker abandons a
 * handler that ignores its `signal`. Steps, commits and deferred functions have finished by then.
 *
 * @throws the handler's error, or the `AttemptError` that ended the attempt. It does not throw if
 * the running handler snoozes, is cancelled or is stopped by a shutdown.
 */
export type RunHandler = <D extends Dependencies = Record<never, never>>(
  dependencies?: D,
) => Promise<RunEnd<D>>;

/** Hooks for a worker, a drain or a test. `C` is the job context, and `D` the dependencies. */
export interface Hooks<Tx, C = unknown, D = unknown, N extends string = string> {
  /**
   * Wraps each run of a handler. It must call `run`, optionally with dependencies to add to the
   * handler's argument. If you write your handlers inline in the same object, put `around` first.
   *
   * An error thrown here is treated as if the handler had thrown it, so `FailJob` and `SnoozeJob`
   * work. The hook cannot suppress a handler's error, or undo a commit or a wait. If it throws
   * after a commit, a wait or an abort, the outcome is unchanged and an event reports the error.
   * Calling `run` a second time rejects.
   *
   * The outcome is written after the hook returns. If the hook outlasts a shutdown or a timeout,
   * the job is not completed unless it has committed. For a handler batch, the hook is called once,
   * and `run` rejects only if every job in the batch has errored. @default none
   *
   * @example
   * createWorker({ queue, db, handlers, around: ({ job }, run) => run({ tag: `job ${job.id}` }) });
   */
  readonly around?:
    | ((
        hooked: HookedRun<NoInfer<C>, NoInfer<N>>,
        run: RunHandler,
      ) => PromiseLike<RunEnd<D> | (unknown extends D ? void : never)>)
    | undefined;
  /**
   * Runs at the start of each `commit` and `step.commit` transaction. Set the tenant's role here.
   * The queue's own statements in that transaction, such as `enqueue`, still run under the initial
   * role, at a cost of two small extra statements each. If the hook throws, so does the commit. If
   * the connection breaks before your callback starts, the hook runs again in a new transaction.
   *
   * Return or await each query; otherwise Drizzle does not send it. @default none
   */
  readonly beforeCommit?:
    | ((tx: Tx, hooked: HookedRun<NoInfer<C>, NoInfer<N>>) => PromiseLike<unknown>)
    | undefined;
  /**
   * The isolation level of each `commit` and `step.commit` that does not pass its own. It is required
   * if the database's default is stricter than READ COMMITTED: without it, the worker does not start.
   *
   * @default "read committed"
   */
  readonly isolationLevel?: IsolationLevel | undefined;
  /**
   * Helps type inference. TypeScript's first pass skips inline functions, so in
   * `{ ...shared, around: … }` it can infer the dependencies only from this property.
   */
  readonly [DEPENDENCIES]?: D;
}

/**
 * The properties added to `HandlerContext`: the job context `C`, if the queue defines one, and the
 * dependencies `D`.
 */
export type Added<C, D = unknown> = (unknown extends C ? unknown : { readonly context: C }) & D;

export type CheckedHooks = Pick<Hooks<never>, (typeof HOOK_OPTIONS)[number]>;

export const HOOK_OPTIONS = ["around", "beforeCommit", "isolationLevel"] as const;

/** @throws {QueueError} `INVALID_OPTION` if a hook is not a function, or the level is unknown. */
export function checkHooks(
  caller: string,
  { around, beforeCommit, isolationLevel }: { readonly [Name in keyof CheckedHooks]?: unknown },
): CheckedHooks {
  if (around !== undefined) checkFunction(`${caller}: around`, around);
  if (beforeCommit !== undefined) checkFunction(`${caller}: beforeCommit`, beforeCommit);
  return {
    around,
    beforeCommit,
    isolationLevel: parseIsolationLevel(caller, isolationLevel),
  } as CheckedHooks;
}
