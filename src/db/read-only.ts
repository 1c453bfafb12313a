/** Tells a server that takes no writes from a session that merely began while it took none. */
import {
  drizzleExecutor,
  type Executor,
  isTransaction,
  type PgDatabase,
  type PgExecutor,
  type Row,
} from "./executor.js";
import { isCausedBy, sqlState } from "./sql-errors.js";
import { serverStatement } from "./statement.js";

/** Why a server takes no writes: it is a standby, or `default_transaction_read_only` is on. */
export type ReadOnlyReason = "standby" | "setting";

const SETTING = "default_transaction_read_only";

/**
 * The setting that new sessions of this role and database get, if somebody has made one. The most
 * specific one counts.
 */
const setForSessions = `
  select split_part(setting_text, '=', 2)::boolean
  from pg_db_role_setting cross join unnest(setconfig) as setting_text
  where split_part(setting_text, '=', 1) = '${SETTING}'
    and setdatabase in (0, (select oid from pg_database where datname = current_database()))
    and setrole in (0, (select oid from pg_roles where rolname = session_user))
  order by setrole = 0, setdatabase = 0
  limit 1`;

/**
 * The setting of the server's configuration. A session that began under a setting of its role or
 * database does not know the configuration, which is then taken to be off.
 */
const setForServer = `
  select case when $counts_own::boolean then setting else reset_val end = 'on'
    and source not in ('database', 'user', 'database user', 'global')
  from pg_settings where name = '${SETTING}'`;

const READ_ONLY_REASON = serverStatement(
  "read_only_reason",
  `
  select case when pg_is_in_recovery() then 'standby'
    when coalesce((${setForSessions}), (${setForServer})) then 'setting' end as reason`,
);

/**
 * Asks whether the server takes writes from sessions that begin now.
 *
 * This session may be older. It keeps the setting that it began with, and does not notice later
 * settings of its role or database.
 *
 * @param countsOwn Whether a setting of this very session counts. It does on PGlite, which has no
 * other session.
 */
export async function readOnlyReason(
  executor: Executor,
  countsOwn: boolean,
): Promise<ReadOnlyReason | undefined> {
  const [row] = await executor.run(READ_ONLY_REASON({ counts_own: countsOwn }));
  const reason = row?.["reason"];
  return reason === "standby" || reason === "setting" ? reason : undefined;
}

/**
 * Lets a transaction write although its session is read-only by default. Must be its first
 * statement. A standby refuses it.
 */
export const SET_READ_WRITE = serverStatement("set_read_write", "set transaction read write");

const READ_ONLY = "25006";

/** Thrown when a write would be refused, with the server's own code. */
export class ReadOnlyError extends Error {
  override readonly name = "ReadOnlyError";
  readonly code = READ_ONLY;
}

/** Whether the server refused a write because the transaction is read-only. */
export const isReadOnlyRefusal = (error: unknown): boolean => sqlState(error) === READ_ONLY;

/** Whether a handler threw because one of its writes was refused for that reason. */
export const isCausedByReadOnly = (thrown: unknown): boolean => isCausedBy(thrown, READ_ONLY);

/**
 * Runs statements on the app's database, or in its transaction.
 *
 * The app's pool may hold sessions that began while the server was read-only, and stay so. If such
 * a session refuses a write that the server would take, the statement is run again in a transaction
 * that asks to write.
 */
export function writingExecutor(target: PgExecutor): Executor {
  const executor = drizzleExecutor(target);
  if (isTransaction(target)) return executor;
  return {
    run: (statement) =>
      executor.run(statement).catch(async (error: unknown) => {
        if (!isReadOnlyRefusal(error) || (await readOnlyReason(executor, true)) !== undefined)
          throw error;
        let rows: readonly Row[] = [];
        await (target as PgDatabase).transaction(async (tx) => {
          const writing = drizzleExecutor(tx);
          await writing.run(SET_READ_WRITE());
          rows = await writing.run(statement);
        });
        return rows;
      }),
  };
}
