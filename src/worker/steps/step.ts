import type { PayloadOf } from "../../enqueue/enqueue.js";
import type { EnqueueOptions } from "../../enqueue/enqueue-options.js";
import type { JobError } from "../../errors.js";
import type { Duration } from "../../options/duration.js";
import type {
  Backoff,
  JobKey,
  JobMap,
  ResultOutput,
  RetryDecision,
} from "../../registry/job-definition.js";
import type { HeardInTime, MessageMap, MessageOutput } from "../../registry/messages.js";
import type { Kept } from "./kept.js";
import type { MustBeStorable, StepValue } from "./step-value-types.js";

/** Not `Promise<unknown>`: the compiler would take that for the result of each `then` in the list. */
type AnyPromise = Pick<Promise<unknown>, typeof Symbol.toStringTag>;

/** Another name for a step, where two of one name would be taken in one run: 1 to 1,024 bytes. */
export interface StepName {
  readonly as?: string | undefined;
}

/** When a wait for a message gives up: after a time such as `{ days: 7 }`, or at `until`. */
export interface WaitTime extends Duration {
  /** At most ten years from now. It cannot stand beside a length of time. */
  readonly until?: Date | undefined;
}

/** What can be said of a job that a step enqueues, beside another name for the step. */
export interface ChildOptions extends EnqueueOptions, StepName {}

/** How a job ended that `step.jobs` has enqueued; `deleted`: its row is gone, and nothing says that it was done. */
export type ChildResult<D> =
  | { readonly status: "done"; readonly id: number; readonly result: ResultOutput<D> }
  | {
      readonly status: "failed" | "cancelled" | "deleted";
      readonly id: number;
      /** Its last error in one line; null without one. */
      readonly error: string | null;
      /** The code of the error with which it has failed, or of the first cause that has one. */
      readonly code?: string;
      /** The error with which it has failed, as plain JSON. */
      readonly cause?: JobError;
    };

/** Gives a step tries of its own. Its `catch` then sees only the final failure, a `StepFailedError`. */
export interface StepOptions {
  /** How often the step is tried. @default as in the job's definition */
  readonly maxAttempts?: number | undefined;
  /** The pause before the next try. It is a wait, so it holds no slot. @default as in the job's definition */
  readonly backoff?: Backoff | Duration | undefined;
  /** Decides whether to try again after an error. `false` makes the failure final. @default as in the job's definition */
  readonly retryIf?: RetryDecision | undefined;
  /** How long one try may take: milliseconds, or a time such as `{ minutes: 5 }`. @default no limit of its own */
  readonly timeoutMs?: number | Duration | undefined;
}

/** What the function of a step with {@link StepOptions} is told of its try. */
export interface StepTry {
  /** The number of this try, counted from 1. */
  readonly attempt: number;
  /** Aborts when the step's `timeoutMs` is up, and whenever the handler's `signal` does. */
  readonly signal: AbortSignal;
}

/**
 * The steps of a durable function.
 *
 * What stands outside of steps may run again; a step runs until it has succeeded once, and is known by its name. A
 * wait ends this run of the function without `catch` or `finally`, so hold nothing open across it: no transaction,
 * connection or lock. What runs beside a wait must be a step too. When its wait is over, the job goes behind the due
 * jobs of its priority.
 *
 * Each kind of step has names of its own, so `step("charge", …)` and `step.job("charge", …)` are two steps. `step` and
 * `step.commit` are one kind, and so are `step.job` and `step.jobs`.
 *
 * `P` is the payload that `restart` takes. Leave it out in a helper that does not restart.
 */
export interface Step<M extends JobMap, S extends MessageMap, Tx, P = never> {
  /**
   * Runs a function until it has succeeded once, with tries of its own. All tries have the same `key`.
   *
   * @throws {StepFailedError} when its last try has errored: the same in every run.
   * @example
   * await step("page", async (_key, { signal }) => (await fetch("https://example.com", { signal })).text(), {
   *   maxAttempts: 3,
   *   timeoutMs: { seconds: 10 },
   * });
   */
  <R>(
    name: string,
    run: (key: string, thisTry: StepTry) => R & MustBeStorable<Awaited<R>>,
    options: StepOptions,
  ): Promise<StepValue<R>>;

  /**
   * Runs a function until it has succeeded once. Its value is stored, and every run of the handler gets it as JSON: a
   * `Date` is a string ({@link StepValue}). It may be as large as the queue's `maxStepBytes`.
   *
   * After a crash it may run again although it had done its work, so hand `key` on to whoever takes an idempotency
   * key: it is the same at each try, a UUID.
   *
   * @throws whatever the function throws: then the step is taken again by the job's next attempt.
   * @throws {QueueError} `STEP_MISUSED` when another step of this run has the name, or when it is called inside of a step.
   * @example
   * const customer = await step("customer", (key) => stripe.customers.create({ email }, { idempotencyKey: key }));
   */
  <R>(name: string, run: (key: string) => R & MustBeStorable<Awaited<R>>): Promise<StepValue<R>>;

