import { drizzleExecutor, type Executor } from "../drizzle/executor.js";
import type { PgDatabase, PgTransaction } from "../drizzle/transaction.js";
import type { WritingTransact } from "../postgres/writing-transact.js";
import { after } from "../time/clock.js";
import { DeadlineError } from "../time/deadline.js";
import { timing } from "../time/timing.js";

export interface BoundedTransactionOptions {
  readonly db: PgDatabase;
  readonly transact: WritingTransact;
  /** Whether the scheduler was stopped, so that no transaction may begin. */
  readonly isStopped: () => boolean;
  /** How long to wait for a connection of the pool, in milliseconds. @default `timing.answerMs` */
  readonly connectMs?: number | undefined;
}

/**
 * Runs work in a transaction that begins and ends in time. Both the process and the server hold it
 * to the limit.
 */
export async function inBoundedTransaction<T>(
  { db, transact, isStopped, connectMs = timing.answerMs }: BoundedTransactionOptions,
  work: (executor: Executor, tx: PgTransaction) => Promise<T>,
): Promise<T> {
  let result: { readonly value: T } | undefined;
  let isTooLate = false;
  let callOff = (): void => {};
  const noConnection = new Promise<never>((_, reject) => {
    callOff = after(connectMs, () => {
      isTooLate = true;
      reject(new DeadlineError(`No connection of the pool after ${connectMs} ms.`));
    });
  });
  // A process that is frozen in the transaction holds up its schedule for so long.
  const limitMs = (): number => timing.answerMs;
  const run = transact(db, limitMs, async (tx, { isLost, giveUp }) => {
    callOff();
    // The pool may give a connection long after the wait for it was given up.
    if (isTooLate || isStopped()) throw new Error("The scheduler has gone on, or was stopped.");
    callOff = after(timing.answerMs, () =>
      giveUp?.(
        new DeadlineError(`No answer after ${timing.answerMs} ms: a scheduler's transaction.`),
      ),
    );
    // The enqueue of a job tells by itself that the queue is used.
    const value = await work(drizzleExecutor(tx, false), tx);
    if (isLost()) throw new Error("The connection was lost before the transaction was complete.");
    result = { value };
  });
  try {
    await Promise.race([run, noConnection]);
  } finally {
    callOff();
    // After the deadline, nothing awaits this promise, and its rejection would end the process.
    run.catch(() => undefined);
  }
  // The transaction was committed, so `work` has ended and given its result.
  return (result as { readonly value: T }).value;
}
