import { bareSql } from "../../../test/support/bare-sql.js";

/** One complete message of the PostgreSQL wire protocol. */
export interface Message {
  /** The type byte as a letter. Empty for the startup message, which has none. */
  readonly type: string;
  readonly bytes: Buffer;
}

/** Splits a byte stream into messages, buffering incomplete ones. */
export interface MessageParser {
  push(chunk: Buffer): Message[];
}

/** @param startsUntyped True for the client's stream, whose startup message has no type byte. */
export function createMessageParser(startsUntyped: boolean): MessageParser {
  let rest: Buffer = Buffer.alloc(0);
  let isFirst = startsUntyped;
  return {
    push(chunk) {
      rest = rest.length === 0 ? chunk : Buffer.concat([rest, chunk]);
      const messages: Message[] = [];
      let at = 0;
      for (;;) {
        const head = isFirst ? 0 : 1;
        if (rest.length - at < head + 4) break;
        const length = head + rest.readUInt32BE(at + head);
        if (rest.length - at < length) break;
        const type = isFirst ? "" : String.fromCharCode(rest[at] ?? 0);
        messages.push({ type, bytes: rest.subarray(at, at + length) });
        at += length;
        isFirst = false;
      }
      rest = rest.subarray(at);
      return messages;
    },
  };
}

/** Reads `application_name` from a startup message. */
export function applicationName({ bytes }: Message): string {
  const parts = bytes.toString("utf8", 8).split("\0");
  const index = parts.indexOf("application_name");
  return index === -1 ? "unknown" : (parts[index + 1] ?? "unknown");
}

/** Returns the SQL of a Query or Parse message. */
export function extractSentSql({ type, bytes }: Message): string | undefined {
  if (type === "Q") return bytes.toString("utf8", 5, bytes.length - 1);
  if (type !== "P") return undefined;
  const nameEnd = bytes.indexOf(0, 5);
  return bytes.toString("utf8", nameEnd + 1, bytes.indexOf(0, nameEnd + 1));
}

/** Returns the message's SQL in the form that patterns match, which is the same for every release. */
export function extractSql(message: Message): string | undefined {
  const sql = extractSentSql(message);
  return sql && bareSql(sql);
}

/** Whether the message is Query or Execute. */
export const isRequest = ({ type }: Message): boolean => type === "Q" || type === "E";

/** Whether the message's SQL contains COMMIT. */
export const isCommit = (message: Message): boolean =>
  /(^|;)\s*commit\b/i.test(extractSql(message) ?? "");

export const isReadyForQuery = ({ type }: Message): boolean => type === "Z";