  /**
   * Runs writes of the app and stores that they are done, with tries of its own. Each try is one transaction.
   *
   * @throws {StepFailedError} when its last try has errored: the same in every run.
   * @example
   * await step.commit("account", (tx) => tx.insert(accounts).values({ userId }), { maxAttempts: 3 });
   */
  commit<R>(
    name: string,
    run: (tx: Tx, thisTry: StepTry) => R & MustBeStorable<Kept<Awaited<R>>>,
    options: StepOptions,
  ): Promise<StepValue<Kept<Awaited<R>>>>;

  /**
   * Runs writes of the app and stores that they are done, in one transaction: they are committed once, or not at all.
   *
   * Stores and gives back what the function returns, as `step` does: a `Date` or a `bigint` in a row is a string.
   * What the driver answers to `execute`, or to a write without `returning`, comes back as undefined.
   *
   * @example
   * await step.commit("account", (tx) => tx.insert(accounts).values({ userId }));
   */
  commit<R>(
    name: string,
    run: (tx: Tx) => R & MustBeStorable<Kept<Awaited<R>>>,
  ): Promise<StepValue<Kept<Awaited<R>>>>;

  /**
   * Waits for a time, or until a `Date`. The job holds no slot and no attempt meanwhile, and survives restarts and deploys.
   * It does hold its ordering key. The time is read when the sleep first begins. If it is 0 or past, the sleep is over at once.
   *
   * @example
   * await step.sleep("trial", { days: 14 });
   */
  sleep(name: string, time: Duration | Date): Promise<void>;

  /**
   * Waits for a message that `queue.send` sends with this key: the first one since the job was enqueued that no
   * earlier wait of this job has taken. The step is named after the message and the key, so only a second wait for the
   * same key needs `as`.
   *
   * Its time is read when the wait first begins. If that is 0 or past, the wait takes a message that is there, or is over at once.
   *
   * @returns Its value; with a time, undefined once that is over. Then a message of `z.void()` gives `true`. A value
   * that may be missing needs `.nullable()`, since the undefined of `.optional()` looks like the end of the time.
   * @example
   * const approval = await step.waitFor("approved", userId, { days: 7 });
   */
  waitFor<N extends keyof S & string>(
    message: N,
    key: JobKey,
    options?: StepName,
  ): Promise<MessageOutput<S[N]>>;
  waitFor<N extends keyof S & string, Wanted = true>(
    message: N,
    key: JobKey,
    time: WaitTime & StepName,
  ): Promise<HeardInTime<S[N], Wanted> | undefined>;

  /**
   * Enqueues another job and waits for its result. The step has the name of the job, unless `as` gives it another one.
   *
   * @throws {JobFailedError} when that job has failed for good, was cancelled or deleted.
   * @example
   * const { receipt } = await step.job("charge", { userId });
   */
  job<N extends keyof M & string>(
    name: N,
    payload: PayloadOf<M, N>,
    options?: ChildOptions,
  ): Promise<ResultOutput<M[N]>>;

  /**
   * Enqueues up to 10,000 jobs of one name, and waits until all have ended.
   *
   * @returns How each of them ended, in their order.
   * @example
   * const pages = await step.jobs("page", urls.map((url) => ({ url })));
   */
  jobs<N extends keyof M & string>(
    name: N,
    payloads: readonly PayloadOf<M, N>[],
    options?: ChildOptions,
  ): Promise<readonly ChildResult<M[N]>[]>;

  /**
   * Gives what the first of these steps gives, and ends the waits that have lost. Steps and jobs that have lost run on.
   *
   * @example
   * const approval = await step.race([step.waitFor("approved", userId), step.sleep("patience", { days: 7 })]);
   */
  race<const T extends readonly AnyPromise[]>(steps: T): Promise<Awaited<T[number]>>;

  /**
   * Ends this round of the function, and begins the next one with this payload and without steps. So a function can go
   * on for ever. Return what it gives: only a `finally` may take further steps.
   *
   * The job keeps its id, its keys and its progress, and has all its attempts again. The next round hears each message
   * that this one has not got. Steps that are at work end first. Child jobs run on, and nothing waits for them any more.
   *
   * @throws {QueueError} `INVALID_PAYLOAD` when the payload does not fit the job's schema. Then nothing changes.
   * @example
   * const report: HandlerFor<typeof queue, "report", typeof db> = async ({ payload, step }) => {
   *   await step.sleep("month", { days: 30 });
   *   return step.restart(payload);
   * };
   */
  restart(payload: P): Promise<never>;
}
