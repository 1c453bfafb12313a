/**
 * SQL that controls the role, timeouts and JIT compilation in transactions on the app's
 * connections.
 */
import { timing } from "../../base/time.js";
import {
  drizzleExecutor,
  type Executor,
  isTransaction,
  type PgDatabase,
  type PgTransaction,
  type Row,
  roleRestorerStore,
  type Statement,
} from "../executor.js";
import { serverStatement } from "../statements/statement.js";
import { runRealTransaction } from "./real-transaction.js";

/**
 * An app callback may SET ROLE in our transaction for row-level security, and that role may have no
 * privileges on the queue's tables. This transaction-local setting saves the original role. The
 * saved and the current role are swapped before and after each of our statements.
 */
const SAVED_ROLE_SETTING = "'drizzle_queue.other_role'";

/** A SQL expression that saves the current role. Must run at the start of the transaction. */
export const SAVE_ROLE_SQL = `set_config(${SAVED_ROLE_SETTING}, current_setting('role'), true)`;

/**
 * The transaction's original role is saved in a custom setting, in case the app runs SET ROLE. This
 * SQL exchanges the current role with the saved one. It returns one row, or none if the roles are
 * equal.
 */
const swapRolesSql = (isLocal: boolean): string => `
  select set_config('role', other, ${isLocal}) as role, set_config(${SAVED_ROLE_SETTING}, active, true) as other
  -- "offset 0" ensures that both roles are read before either is set.
  from (select current_setting('role') as active, current_setting(${SAVED_ROLE_SETTING}, true) as other offset 0) as roles
  -- The setting is empty after a "reset all".
  where other not in (active, '')`;

/**
 * Switches between the transaction's original role and the role that the app has set. It runs
 * before a queue statement and again afterwards, so that the app's queries and deferred triggers
 * keep the app's role.
 */
export const SWAP_ROLES: Statement = serverStatement("swap_roles", swapRolesSql(true))();

/**
 * Runs the app's `commit` callback. Even if the app has run SET ROLE, each queue statement in the
 * callback, such as an enqueue, temporarily switches back to the transaction's original role.
 *
 * In any other transaction that the callback opens, the switch has no effect. On node-postgres it
 * is skipped there, because the driver would warn about concurrent queries.
 */
export const withOriginalDbRole = <T>(tx: unknown, effect: () => T): T =>
  roleRestorerStore.run((plain, target) => {
    const client = getNodePostgresClient(target);
    const isOtherTransaction = client !== undefined && client !== getNodePostgresClient(tx);
    return isOtherTransaction ? plain : originalRoleExecutor(plain);
  }, effect);

/**
 * Runs each statement under the transaction's original role, and then restores the role that the
 * app has set. All three queries are submitted synchronously. Otherwise an app query could run
 * between them and bypass its row-level security.
 */
const originalRoleExecutor = (plain: Executor): Executor => ({
  async run(statement) {
    const sent = [SWAP_ROLES, statement, SWAP_ROLES].map((each) => plain.run(each));
    const [, rows = []] = await Promise.all(sent);
    return rows;
  },
});

/**
 * Returns the node-postgres client of a transaction or savepoint. Undefined for other drivers and
 * for test fakes.
 */
export function getNodePostgresClient(tx: unknown): object | undefined {
  const client = (tx as { readonly session?: { readonly client?: unknown } } | undefined)?.session
    ?.client;
  return "connectionParameters" in Object(client) ? (client as object) : undefined;
}

/**
 * Undoes any SET ROLE by the app. It runs before COMMIT, because checking the job's lease needs the
 * original role's privileges.
 *
 * The role is set at session level, because the app's `set role` or `reset role` outlives the
 * transaction. The connection thus returns to the pool unchanged.
 */
export const RESTORE_ORIGINAL_ROLE: Statement = serverStatement(
  "restore_original_role",
  swapRolesSql(false),
)();

export const GET_ROLE: Statement = serverStatement(
  "get_role",
  "select current_setting('role') as role",
)();

/** Replaces the saved role, if a wrapper of the app had set another before it was saved. */
export const SAVE_ROLE = serverStatement(
  "save_role",
  `select set_config(${SAVED_ROLE_SETTING}, $role::text, true)`,
);

export interface TransactionInfo {
  /** The PID of the backend that runs the transaction. */
  readonly backendPid: number;
  /** Null if the transaction is read-only. */
  readonly transactionId: string | null;
  /** The `role` setting at the start: "none", unless the app has run SET ROLE. */
  readonly role: string;
  /** The default isolation level of the session. */
  readonly defaultLevel?: unknown;
}

/**
 * SQL that sets a timeout for the transaction to the smaller of the session's value and `limit`. A
 * session value of 0 means no timeout.
 *
 * @param limit A statement parameter with the timeout in milliseconds.
 */
