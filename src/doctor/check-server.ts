import type { Finding } from "../admin/report/finding.js";
import type { ServerFacts } from "../queries/server/server-facts.js";

/** A shorter time limit may also end normal statements. */
const SHORT_TIMEOUT_MS = 5_000;

/** Checks whether the server, and the connection to it, are fit for a queue. */
export function checkServer(server: ServerFacts, isPooled: boolean): readonly Finding[] {
  const found = [
    readOnly(server),
    connections(server),
    notifications(server),
    isPooled ? POOLED : undefined,
    statementTimeout(server),
    hiddenSessions(server),
  ];
  return found.filter((finding) => finding !== undefined);
}

const POOLED: Finding = {
  level: "hint",
  check: "pooler",
  fact: "The way to this database leads through a pooler that shares sessions.",
  remedy:
    "Workers behind it find new jobs by polling, and are not listed here. With a direct connection they start new jobs at once.",
};

function readOnly({ isReadOnly }: ServerFacts): Finding | undefined {
  if (!isReadOnly) return undefined;
  return {
    level: "error",
    check: "read_only",
    fact: "This server takes no writes, so nothing can be enqueued or run.",
    remedy:
      "If it is a standby, connect to the primary. Otherwise default_transaction_read_only is on for the server, this database or this role: switch it off there. Workers wait, and go on by themselves.",
  };
}

function connections({ connections: used, maxConnections }: ServerFacts): Finding | undefined {
  if (used < 0.9 * maxConnections) return undefined;
  return {
    level: "warning",
    check: "connections",
    fact: `${used} of ${maxConnections} connections are taken: workers that lose theirs may not come back.`,
    remedy:
      "Make the apps' pools smaller, or raise max_connections. A worker takes three beside its pool.",
  };
}

function notifications({ notificationQueueUsage: usage }: ServerFacts): Finding | undefined {
  if (usage < 0.5) return undefined;
  return {
    level: "warning",
    check: "notifications",
    fact: `The server's queue of notifications is ${Math.round(100 * usage)} % full: once it is full, whatever notifies fails, enqueues too.`,
    remedy:
      "A session that listens is in a transaction that does not end, of any database: end the oldest ones in pg_stat_activity.",
  };
}

function statementTimeout({ statementTimeoutMs: limitMs }: ServerFacts): Finding | undefined {
  if (limitMs === 0 || limitMs >= SHORT_TIMEOUT_MS) return undefined;
  return {
    level: "hint",
    check: "statement_timeout",
    fact: `Statements of this role end after ${limitMs} ms, those in commit and enqueueMany too.`,
    remedy: "If the app uses this role: alter role … set statement_timeout = '30s';",
  };
}

function hiddenSessions({ hiddenSessions: hidden }: ServerFacts): Finding | undefined {
  if (hidden === 0) return undefined;
  return {
    level: "hint",
    check: "privileges",
    fact: `This role may not see ${hidden} sessions of other roles, so transactions that they hold open are not found.`,
    remedy: "grant pg_read_all_stats to this role, or look with another one.",
  };
}
