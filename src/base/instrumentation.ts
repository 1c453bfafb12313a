/** Listeners, and how events and work reach them without their errors reaching the queue. */
import type { AttemptEndEvent, EventAttempt, EventJob, QueueEvent } from "./events.js";

/**
 * The trace context of a job, from its enqueue to its attempts: the fields of a propagator, such as
 * `traceparent`.
 */
export type TraceContext = Readonly<Record<string, string>>;

/**
 * A piece of work that takes time, for listeners that follow it from beginning to end.
 *
 * `run` begins the work in the context in which it is called. The work begins only once, whatever a
 * listener does.
 */
export type QueueWork =
  | {
      /** An enqueue, after its jobs were checked. */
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
      /** The trace context that the enqueue has stored. */
      readonly context: TraceContext | undefined;
      /**
       * How long the job had been due, by this machine's clock. Undefined if its last worker was
       * lost.
       */
      readonly waitedMs: number | undefined;
      /**
       * Only if several jobs share one call of their handler: the trace context of each. All their
       * attempts have the same list, and the `run` of the first one calls the handler.
       */
      readonly batch?: readonly (TraceContext | undefined)[] | undefined;
      /**
       * Calls the handler. Resolves when the attempt is settled or lost, or its worker has stopped.
       * Never rejects.
       */
      run(): Promise<{ readonly end: AttemptEndEvent | undefined; readonly handlerMs: number }>;
    })
  | (EventAttempt & {
      /** A function of `step` or `step.commit` that runs for the first time, or once more after an error. */
      readonly type: "step";
      /** The name of the step. */
      readonly step: string;
      /** Calls the function, and stores its value. Rejects as the function does. */
      run(): Promise<unknown>;
    })
  | {
      /**
       * Work that belongs to no request: what a worker or a call of a drain does beside handlers, all that a scheduler
       * does, or the statements that waits for jobs share.
       */
      readonly type: "worker" | "drain" | "scheduler" | "waits";
      /** Resolves when it has started. */
      run(): Promise<void>;
    };

/** The answer of an enqueue for one job. */
export interface EnqueuedJob {
  readonly id: number;
  readonly created: boolean;
}

/** Listens to what happens in a queue. Logging, metrics and tracing are listeners. */
export interface Instrumentation {
  /**
   * Gets every event, synchronously. If it throws or rejects, the queue goes on, and the console
   * gets a warning once.
   */
  event(event: QueueEvent): void;
  /**
   * Called when a piece of work is about to begin, for tracers: call `work.run()` at once, within
   * the context of your span. Errors are handled as those of `event`.
   */
  around?(work: QueueWork): void | Promise<void>;
}

/** One listener or several. Each gets everything. */
export type Listeners = Instrumentation | readonly Instrumentation[];

/**
 * Combines listeners into one function that sends them events. Their errors cannot reach the queue.
 *
 * @returns Undefined if there is no listener, so that no event has to be built.
 */
export const emitter = (
  listeners: Listeners | undefined,
): ((event: QueueEvent) => void) | undefined => trapped(listeners, "event");

/** Combines the listeners that follow work, such as tracers, in the same way. */
export const follower = (
  listeners: Listeners | undefined,
): ((work: QueueWork) => void) | undefined => trapped(listeners, "around");

/**
 * Begins a piece of work, and lets listeners follow it. The work begins before this returns, and
 * only once, whatever the listeners do. If there are several tracers, the first one gives the trace
 * context.
 *
 * @param workOf Describes the work to the listeners, who begin it by calling `run`.
 */
export function followed<T extends object, C = undefined>(
  follow: ((work: QueueWork) => void) | undefined,
  begin: (given?: C) => T,
  workOf: (run: (given?: C) => T) => QueueWork,
): T {
  let begun: T | undefined;
  const run = (given?: C): T => {
    begun ??= begin(given);
    return begun;
  };
  follow?.(workOf(run));
  return run();
}

/** Begins work that belongs to no request in the same way. Listeners learn neither its end nor its errors. */
export const followedInBackground = <T extends object>(
  follow: ((work: QueueWork) => void) | undefined,
  type: "drain" | "waits",
  begin: () => T,
): T => followed(follow, begin, (run) => ({ type, run: async () => void run() }));

/**
 * Calls a method of every listener that has it. The first error of each listener is written to the
 * console.
 */
function trapped<K extends keyof Instrumentation>(listeners: Listeners | undefined, method: K) {
  type Argument = Parameters<Required<Instrumentation>[K]>[0];
  const calls = [listeners ?? []].flat().flatMap((listener: Instrumentation) => {
    if (!listener[method]) return [];
    const warn = warnOnce();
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

/** Warns only once: a listener that throws at each event would fill the log. */
function warnOnce(): (error: unknown) => void {
  let hasWarned = false;
  return (error) => {
    if (hasWarned) return;
    hasWarned = true;
    // oxlint-disable-next-line no-console -- The listener is the channel that failed; the console is what is left.
    console.warn("drizzle-queue: the instrumentation threw (warned once):", error);
  };
}
