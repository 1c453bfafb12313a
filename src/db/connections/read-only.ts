/**
 * Detects whether the server is read-only. A rejected write does not prove it: a session that
 * connected during a read-only period can stay read-only after the server is writable again.
 */
import { timing } from "../../base/time.js";
import { isCausedBy, sqlState } from "../errors/sql-errors.js";
import {
  drizzleExecutor,
  type Executor,
  isTransaction,
  type PgDatabase,
  type PgExecutor,
  type Row,
} from "../executor.js";
import { serverStatement } from "../statements/statement.js";
import { runRealTransaction } from "../transactions/real-transaction.js";
import { setTransactionTimeouts } from "../transactions/transaction-settings.js";

/** Why a server is read-only: it is a standby, or `default_transaction_read_only` is on. */
export type ReadOnlyReason = "standby" | "setting";

const READ_ONLY_SETTING = "default_transaction_read_only";

/**
 * SQL for the read-only default set by ALTER ROLE or ALTER DATABASE, if any. The most specific
 * setting wins.
 */
const ROLE_READ_ONLY_SQL = `
  select split_part(setting_text, '=', 2)::boolean
  from pg_db_role_setting cross join unnest(setconfig) as setting_text
  where split_part(setting_text, '=', 1) = '${READ_ONLY_SETTING}'
    and setdatabase in (0::oid, (select oid from pg_database where datname = current_database()))
    and setrole in (0::oid, (select oid from pg_roles where rolname = session_user))
  order by setrole = 0::oid, setdatabase = 0::oid
  limit 1`;

const IS_SERVER_WIDE_SQL = "source not in ('database', 'user', 'database user', 'global')";

/**
 * SQL for the server-wide value of `default_transaction_read_only`. If the session got its value
 * from ALTER ROLE or ALTER DATABASE, `pg_settings` hides the server-wide value, and we assume that
 * it is off.
 *
 * A SET hides where that value came from, and PgBouncer 1.26 sends one to each session that differs
 * from its client. `set_config` with null undoes it until the transaction ends. It comes last,
 * because RDS Proxy would pin the connection for it.
 */
const SERVER_READ_ONLY_SQL = `
  select case when $include_session::boolean then setting = 'on' and ${IS_SERVER_WIDE_SQL}
    when reset_val = 'off' then false
    when source <> 'session' then ${IS_SERVER_WIDE_SQL}
    when set_config(name, null, true) = 'on'
      then (select ${IS_SERVER_WIDE_SQL} from pg_settings where name = '${READ_ONLY_SETTING}') end
  from pg_settings where name = '${READ_ONLY_SETTING}'
    and (not $is_routine::boolean or current_setting('${READ_ONLY_SETTING}')::boolean)`;

const GET_READ_ONLY_REASON = serverStatement(
  "get_read_only_reason",
  `
  select case when pg_is_in_recovery() then 'standby'
    when coalesce((${ROLE_READ_ONLY_SQL}), (${SERVER_READ_ONLY_SQL})) then 'setting' end as reason`,
);

/**
 * Returns why a new session would be read-only, or undefined if it could write.
 *
 * The current session's own setting may be stale, because role and database settings apply only at
 * connection time.
 *
 * @param includeSession Whether a SET in the current session counts. It does on PGlite, which has
 * only one session.
 * @param isRoutine Skips `pg_settings`, which costs as much as five polls, if this session can write.
 */
export async function getReadOnlyReason(
  executor: Executor,
  includeSession: boolean,
  isRoutine = false,
): Promise<ReadOnlyReason | undefined> {
  const values = { include_session: includeSession, is_routine: isRoutine };
  const [row] = await executor.run({ ...GET_READ_ONLY_REASON(values), isProbe: true });
  const reason = row?.["reason"];
  return reason === "standby" || reason === "setting" ? reason : undefined;
}

/**
 * Lets a transaction write in a session that is read-only by default. Must be the first statement,
 * and fails on a standby.
 */
export const SET_READ_WRITE = serverStatement("set_read_write", "set transaction read write");

const READ_ONLY_SQLSTATE = "25006";

/**
 * Thrown instead of attempting a write that the server would reject. Has the same SQLSTATE as the
 * server's error.
 */
export class ReadOnlyError extends Error {
  override readonly name = "ReadOnlyError";
  readonly code = READ_ONLY_SQLSTATE;
}

/** Whether the server rejected a write because the transaction is read-only. */
export const isReadOnlyError = (error: unknown): boolean => sqlState(error) === READ_ONLY_SQLSTATE;

/** Whether a handler's error was caused by a write in a read-only transaction. */
export const isCausedByReadOnly = (thrown: unknown): boolean =>
  isCausedBy(thrown, READ_ONLY_SQLSTATE);

/**
 * Runs statements on the app's database or transaction.
 *
 * The app's pool may contain sessions that started while the server was read-only and are still
 * read-only. If such a session rejects a write although the server is writable, the statement is
 * retried in a READ WRITE transaction.
 */
export function readWriteExecutor(target: PgExecutor): Executor {
  const executor = drizzleExecutor(target);
  if (isTransaction(target)) return executor;
  return {
    run: (statement) =>
      executor.run(statement).catch(async (error: unknown) => {
        if (!isReadOnlyError(error) || (await getReadOnlyReason(executor, true)) !== undefined)
          throw error;
        let rows: readonly Row[] = [];
        await runRealTransaction(target as PgDatabase, async (tx) => {
          const txExecutor = drizzleExecutor(tx);
          await txExecutor.run(SET_READ_WRITE());
          await setTransactionTimeouts(txExecutor, timing.responseTimeoutMs);
          rows = await txExecutor.run(statement);
        });
        return rows;
      }),
  };
}
