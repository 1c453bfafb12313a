/**
 * SQL that inserts a message, either on its own or within the statement that inserts its
 * subscribers.
 */

import { WAIT_FOR_STANDBY_SQL } from "../../db/connections/standby.js";
import type { Row, Statement } from "../../db/executor.js";
import { ASSERT_PASS_SQL, assertFailSql, assertSql } from "../../db/statements/sql-assert.js";
import { statement, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN, IS_STILL_OPEN_SQL } from "../../db/transactions/caller-transaction.js";
import type { InsertGuard } from "../../enqueue/insert-rows.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import { RECORD_FIRST_MESSAGE_TIME_SQL, sha256Sql } from "../../row/insert.js";

/** NOTIFY payload that informs all workers of a new message. */
export const MESSAGE_SENT_PAYLOAD = "message";

/**
 * A validated message as statement parameters. The `message` prefix avoids collisions with the job
 * parameters in the same statement.
 */
export type NewMessage = {
  readonly message: string;
  readonly messageKey: string;
  /** The message's value, as JSON text. */
  readonly messageValue: string;
  /** Omitted if the message has no idempotency key. */
  readonly messageIdempotencyKey?: string;
  /**
   * The message's key and value as JSON text, set only if it has an idempotency key. A later send
   * with the same idempotency key must match this text.
   */
  readonly messageInput?: string;
  /** Omitted if the sender has no tenant. */
  readonly messageTenant?: string;
};

/**
 * The result row of a send. Column names are single words, because postgres.js may convert their
 * case.
 */
export interface SendResult extends Row {
  /**
   * The id of the new message, if the same statement also enqueued the jobs that subscribe to it.
   */
  readonly sent?: string | null;
  /**
   * Set if an earlier message has the same idempotency key:
   *
   * - `same`, `other`: whether its key and value match this message's.
   * - `unseen`: it was committed after this statement's snapshot. A retry will see it.
   */
  readonly earlier?: "same" | "other" | "unseen" | null;
}

const RETURN_AND_NOTIFY_SQL = `returning id::text as id, (
    select count(pg_notify('{channel}', '${MESSAGE_SENT_PAYLOAD}')) from (select from {workers} where waiting and ${WORKER_IS_ALIVE} limit 1) as worker
  ) as notified, ${RECORD_FIRST_MESSAGE_TIME_SQL} as recorded`;

/** Selects the statement variant, by which optional fields the message has. */
interface MessageShape {
  readonly isKeyed: boolean;
  readonly hasTenant: boolean;
}

const columnsSql = ({ hasTenant }: MessageShape): string =>
  `name, key, value, sent_at${hasTenant ? ", tenant" : ""}`;

const valuesSql = ({ hasTenant }: MessageShape): string =>
  `$message::text, $messageKey::text, $messageValue::text::jsonb, statement_timestamp()${hasTenant ? ", $messageTenant::text" : ""}`;

/**
 * An always-true condition that makes PostgreSQL assign the transaction id before the message id.
 * `steps/sql/messages.ts` relies on that order to know which message ids can still commit.
 */
const ASSIGN_XID_SQL = "pg_current_xact_id() is not null";

/** Inserts a message without an idempotency key. Never blocks another sender. */
const keylessInsertSql = (shape: MessageShape, condition = ""): string => `
  insert into {messages} (${columnsSql(shape)})
  select ${valuesSql(shape)} where ${ASSIGN_XID_SQL}${condition} ${RETURN_AND_NOTIFY_SQL}`;

/**
 * Inserts a message with an idempotency key. Blocks while another open transaction has sent the
 * same key.
 */
const keyedInsertCtes = (shape: MessageShape, mayWrite: string): string => `
  message as materialized (
    select hash, ${mayWrite} as may_write, (
      select input_hash is not distinct from hash from {messages}
      where name = $message::text and idempotency_key = $messageIdempotencyKey::text
    ) as is_same
    from (select ${sha256Sql("$messageInput::text::jsonb")} as hash) as input
  ),
  sent as (
    insert into {messages} (${columnsSql(shape)}, idempotency_key, input_hash)
    select ${valuesSql(shape)}, $messageIdempotencyKey::text, hash from message
    where may_write and is_same is null and ${ASSIGN_XID_SQL}
    on conflict (name, idempotency_key) where idempotency_key is not null do nothing
    ${RETURN_AND_NOTIFY_SQL}
  )`;

const DUPLICATE_STATUS_SQL = `(
  select case when is_same then case when ${WAIT_FOR_STANDBY_SQL} then 'same' end
    when not is_same then 'other' when may_write and not exists (select from sent) then 'unseen' end
  from message
) as earlier`;

const getMessageShape = (message: NewMessage): MessageShape => ({
  isKeyed: "messageIdempotencyKey" in message,
  hasTenant: "messageTenant" in message,
});

const statementName = ({ isKeyed, hasTenant }: MessageShape): string =>
  `${isKeyed ? "send_keyed_message" : "send_message"}${hasTenant ? "_of_tenant" : ""}`;

const SEND_MESSAGE = statementByShape<MessageShape>(
  statementName,
  (shape) =>
    shape.isKeyed
      ? `with ${keyedInsertCtes(shape, IS_STILL_OPEN_SQL)} select ${DUPLICATE_STATUS_SQL}, ${CALL_MARK_COLUMN}`
      : keylessInsertSql(shape),
  "send_message",
);

/** Builds the statement for a message without subscribers. It returns a {@link SendResult}. */
export const sendMessage = (tables: TableNames, message: NewMessage): Statement =>
  SEND_MESSAGE(tables, getMessageShape(message), message);

export const LOST_RACE_FOR_KEY = "lost a race for a key";

/**
 * A result column that undoes the whole statement unless each subscriber was inserted or found.
 * Outside a transaction, no later statement could take the message back.
 */
const ASSERT_COMPLETE_SQL = `${assertSql(`case when exists (select from sent)
    and (select count(*) from item where known_id is null) > (select count(*) from written where id in (select id from added))
  then ${assertFailSql(LOST_RACE_FOR_KEY)} else ${ASSERT_PASS_SQL} end`)} as complete`;

/**
 * Adds the message insert to the statement that inserts its subscribers. The message is inserted
 * only if no check rejects the jobs, and the jobs only if the message is inserted. A sender
 * therefore always locks the message's idempotency key before those of the jobs.
 */
export function messageInsertGuard(
  message: NewMessage,
  commitsAtOnce: boolean,
  onRow: (row: SendResult) => void,
): InsertGuard {
  const shape = getMessageShape(message);
  const { isKeyed } = shape;
  return {
    name: `${statementName(shape)}${commitsAtOnce ? "_now" : ""}`,
    ctes: (_, mayWrite) =>
      isKeyed
        ? keyedInsertCtes(shape, mayWrite)
        : `sent as (${keylessInsertSql(shape, ` and ${mayWrite}`)})`,
    passesSql: "exists (select from sent)",
    resultColumns: `(select id from sent) as sent${isKeyed ? `, ${DUPLICATE_STATUS_SQL}` : ""}${commitsAtOnce ? `, ${ASSERT_COMPLETE_SQL}` : ""}`,
    values: message,
    wasInsertRejected(row: Row) {
      onRow(row);
      return typeof row["earlier"] === "string";
    },
  };
}

/**
 * Deletes a message inserted by the current transaction. It is uncommitted, so no other transaction
 * has seen it.
 */
export const WITHDRAW_MESSAGE = statement(
  "withdraw_message",
  `with undone as (delete from {messages} where id = $id::text::bigint and ${IS_STILL_OPEN_SQL})
  select ${CALL_MARK_COLUMN}`,
);
