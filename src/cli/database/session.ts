/** Reads which database a connection leads to. */
import process from "node:process";
import { drizzleExecutor, type PgExecutor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { epochMsToDate } from "../../row/read.js";
import type { SessionInfo } from "../command.js";
import { toPrintable } from "../terminal/output.js";

/** Returns undefined if the database is down, which the app's worker reports. */
export const readDatabaseName = (app: {
  readonly db: PgExecutor;
  readonly queue: { readonly tables: TableNames };
}): Promise<string | undefined> =>
  readSession(app.db, app.queue.tables).then(
    ({ database }) => database,
    () => undefined,
  );

export const announceStart = (database: string | undefined): boolean =>
  process.stderr.write(
    `Worker started${database === undefined ? "" : ` on the database ${toPrintable(database)}`}.\n`,
  );

export async function readSession(db: PgExecutor, tables: TableNames): Promise<SessionInfo> {
  const [row] = await drizzleExecutor(db).run(READ_SESSION(tables));
  return { database: String(row?.["database"]), now: epochMsToDate(Number(row?.["now"])) };
}

const READ_SESSION = statement(
  "read_session",
  "select current_database()::text as database, date_part('epoch', statement_timestamp()) * 1000::float8 as now",
);
