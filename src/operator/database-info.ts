/** Reads where a connection leads. A worker's process uses this without loading the admin API. */
import { drizzleExecutor, type Executor, type PgExecutor } from "../db/executor.js";
import { statement } from "../db/statements/statement.js";
import type { TableNames } from "../db/table-names.js";
import { isQueueError } from "../errors.js";
import { requireInstalled } from "../row/installed.js";
import { epochMsToDate } from "../row/read.js";

export interface SessionInfo {
  readonly database: string;
  /** The current time by the database clock. */
  readonly now: Date;
}

const READ_SESSION = statement(
  "read_session",
  "select current_database()::text as database, date_part('epoch', statement_timestamp()) * 1000::float8 as now",
);

export async function readSession(executor: Executor, tables: TableNames): Promise<SessionInfo> {
  const [row] = await executor.run(READ_SESSION(tables));
  return { database: String(row?.["database"]), now: epochMsToDate(Number(row?.["now"])) };
}

interface App {
  readonly db: PgExecutor;
  readonly queue: { readonly tables: TableNames };
}

/** Returns undefined if the database is down, which the app's worker reports. */
export const readDatabaseName = ({ db, queue }: App): Promise<string | undefined> =>
  readSession(drizzleExecutor(db), queue.tables).then(
    ({ database }) => database,
    () => undefined,
  );

/** Says which tables or columns are missing. The app's worker reports any other error. */
export const describeMissingTables = ({ db, queue }: App): Promise<string | undefined> =>
  requireInstalled(drizzleExecutor(db), queue.tables, []).then(
    () => undefined,
    (error: unknown) => (isQueueError(error, "TABLES_MISSING") ? error.message : undefined),
  );
