import { drizzleExecutor, type Executor, type PgExecutor } from "../../db/executor.js";
import { requireTransaction } from "../../db/real-transaction.js";
import { serverStatement } from "../../db/statement.js";
import type { JobMap } from "../../define/job-definition.js";
import type { TransactionInfo, UserScheduleDeps, UserSchedules } from "./define.js";

/**
 * Creates the queue's user schedule methods. Their code is imported on first use, so an app that
 * only enqueues loads neither it nor croner.
 *
 * Each method queries its transaction's id before its first await, and writes only in that
 * transaction. Otherwise an unawaited call could write in another request's transaction on the same
 * connection.
 */
export function createUserSchedules<M extends JobMap>(deps: UserScheduleDeps): UserSchedules<M> {
  const lazyMethod =
    (method: keyof UserSchedules<M>) =>
    async (tx: PgExecutor, ...args: [never, never, never]): Promise<unknown> => {
      requireTransaction(method, tx);
      const executor = drizzleExecutor(tx);
      const transaction = await readTransactionInfo(executor);
      const methods = await import("./change-schedule.js");
      return methods[method]({ ...deps, executor, transaction }, ...args);
    };
  return {
    schedule: lazyMethod("schedule"),
    unschedule: lazyMethod("unschedule"),
    pauseSchedule: lazyMethod("pauseSchedule"),
    resumeSchedule: lazyMethod("resumeSchedule"),
  } as unknown as UserSchedules<M>;
}

const READ_TRANSACTION_INFO = serverStatement(
  "mark_transaction",
  "select pg_current_xact_id()::text as id, floor(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint::text as now",
);

/** Reads the current transaction id and server time. The statement is sent synchronously. */
async function readTransactionInfo(executor: Executor): Promise<TransactionInfo> {
  const [row] = await executor.run(READ_TRANSACTION_INFO());
  return { transactionId: String(row?.["id"]), nowMs: Number(row?.["now"]) };
}