export const capTimeoutSql = (setting: string, limit: string, isLocal = true): string => `
  set_config('${setting}', least(
    date_part('epoch', nullif(current_setting('${setting}'), '0')::interval) * '1000', ceil(${limit}::float8)
  )::bigint::text, ${isLocal})`;

/** The first key of the marker lock: "drzq" in ASCII. */
export const MARKER_LOCK_CLASS = 0x64727a71;

/**
 * SQL that marks a transaction or a dedicated session as ours, so that another process may terminate
 * it if it stalls for `limitMs` (`stalled-transactions.ts`). The lock is shared and never waits.
 */
export const markerLockSql = (scope: "transaction" | "session", limitMs: string | number): string =>
  `pg_catalog.pg_try_advisory${scope === "session" ? "" : "_xact"}_lock_shared(${MARKER_LOCK_CLASS}, least(pg_catalog.ceil(${limitMs}::float8), ${2 ** 31 - 1})::int)`;

const CAP_TIMEOUTS_SQL = `
  ${markerLockSql("transaction", "$ms")} as marker,
  ${capTimeoutSql("statement_timeout", "$ms")} as statement,
  ${capTimeoutSql("idle_in_transaction_session_timeout", "$ms")} as idle`;

const TRANSACTION_SETUP = serverStatement(
  "transaction_setup",
  `
  select pg_backend_pid() as backend,
    case current_setting('transaction_read_only') when 'off' then pg_current_xact_id()::text end as transaction,
    'read committed' not in (current_setting('default_transaction_isolation'), current_setting('transaction_isolation')) as strict,
    current_setting('default_transaction_isolation') as level,
    ${SAVE_ROLE_SQL} as role, ${CAP_TIMEOUTS_SQL}`,
);

/**
 * The first statement of a transaction. It assigns the transaction id, saves the current role, and
 * limits each later statement and idle period to `limitMs`.
 */
export const transactionSetupStatement = (limitMs: number): Statement =>
  TRANSACTION_SETUP({ ms: Math.max(1, limitMs) });

/** Parses the result of {@link transactionSetupStatement}. */
export function parseTransactionInfo({ backend, transaction, role, level }: Row): TransactionInfo {
  if (backend === undefined)
    throw new TypeError("Unexpected response when beginning a transaction.");
  return {
    backendPid: Number(backend),
    transactionId: transaction as string | null,
    role: String(role),
    defaultLevel: level,
  };
}

const LIMIT_TRANSACTION = serverStatement("limit_transaction", `select ${CAP_TIMEOUTS_SQL}`);

/**
 * Caps the statement timeout and the idle timeout of the open transaction at `limitMs`.
 *
 * Shorter timeouts set by the app are kept. The settings are transaction-local, so a pooled
 * connection is returned unchanged.
 */
export async function setTransactionTimeouts(executor: Executor, limitMs: number): Promise<void> {
  await executor.run(LIMIT_TRANSACTION({ ms: Math.max(1, limitMs) }));
}

/** Runs a few short statements in a transaction that cannot outlast a frozen process for long. */
export const transactWithLimit = <T>(
  db: PgDatabase,
  work: (tx: PgTransaction) => Promise<T>,
  config?: object,
): Promise<T> =>
  runRealTransaction(
    db,
    async (tx) => {
      // In a savepoint, the limit would stay on the app's own transaction.
      if (!isTransaction(db))
        await setTransactionTimeouts(drizzleExecutor(tx), timing.responseTimeoutMs);
      return work(tx);
    },
    config,
  ) as Promise<T>;

const LIMIT_LOCK_WAITS = serverStatement(
  "limit_lock_waits",
  `select ${capTimeoutSql("lock_timeout", "$wait_ms")}`,
);

/** Keeps an operator from waiting for a lock that an app's transaction may hold for a long time. */
export const limitLockWaits = (tx: PgTransaction): Promise<unknown> =>
  drizzleExecutor(tx).run(LIMIT_LOCK_WAITS({ wait_ms: 2_000 }));

/**
 * Prevents JIT compilation of a query that reads a bounded number of rows.
 *
 * PostgreSQL compiles queries with a high estimated cost, and it assumes that a recursive search
 * finds 101 queues. With a backlog, compiling a count then takes seconds, while running it takes a
 * fraction of a second. These statements run on the app's connections, possibly outside a
 * transaction, so we cannot set `jit`.
 *
 * Instead, the query follows a UNION ALL branch that has a huge row estimate but returns nothing.
 * The planner expects that branch to satisfy the LIMIT, and discounts the query's cost.
 *
 * @param query Must return at most a million rows.
 * @param columns The query's column names. All columns must be of type text.
 */
export const withoutJit = (query: string, ...columns: readonly string[]): string => `
  select ${columns.map((column) => `null::text as ${column}`).join(", ")}
  from (select generate_series(1, 1000000000000000) where (select false)) as nothing
  union all
  select * from (${query}
  ) as uncompiled
  limit 1000000`;
