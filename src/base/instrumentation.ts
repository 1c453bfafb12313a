/**
 * Dispatches events and traceable operations to listeners, and isolates the queue from listener
 * errors.
 */
import type { AttemptEndEvent, Emit, EventAttempt, EventJob, QueueEvent } from "./events.js";

/**
 * The propagator fields, such as `traceparent`, that carry a trace from a job's enqueue to its
 * attempts.
 */
export type TraceContext = Readonly<Record<string, string>>;

/**
 * An operation that a listener can wrap, for example in a tracing span.
 *
 * `run` starts the operation in the caller's async context. The operation starts exactly once,
 * however often listeners call `run`.
 */
export type QueueWork =
  | {
      /** An enqueue whose jobs have passed validation. */
      readonly type: "enqueue";
      readonly jobs: readonly Omit<EventJob, "jobId">[];
      /**
       * Enqueues the jobs, and stores the trace context with each new job. Resolves and rejects as
       * the enqueue does.
       */
      run(context?: TraceContext): Promise<EnqueuedJob | readonly EnqueuedJob[]>;
    }
  | (EventAttempt & {
      readonly type: "attempt";
      /** The trace context that was stored at enqueue. */
      readonly context: TraceContext | undefined;
      /**
       * How long the job had been due, by the local clock. Undefined if the job was recovered from
       * a lost worker.
       */
      readonly waitedMs: number | undefined;
      /**
       * Set only for batch handlers: the trace context of each job in the batch. All attempts in
       * the batch share this array, and the first attempt's `run` calls the handler.
       */
      readonly batch?: readonly (TraceContext | undefined)[] | undefined;
      /**
       * Calls the handler. Resolves when the attempt is settled or lost, or its worker has stopped.
       * Never rejects.
       */
      run(): Promise<{ readonly end: AttemptEndEvent | undefined; readonly handlerMs: number }>;
    })
  | (EventAttempt & {
      /**
       * An execution of a `step` or `step.commit` callback, including a retry. Not reported if the
       * step only returns its stored result.
       */
      readonly type: "step";
      /** The name of the step. */
      readonly step: string;
      /** Calls the step's function and stores its result. Rejects if the function throws. */
      run(): Promise<unknown>;
    })
  | {
      /**
       * The kind of background work, which belongs to no request. `worker` and `drain` cover
       * everything a worker does except running handlers. `waits` is the polling loop shared by all
       * callers that wait for a job.
       */
      readonly type: "worker" | "drain" | "scheduler" | "waits";
      /** Resolves once the background work has started. */
      run(): Promise<void>;
    };

/** The result of enqueuing one job. */
export interface EnqueuedJob {
  readonly id: number;
  readonly created: boolean;
}

/** A line of a handler's `log`, truncated and redacted as in the job's stored log. */
export interface HandlerLogLine extends EventAttempt {
  readonly level: "debug" | "info" | "warn" | "error";
  readonly message: string;
  readonly fields?: Readonly<Record<string, unknown>>;
  /** The message, stack and causes of a logged error. */
  readonly error?: string;
  /** The step that logged the line. */
  readonly step?: string;
}

/** The duration of one statement with which a worker looked for jobs or leased them. */
export interface ClaimTiming {
  /** The kind of statement. `settle_and_claim` also records the outcomes of finished jobs. */
  readonly statement: "claim" | "claim_by_id" | "claim_late" | "poll" | "scan" | "settle_and_claim";
  /** The time from sending the statement to its response, by the worker's clock. */
  readonly durationMs: number;
  readonly hasErrored: boolean;
}

