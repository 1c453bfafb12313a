/** Runs an enqueue as a prepared statement on a connection of the app (ADR 0064). */
import { monotonicMs } from "../../base/time.js";
import { isUnmodifiedClient } from "../destination.js";
import { drizzleExecutor, type Executor, type PgExecutor, type Statement } from "../executor.js";
import { type Client, supportsPipelining, type WireProtocol } from "./pipeline.js";
import { discardOldPlans } from "./plan-expiry.js";
import { prepareOnPostgresJs } from "./prepare-postgres-js.js";
import { type PrepareMode, StatementCache } from "./statement-cache.js";
import { getSession } from "./wrappers.js";

/**
 * A select-list item for the backend PID. If it differs from the PID reported at login, the
 * connection goes through a proxy. So only enqueues that select this column are ever prepared.
 */
export const BACKEND_PID_COLUMN = "pg_catalog.pg_backend_pid()::text as backend";

/** Like `drizzleExecutor`, but caches query plans on busy connections, where that is safe. */
export function preparedExecutor(db: PgExecutor, mode: PrepareMode): Executor {
  const plain = drizzleExecutor(db);
  const prepared = prepareOnPostgresJs(db, plain, mode) ?? prepareOnNodePostgres(db, plain, mode);
  if (!prepared) return plain;
  return {
    run: (statement) =>
      (statement.text.includes(BACKEND_PID_COLUMN) ? prepared : plain).run(statement),
  };
}

function prepareOnNodePostgres(
  db: PgExecutor,
  plain: Executor,
  mode: PrepareMode,
): Executor | undefined {
  const { client } = getSession<Client | undefined>(db);
  if (mode === "never" || !client || !supportsPipelining(client) || !isUnmodifiedClient(client))
    return undefined;
  return {
    async run(statement) {
      const cache = StatementCache.forClient(client);
      const { shouldPrepare } = cache;
      const wire = client.connection as WireProtocol;
      const sentAtMs = monotonicMs();
      const sent = withStatementName(wire, cache, statement, () => plain.run(statement));
      const rows = await sent.catch((error: unknown) => {
        if (shouldPrepare) cache.recordError(error);
        throw error;
      });
      if (rows[0] === undefined) return rows;
      cache.recordBackend(rows[0], client.processID, mode);
      cache.recordRun(statement, sentAtMs);
      if (shouldPrepare && mode === "always") await discardOldPlans(plain, rows[0], true);
      return rows;
    },
  };
}

/**
 * We prepare a statement by patching a connection's `parse` and `bind` methods to add a statement
 * name. That works only if node-postgres calls both. This set contains the connections on which it
 * has been seen to do so.
 */
const patchableConnections = new WeakSet<WireProtocol>();

/**
 * Calls `send`, and turns the statement into a prepared statement by adding a name to its Parse and
 * Bind protocol messages. The statement stays unprepared if the driver does not write it
 * synchronously, or if a tracer changes its SQL.
 */
function withStatementName<T>(
  wire: WireProtocol,
  cache: StatementCache,
  statement: Statement,
  send: () => T,
): T {
  const original = { parse: wire.parse, bind: wire.bind };
  const restore = (): WireProtocol => Object.assign(wire, original);
  wire.parse = (parse) => {
    restore();
    if (parse.name || parse.text !== statement.text) return wire.parse(parse);
    let name = "";
    if (patchableConnections.has(wire)) name = cache.parse(wire, statement);
    else wire.parse(parse);
    wire.bind = (bind) => {
      patchableConnections.add(wire);
      restore().bind({ ...bind, statement: name });
    };
  };
  try {
    return send();
  } finally {
    restore();
  }
}
