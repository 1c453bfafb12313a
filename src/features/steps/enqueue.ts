/** `queue.send`, which sends a message to the jobs that wait for it. */
import {
  drizzleExecutor,
  isTransaction,
  type PgExecutor,
  type RequireTx,
} from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobKey } from "../../define/job-definition.js";
import { type MessageInput, type MessageMap, messageSchema } from "../../define/messages.js";
import { parseMessage } from "../../define/parse-payload.js";
import { messageKeyOf } from "../../enqueue/options.js";
import { IS_ALIVE } from "../../enqueue/wake.js";
import { QueueError } from "../../errors.js";
import { NOTE_FIRST_SENT } from "../../row/insert.js";

/** The way to send messages to jobs that wait. */
export interface SendMessage<S extends MessageMap> {
  /**
   * Sends a message as part of the caller's transaction: the jobs that wait for this name and key with `step.waitFor`
   * hear it once that is committed. A job that waits later hears it too, if it was enqueued before, or in the same transaction.
   *
   * It waits for nobody's lock, and works in every isolation level.
   *
   * @throws {QueueError} `INVALID_PAYLOAD` or `INVALID_OPTION` before any SQL; `NOT_A_TRANSACTION` when `tx` is a database.
   * @example
   * await db.transaction((tx) => queue.send(tx, "approved", userId, { by: "ada" }));
   */
  readonly send: <T extends PgExecutor, N extends keyof S & string>(
    tx: T & RequireTx<T>,
    message: N,
    key: JobKey,
    value: MessageInput<S[N]>,
  ) => Promise<void>;
}

/** Makes `send`, which awaits nothing before its statement is sent. */
export function createSend<S extends MessageMap>(
  tables: TableNames,
  messages: S,
  maxPayloadBytes: number,
): SendMessage<S>["send"] {
  return async (tx: PgExecutor, name: string, givenKey: JobKey, given: unknown) => {
    if (!isTransaction(tx))
      throw new QueueError(
        "NOT_A_TRANSACTION",
        "send() needs the `tx` of db.transaction(async (tx) => …).",
      );
    const schema = messageSchema(messages, name);
    const key = messageKeyOf(`Message "${name}": key`, givenKey);
    const value = parseMessage(name, schema, given, maxPayloadBytes);
    await drizzleExecutor(tx).run(SEND_MESSAGE(tables, { name, key, value }));
  };
}

/** The payload of a notification that is for every worker: a message was sent. */
export const MESSAGE_SENT = "message";

/** The statement that sends a message: a plain insert, which nobody waits for. */
export const SEND_MESSAGE = statement(
  "send_message",
  `insert into {messages} (name, key, value, sent_at)
      select $name::text, $key::text, $value::text::jsonb, statement_timestamp()
      -- The transaction gets its number before the message gets its id. The mark in messages-sql.ts relies on that.
      where pg_current_xact_id() is not null
      returning id::text as id, (
        select count(pg_notify('{channel}', '${MESSAGE_SENT}')) from (select from {workers} where waiting and ${IS_ALIVE} limit 1) as worker
      ) as told, ${NOTE_FIRST_SENT} as noted`,
);
