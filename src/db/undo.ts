/**
 * Takes back an earlier statement's writes. The app may have ended the transaction since, and its
 * connection may serve another request, so each undo is fenced on that statement's transaction.
 */
import { QueueError } from "../errors.js";
import type { Executor, Statement } from "./executor.js";

/** SQL that identifies a connection's transaction, without assigning it an id. */
export const TRANSACTION_START_SQL = "extract(epoch from transaction_timestamp())::text";

/** SQL condition: `$began` is the {@link TRANSACTION_START_SQL} of the current transaction. */
export const IS_STILL_OPEN_SQL: string = `${TRANSACTION_START_SQL} = $began::text`;

/** SQL for {@link runUndo} that deletes `rows`, a `<table> where <condition>` fragment. */
export const undoInsertSql = (rows: string): string =>
  `with undone as (delete from ${rows} and ${IS_STILL_OPEN_SQL}) select ${IS_STILL_OPEN_SQL} as open`;

/**
 * Raises an error, which aborts the transaction. Plain SQL has no `raise`, so this casts the
 * message to an integer. Referencing a column stops the planner from constant-folding the cast.
 */
export const raiseErrorSql = (text: string, column: string): string =>
  `('drizzle-queue: ${text}' || left(${column}::text, 0))::integer::text`;

/** @throws {QueueError} `NOT_A_TRANSACTION` if the statement's `open` column is false. */
export async function runUndo(executor: Executor, undo: Statement): Promise<void> {
  const [row] = await executor.run(undo);
  if (row?.["open"] !== false) return;
  throw new QueueError(
    "NOT_A_TRANSACTION",
    "A job's key was taken, but the transaction ended before the rest of the call could be undone. Await enqueueMany() and send() inside db.transaction().",
  );
}
