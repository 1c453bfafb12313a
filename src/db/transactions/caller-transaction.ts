/**
 * Invariant: a call that was given a transaction writes only in that transaction (ADR 0072).
 *
 * A call sends its first statement before any `await`. Later ones can arrive after a ROLLBACK, as
 * when another promise of a `Promise.all` rejects. They would then commit by themselves, or with
 * another request. So the first statement leaves a mark in the transaction, and later writes check it.
 */
import { QueueError } from "../../errors.js";
import {
  drizzleExecutor,
  type Executor,
  isTransaction,
  type PgExecutor,
  type Row,
} from "../executor.js";

// A mark is the transaction's start time and the number of the call within it. The counter is a
// local setting, so a rollback to a savepoint takes it back.
const START_SQL = "extract(epoch from transaction_timestamp())::text";
const COUNTER = "'drizzle_queue.calls'";
const COUNT_SQL = `concat('0', current_setting(${COUNTER}, true))::int`;

/** SQL condition for a write: the transaction or savepoint in which the call began is still open. */
export const IS_STILL_OPEN_SQL: string = `($callMark::text is null
  or split_part($callMark::text, ' ', 1) = ${START_SQL} and split_part($callMark::text, ' ', 2)::int <= ${COUNT_SQL})`;

/** A result column for any statement that can be a call's first. Null if the mark is gone. */
export const CALL_MARK_COLUMN: string = `case
  when $callMark::text is null then (select concat(${START_SQL}, ' ', set_config(${COUNTER}, (${COUNT_SQL} + 1)::text, true)))
  when ${IS_STILL_OPEN_SQL} then $callMark::text end as mark`;

/**
 * A mark that survives a rollback to a savepoint, for a call whose retry only finds the winner of a
 * race. It avoids `set_config`, for which RDS Proxy would pin the connection.
 */
export const TRANSACTION_MARK_COLUMN: string = `case when ${IS_STILL_OPEN_SQL} then concat(${START_SQL}, ' 0') end as mark`;

/**
 * Creates the executor of one call, which binds `$callMark` to the first mark that it receives. On a
 * database each statement commits by itself, so the parameter stays null.
 */
export function callExecutor(
  target: PgExecutor,
  executor: Executor = drizzleExecutor(target),
): Executor {
  if (!isTransaction(target)) return executor;
  let mark: string | undefined;
  return {
    async run(statement) {
      const { values, callMarkIndex } = statement;
      if (callMarkIndex === undefined) return executor.run(statement);
      if (mark) return executor.run({ ...statement, values: values.with(callMarkIndex, mark) });
      const rows = await executor.run(statement);
      mark = rows[0]?.["mark"] as string | undefined;
      return rows;
    },
  };
}

export const transactionEndedError = (): QueueError =>
  new QueueError(
    "NOT_A_TRANSACTION",
    "The call could not finish because its transaction has ended. Await it inside db.transaction().",
  );

/** @throws {QueueError} `NOT_A_TRANSACTION` if the row's {@link CALL_MARK_COLUMN} is null. */
export function assertStillOpen(row: Row | undefined): void {
  if (row?.["mark"] === null) throw transactionEndedError();
}
