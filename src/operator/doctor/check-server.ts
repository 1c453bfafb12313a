/** `doctor` checks for the server's configuration and the connection. */

import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { chooseLevelHint, DEFAULT_LEVEL_SQL } from "../../db/transactions/default-isolation.js";
import { isStrictLevel } from "../../db/transactions/isolation-level.js";
import { epochMsToDate } from "../../row/read.js";
import type { Finding } from "./finding.js";

/** A `statement_timeout` below this value may cancel ordinary statements. */
const MIN_STATEMENT_TIMEOUT_MS = 5_000;

export function checkServer(server: ServerInfo, isPooled: boolean): readonly Finding[] {
  const { encoding, connections, maxConnections, notificationQueueUsage, isolationLevel } = server;
  const { statementTimeoutMs: limitMs, hiddenSessions: hidden } = server;
  const hasShortTimeout = limitMs > 0 && limitMs < MIN_STATEMENT_TIMEOUT_MS;
  const found: readonly (Finding | false)[] = [
    server.isReadOnly && {
      level: "error",
      check: "read_only",
      fact: "This server is read-only, so jobs cannot be enqueued or run.",
      remedy:
        "If it is a standby, connect to the primary. Otherwise, turn off default_transaction_read_only for the server, database or role. Workers resume automatically.",
    },
    encoding !== "UTF8" && {
      level: "warning",
      check: "encoding",
      fact: `This database uses the encoding ${encoding}. The queue needs UTF-8: other characters may be rejected in payloads, results and steps, and lists of jobs may fail.`,
      remedy:
        "Restore a dump of it into a database that uses UTF-8: create database … template template0 encoding 'UTF8' locale 'C';",
    },
    connections >= 0.9 * maxConnections && {
      level: "warning",
      check: "connections",
      fact: `${connections} of ${maxConnections} connections are in use. Workers may be unable to reconnect.`,
      remedy:
        "Reduce your connection pool sizes, or raise max_connections. Each worker uses three connections in addition to its pool.",
    },
    notificationQueueUsage >= 0.5 && {
      level: "warning",
      check: "notifications",
      fact: `The server's notification queue is ${Math.round(100 * notificationQueueUsage)} % full. When it fills up, every transaction that sends a notification fails, including enqueues.`,
      remedy:
        "A listening session, possibly in another database, has a long-running transaction. Find the oldest transactions in pg_stat_activity and terminate them.",
    },
    isPooled && {
      level: "hint",
      check: "pooler",
      fact: "This connection goes through a pooler that shares sessions between clients.",
      remedy:
        "Workers behind it poll for new jobs and are not listed here. Use a direct connection to start new jobs immediately. Drains need none. If the pooler supports prepared statements, as PgBouncer 1.21 does with max_prepared_statements above 0, enqueues and commits are faster with prepareBehindProxy: true in createQueue(). doctor cannot see whether you have set that.",
    },
    hasShortTimeout && {
      level: "hint",
      check: "statement_timeout",
      fact: `Statements of this role time out after ${limitMs} ms, including those in commit and enqueueMany.`,
      remedy: "If the app uses this role: alter role … set statement_timeout = '30s';",
    },
    isStrictLevel(isolationLevel) && {
      level: "hint",
      check: "isolation_level",
      fact: `Transactions of this role default to ${isolationLevel}, so workers start only with isolationLevel.`,
      remedy: chooseLevelHint(isolationLevel),
    },
    hidden > 0 && {
      level: "hint",
      check: "privileges",
      fact: `This role cannot inspect ${hidden} sessions of other roles, so their long-running transactions are detected later and reported without their state.`,
      remedy: "Grant pg_read_all_stats to this role, or run doctor as another role.",
    },
  ];
  return found.filter((finding) => finding !== false);
}

/** Settings and statistics of the server and the current session. */
export interface ServerInfo {
  readonly now: Date;
  readonly version: string;
  readonly database: string;
  readonly encoding: string;
  /** True on a standby, or if `default_transaction_read_only` is on. */
  readonly isReadOnly: boolean;
  /** Whether autovacuum runs. */
  readonly hasAutovacuum: boolean;
  /** The default `statement_timeout`. 0 means no timeout. */
  readonly statementTimeoutMs: number;
  /** The default isolation level. */
  readonly isolationLevel: string;
  readonly connections: number;
  readonly maxConnections: number;
  /** The fraction of the NOTIFY queue that is in use, from 0 to 1. */
  readonly notificationQueueUsage: number;
  /** The number of sessions in this database whose activity the connected role cannot see. */
  readonly hiddenSessions: number;
}

const defaultSettingSql = (name: string): string =>
  // Read `reset_val`, because `current_setting` would reflect a SET LOCAL in this transaction.
  `(select reset_val from pg_settings where name = '${name}')`;

const READ_SERVER_INFO = statement(
  "read_server_info",
  `
  select to_json(info)::text as info from (
    select date_part('epoch', statement_timestamp()) * 1000::float8 as now, current_setting('server_version') as version,
      current_database() as database, current_setting('server_encoding') as encoding,
      pg_is_in_recovery() or ${defaultSettingSql("default_transaction_read_only")} = 'on' as "isReadOnly",
      ${defaultSettingSql("autovacuum")} = 'on' and ${defaultSettingSql("track_counts")} = 'on' as "hasAutovacuum",
      ${defaultSettingSql("statement_timeout")}::int as "statementTimeoutMs",
      ${DEFAULT_LEVEL_SQL} as "isolationLevel",
      (select count(*) from pg_stat_activity where datname is not null and coalesce(backend_type, 'client backend') = 'client backend') as connections,
      ${defaultSettingSql("max_connections")}::int as "maxConnections",
      pg_notification_queue_usage() as "notificationQueueUsage",
      (select count(*) from pg_stat_activity where datname = current_database() and query = '<insufficient privilege>') as "hiddenSessions"
  ) as info`,
);

/** Reads server settings and statistics, without touching the app's tables. */
export async function readServerInfo(executor: Executor, tables: TableNames): Promise<ServerInfo> {
  const [row] = await executor.run(READ_SERVER_INFO(tables));
  const json: Omit<ServerInfo, "now"> & { now: number } = JSON.parse(String(row?.["info"]));
  return { ...json, now: epochMsToDate(json.now) };
}