/** Listens to what happens in a queue. Logging, metrics and tracing are listeners. */
export interface Instrumentation {
  /**
   * Receives every event synchronously. If it throws or rejects, the queue continues and logs one
   * warning to the console.
   */
  event(event: QueueEvent): void;
  /**
   * Called just before an operation starts, for tracers. Call `work.run()` synchronously within the
   * context of your span. Errors are handled as for `event`.
   */
  around?(work: QueueWork): void | Promise<void>;
  /**
   * Receives each line of a handler's `log`, except those that a replay repeats. Unlike events,
   * lines may contain the app's data. Errors are handled as for `event`.
   */
  handlerLog?(line: HandlerLogLine): void;
  /**
   * Receives the duration of each claim, for metrics. Claims are timed only if a listener has this
   * method. Errors are handled as for `event`.
   */
  claimTimed?(timing: ClaimTiming): void;
}

/** One or more listeners. Every listener receives all events. */
export type Listeners = Instrumentation | readonly Instrumentation[];

/** Combines listeners into one emit function that never throws. */
export const createEmitter = (listeners: Listeners | undefined): Emit =>
  createSafeDispatcher(listeners, "event");

export type EmitLog = ((line: HandlerLogLine) => void) | undefined;

/** Combines the listeners' `handlerLog` methods into one function that never throws. */
export const createLogEmitter = (listeners: Listeners | undefined): EmitLog =>
  createSafeDispatcher(listeners, "handlerLog");

export type EmitClaimTiming = ((timing: ClaimTiming) => void) | undefined;

/** Combines the listeners' `claimTimed` methods into one function that never throws. */
export const createClaimTimingEmitter = (listeners: Listeners | undefined): EmitClaimTiming =>
  createSafeDispatcher(listeners, "claimTimed");

export type AroundHook = ((work: QueueWork) => void) | undefined;

/** Combines the listeners' `around` hooks into one function that never throws. */
export const createAroundHook = (listeners: Listeners | undefined): AroundHook =>
  createSafeDispatcher(listeners, "around");

/**
 * Starts an operation through the listeners' `around` hooks. It starts exactly once, before this
 * function returns, whatever the hooks do. With several tracers, the first supplies the trace
 * context.
 *
 * @param describeWork Builds the object passed to the hooks, which start the operation by calling
 * `run`.
 */
export function runTraced<T extends object, C = undefined>(
  around: AroundHook,
  start: (context?: C) => T,
  describeWork: (run: (context?: C) => T) => QueueWork,
): T {
  let started: T | undefined;
  const run = (context?: C): T => (started ??= start(context));
  around?.(describeWork(run));
  return run();
}

/**
 * Starts background work through the listeners' `around` hooks, so that a tracer can choose its
 * async context. The hooks see neither its completion nor its errors.
 */
export const runTracedInBackground = <T extends object>(
  around: AroundHook,
  type: "drain" | "waits",
  start: () => T,
): T => runTraced(around, start, (run) => ({ type, run: async () => void run() }));

/**
 * Returns a function that calls `method` on every listener that has it. Errors are caught, and each
 * listener's first error is logged to the console.
 */
function createSafeDispatcher<K extends keyof Instrumentation>(
  listeners: Listeners | undefined,
  method: K,
) {
  type Argument = Parameters<Required<Instrumentation>[K]>[0];
  const calls = [listeners ?? []].flat().flatMap((listener: Instrumentation) => {
    if (!listener[method]) return [];
    const warn = createOneTimeWarner();
    return (argument: Argument): void => {
      try {
        const returned: unknown = listener[method]?.(argument as never);
        if (returned instanceof Promise) returned.catch(warn);
      } catch (error) {
        warn(error);
      }
    };
  });
  if (calls.length < 2) return calls[0];
  return (argument: Argument): void => {
    for (const call of calls) call(argument);
  };
}

/**
 * Returns a function that warns about a listener's error only the first time, because a listener
 * that throws at each event would fill the log.
 */
function createOneTimeWarner(): (error: unknown) => void {
  let hasWarned = false;
  return (error) => {
    if (hasWarned) return;
    hasWarned = true;
    // oxlint-disable-next-line no-console -- The listener itself failed, so fall back to the console.
    console.warn("drizzle-queue: the instrumentation threw (warned once):", error);
  };
}
