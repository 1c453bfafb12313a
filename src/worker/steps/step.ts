import type { PayloadOf } from "../../enqueue/enqueue.js";
import type { EnqueueOptions } from "../../enqueue/enqueue-options.js";
import type { Duration } from "../../options/duration.js";
import type { JsonCheck } from "../../registry/define-job.js";
import type { JobKey, JobMap, ResultOutput } from "../../registry/job-definition.js";
import type { MessageMap, MessageOutput } from "../../registry/messages.js";
import type { DriverAnswer, Kept } from "./kept.js";

/** Another name for a step, where two of one name would be taken in one run: 1 to 1,024 bytes. */
export interface StepName {
  readonly as?: string | undefined;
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
    };

/** What the compiler says of a step's value that JSON cannot hold. */
type ValueReason =
  "drizzle-queue: a step's value is stored as JSON; return a string or a number, such as date.toISOString()";

/** Refuses what JSON would change: then a value is the same in the first run as after a crash. */
type MustBeKept<T> = [T] extends [JsonCheck<T, ValueReason, DriverAnswer> | void]
  ? unknown
  : JsonCheck<T, ValueReason, DriverAnswer>;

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
 */
export interface Step<M extends JobMap, S extends MessageMap, Tx> {
  /**
   * Runs a function until it has succeeded once. Its value is stored; the next runs of the handler get that.
   *
   * After a crash it may run again although it had done its work, so hand `key` on to whoever takes an idempotency
   * key: it is the same at each try, a UUID.
   *
   * @throws whatever the function throws: then the step is taken again by the job's next attempt.
   * @throws {QueueError} `STEP_MISUSED` when another step of this run has the name, or when it is called inside of a step.
   * @example
   * const customer = await step("customer", (key) => stripe.customers.create({ email }, { idempotencyKey: key }));
   */
  <R>(name: string, run: (key: string) => R & MustBeKept<Awaited<R>>): Promise<Awaited<R>>;

  /**
   * Runs writes of the app and stores that they are done, in one transaction: they are committed once, or not at all.
   *
   * Stores and gives back what the function returns, as `step` does: rows with a `Date` or a `bigint` do not compile.
   * What the driver answers to `execute`, or to a write without `returning`, comes back as undefined.
   *
   * @example
   * await step.commit("account", (tx) => tx.insert(accounts).values({ userId }));
   */
  commit<R>(
    name: string,
    run: (tx: Tx) => R & MustBeKept<Kept<Awaited<R>>>,
  ): Promise<Kept<Awaited<R>>>;

  /**
   * Waits for a time, or until a `Date`. The job holds no slot and no attempt meanwhile, and survives restarts and deploys.
   * It does hold its ordering key.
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
   * @returns Its value; with a time, undefined once that is over.
   * @example
   * const approval = await step.waitFor("approved", userId, { days: 7 });
   */
  waitFor<N extends keyof S & string>(
    message: N,
    key: JobKey,
    options?: StepName,
  ): Promise<MessageOutput<S[N]>>;
  waitFor<N extends keyof S & string>(
    message: N,
    key: JobKey,
    time: Duration & StepName,
  ): Promise<MessageOutput<S[N]> | undefined>;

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
}
