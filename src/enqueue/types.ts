/** The public types of the enqueue functions. */
import type { PgExecutor, QueryOf, RequireTx } from "../db/executor.js";
import type { JobMap, PayloadInput } from "../define/job-definition.js";
import type { InsertedJob } from "../row/insert.js";
import type { EnqueueOptions } from "./options.js";

/** The answer of an enqueue: the new job, or the job that it has found instead. */
export interface Enqueued<N extends string = string> {
  readonly id: number;
  readonly name: N;
  /**
   * Whether a job was added. False if a job with the same idempotency key exists, or if a waiting
   * debounced job was updated.
   */
  readonly created: boolean;
  /** `queued` for a new job, otherwise the state of the job that was found. */
  readonly status: InsertedJob["status"];
}

type IsUnion<T, U = T> = [T] extends [never]
  ? false
  : T extends unknown
    ? [U] extends [T]
      ? false
      : true
    : never;

/**
 * The payload of one job. A union of job names is refused, since it would accept the payload of any
 * of them. If the name is `any`, only the check at run time is left.
 */
export type PayloadOf<M extends JobMap, N extends keyof M> =
  IsUnion<N> extends true
    ? { readonly __error: "drizzle-queue: narrow the job name to one job first" }
    : PayloadInput<M[N]>;

/**
 * One job of {@link Enqueue.enqueueMany}. Its type keeps name and payload together, so use it for
 * functions of your own that take several jobs.
 *
 * @example
 * import type { EnqueueItem, TxOf } from "drizzle-queue";
 *
 * export async function enqueueLater(tx: TxOf<typeof db>, items: readonly EnqueueItem<typeof jobs>[]) {
 *   const later = items.map((item) => ({ ...item, options: { ...item.options, delay: { minutes: 1 } } }));
 *   return queue.enqueueMany(tx, later);
 * }
 */
export type EnqueueItem<M extends JobMap, C = never> = {
  [N in keyof M & string]: {
    readonly name: N;
    readonly payload: PayloadInput<M[N]>;
    readonly options?: EnqueueOptions<C> | undefined;
  };
}[keyof M & string];

/** A Drizzle database that sends several queries as one transaction. */
export interface BatchDatabase extends PgExecutor {
  batch(queries: never): unknown;
}

/** The functions that enqueue jobs. Each also works alone, without the queue object. */
export interface Enqueue<M extends JobMap, C = never> {
  /**
   * Adds a job as part of your transaction.
   *
   * Workers see the job when `tx` commits. If `tx` rolls back, the job never existed. Name, payload
   * and options are checked before anything is sent, so after a refusal you can go on using `tx`.
   *
   * If a job with the same idempotency key exists, it is returned with `created: false`, and no job
   * is added.
   *
   * @throws {QueueError} Before any SQL: `INVALID_PAYLOAD`, `INVALID_OPTION` or `UNKNOWN_JOB`, and
   * `NOT_A_TRANSACTION` when `tx` is a database. Afterwards: `IDEMPOTENCY_CONFLICT` when the key
   * belongs to another input, `BACKLOG_FULL` when the queue has no room,
   * `TABLES_MISSING` when the queue's tables do not exist, and very
   * rarely `KEY_CONTENDED`, when it is worth another try, or `SEQUENCE_BEHIND`. Always as a rejection.
   * @throws {DrizzleQueryError} when the database refuses. It holds no payload and no SQL. Its
   * `cause` is the driver's error.
   * @example
   * await db.transaction(async (tx) => {
   *   await tx.insert(reports).values({ id });
   *   await queue.enqueue(tx, "report", { reportId: id });
   * });
   */
  readonly enqueue: <T extends PgExecutor, N extends keyof M & string>(
    tx: T & RequireTx<T>,
    name: N,
    payload: PayloadOf<M, N>,
    options?: EnqueueOptions<C>,
  ) => Promise<Enqueued<N>>;

  /**
   * Adds any number of jobs in one statement, and answers in their order.
   *
   * It adds all of them or none: if one job is invalid, or one key belongs to another input,
   * nothing is added. Jobs of the batch with the same idempotency key become one job. So do
   * debounced jobs with the same ordering key, and the last payload counts.
   *
   * @throws {QueueError} as `enqueue` does. The path of each issue begins with the index of the
   * job.
   */
  readonly enqueueMany: <T extends PgExecutor>(
    tx: T & RequireTx<T>,
    items: readonly EnqueueItem<M, C>[],
  ) => Promise<readonly Enqueued<keyof M & string>[]>;

  /**
   * Adds a job outside of a transaction, on purpose: it is committed at once.
   *
   * @throws {QueueError} as `enqueue` does, but accepts a database too.
   */
  readonly enqueueNow: <N extends keyof M & string>(
    db: PgExecutor,
    name: N,
    payload: PayloadOf<M, N>,
    options?: EnqueueOptions<C>,
  ) => Promise<Enqueued<N>>;

  /**
   * Makes a query that adds a job, for `db.batch([…])`. So a job and your own writes are one
   * transaction on drivers that have no other, such as Neon's over HTTP.
   *
   * The answer of the batch has, at its position, the driver's own result, with a row of `id` and
   * `created`. If the job's idempotency key belongs to another input, the batch is rejected, and
   * nothing is written. Jobs of a queue that refuses enqueues when its backlog is full are refused:
   * use `enqueueNow`.
   *
   * Nothing is sent before you send the batch, and no event tells of the job.
   *
   * @throws {QueueError} At once, not as a rejection: `INVALID_PAYLOAD`, `INVALID_OPTION` or
   * `UNKNOWN_JOB`.
   * @example
   * import { drizzle } from "drizzle-orm/neon-http";
   *
   * const http = drizzle("postgres://…");
   * await http.batch([
   *   http.insert(reports).values({ id }),
   *   queue.enqueueInBatch(http, "report", { reportId: id }),
   * ]);
   */
  readonly enqueueInBatch: <DB extends BatchDatabase, N extends keyof M & string>(
    db: DB,
    name: N,
    payload: PayloadOf<M, N>,
    options?: EnqueueOptions<C>,
  ) => QueryOf<DB>;
}
