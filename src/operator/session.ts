/** A command's session: the admin layer on one connection, without the app's code. */

import { assembleAdmin } from "../admin/create-admin.js";
import { isPermissionDenied } from "../db/errors/sql-errors.js";
import { drizzleExecutor, type PgDatabase, type PgExecutor } from "../db/executor.js";
import { assertRowsVisible } from "../db/grants/row-security.js";
import { joinReads } from "../db/statements/join-reads.js";
import { labelSql } from "../db/statements/statement.js";
import type { TableNames, TableOptions } from "../db/table-names.js";
import { setTransactionTimeouts } from "../db/transactions/transaction-settings.js";
import { readStoredDefinitions } from "../engine/prune/stored-retention.js";
import type { AnyJobDefinitions } from "../feature-admin/arguments.js";
import { type ActionReporter, createDeferringReporter } from "../feature-admin/report-action.js";
import { readSession, type SessionInfo } from "./database-info.js";
import { FIND_QUEUE_TABLES } from "./doctor/check-tables.js";
import type { AdminScope } from "./scope.js";

export type TransactionRunner = <T>(
  callback: (tx: PgExecutor, session: SessionInfo) => Promise<T>,
) => Promise<T>;

/** A Drizzle database backed by a single connection. */
export interface Connection {
  readonly db: PgDatabase;
  /** The backend's id as reported at login, and the `application_name` that was sent. */
  readonly readLogin: () => Promise<{ pid: number | undefined; applicationName: string }>;
  close(): Promise<void>;
}

export interface Session extends AdminScope {
  /** What workers have stored about their jobs. Empty unless the command selects by a job's name. */
  readonly jobs: AnyJobDefinitions;
  /**
   * Runs statements outside a transaction. Job updates use it: they skip locked rows, so they need
   * no timeout for lock waits.
   */
  readonly db: PgDatabase;
  /** Runs a callback in a read-only transaction with a statement timeout. */
  readonly readTransaction: TransactionRunner;
  /** Runs a callback in a read-write transaction. The timeout also covers lock waits. */
  readonly writeTransaction: TransactionRunner;
  /** Lists all sets of queue tables in the database, unless the role cannot read the catalog. */
  listTableSets(): Promise<readonly TableOptions[]>;
  /** @throws {QueueError} `TABLES_HIDDEN` if row-level security hides all jobs from the role. */
  assertJobsVisible(): Promise<void>;
  /** Reads `jobs`, and returns this session with an admin that knows them. */
  withStoredJobs(): Promise<this>;
}

/** A scheduler may keep a row locked for ten seconds, so a command must be able to wait longer. */
const STATEMENT_TIMEOUT_MS = 15_000;

export function createSession<C extends { readonly db: PgDatabase }>(
  connection: C,
  tables: TableNames,
  actions: ActionReporter,
): C & Session {
  const { db } = connection;
  const executor = drizzleExecutor(db);
  const reporter = createDeferringReporter(actions);
  const createTransactionRunner =
    (config: object): TransactionRunner =>
    <T>(callback: (tx: PgExecutor, session: SessionInfo) => Promise<T>) => {
      const run = async (tx: PgExecutor): Promise<T> => {
        const joined = joinReads(drizzleExecutor(tx));
        const [session] = await Promise.all([
          readSession(joined, tables),
          setTransactionTimeouts(joined, STATEMENT_TIMEOUT_MS),
        ]);
        return callback(tx, session);
      };
      return reporter.afterCommit(() => db.transaction(run, config) as Promise<T>);
    };
  const withJobs = (jobs: AnyJobDefinitions): C & Session => ({
    ...connection,
    admin: assembleAdmin({ ...reporter, jobs, tables }),
    tables,
    jobs,
    readTransaction: createTransactionRunner({ accessMode: "read only" }),
    writeTransaction: createTransactionRunner({ accessMode: "read write" }),
    listTableSets: () => executor.run(FIND_QUEUE_TABLES()).catch(ignoreHiddenCatalog),
    assertJobsVisible: () => assertRowsVisible(executor, tables, "jobs", "unreadable"),
    withStoredJobs: async () => withJobs(await readStoredDefinitions(executor, tables)),
  });
  return withJobs({});
}

function ignoreHiddenCatalog(error: unknown): readonly never[] {
  if (!isPermissionDenied(error)) throw error;
  return [];
}

/** Makes the driver connect, which it does only for the first statement. */
export const ping = async (db: PgDatabase): Promise<unknown> =>
  db.execute(labelSql("connect", "select 1") as never);
