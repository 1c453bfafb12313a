import { extractSql, type Message } from "./frames.js";

/** Tracks a connection's current statement from its Query, Parse and Bind messages. */
export interface StatementReader {
  read(message: Message): void;
  /** The current statement's label: its prepared name, or else the start of its SQL. */
  current(): string;
  /** The current statement's full SQL. */
  text(): string;
  /** Whether the current statement is a named prepared statement. */
  isPrepared(): boolean;
}

interface Statement {
  readonly label: string;
  readonly text: string;
  readonly name?: string;
}

const UNKNOWN: Statement = { label: "unknown", text: "" };

/** A SQL prefix of this length is enough to distinguish the statements. */
const LABEL_LENGTH = 60;

/** Creates a reader for one connection's messages to the server. */
export function createStatementReader(): StatementReader {
  const prepared = new Map<string, Statement>();
  let current: Statement = UNKNOWN;
  return {
    read(message) {
      const sql = extractSql(message);
      if (message.type === "Q") current = { label: labelFromSql(sql ?? ""), text: sql ?? "" };
      if (message.type === "P") {
        const name = readCString(message.bytes, 5);
        const text = sql ?? "";
        const label = UNSTABLE_NAME_PATTERN.test(name)
          ? labelFromSql(text)
          : labelFromName(name, text);
        prepared.set(name, { label, text, name });
      }
      // A Bind names its portal first, then the statement.
      if (message.type === "B") {
        const name = readCString(message.bytes, message.bytes.indexOf(0, 5) + 1);
        current = prepared.get(name) ?? UNKNOWN;
      }
    },
    current: () => current.label,
    text: () => current.text,
    isPrepared: () => Boolean(current.name),
  };
}

/**
 * Statements on the app's pool are unnamed or have a random suffix, and postgres.js invents its own
 * names. These are labelled by SQL.
 */
const UNSTABLE_NAME_PATTERN = /^(?!drizzle_queue_)|_[0-9a-f]{8}$/;

/**
 * Long statement names end in a hash. Restores the `_successors` suffix, which crash points match.
 */
function labelFromName(name: string, text: string): string {
  const label = name.replace("drizzle_queue_", "");
  const hasLostPart = text.includes("successor_job as") && !label.includes("_successors");
  return hasLostPart ? `${label}_successors` : label;
}

const labelFromSql = (sql: string): string =>
  sql.replaceAll(/\s+/g, " ").trim().toLowerCase().slice(0, LABEL_LENGTH);

const readCString = (bytes: Buffer, from: number): string =>
  bytes.toString("utf8", from, bytes.indexOf(0, from));
