/** The statements that send a message: alone, or as a gate of the batch that inserts its subscribers. */
import type { Row, Statement } from "../../db/executor.js";
import { statement, statementByShape } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { Gate } from "../../enqueue/insert-rows.js";
import { IS_ALIVE } from "../../enqueue/wake.js";
import { hashOf, NOTE_FIRST_SENT } from "../../row/insert.js";

/** The payload of a notification that is for every worker: a message was sent. */
export const MESSAGE_SENT = "message";

/** A message that was checked, as the values of a statement. Their names differ from those of a job's values. */
export type NewMessage = {
  readonly message: string;
  readonly messageKey: string;
  /** JSON text. */
  readonly messageValue: string;
  /** Left out if the message has no idempotency key. */
  readonly messageIdempotencyKey?: string;
  /** JSON text of what a duplicate must repeat. Only with an idempotency key. */
  readonly messageInput?: string;
  /** Left out if the sender has no tenant. */
  readonly messageTenant?: string;
};

/** What a statement answers of a message. Each column is one word, since postgres.js may rename columns. */
export interface SendAnswer {
  /** The id of the new message, if a gate has inserted one. */
  readonly sent?: string | null;
  /**
   * Set if an earlier message has the idempotency key:
   *
   * - `same`, `other`: its input is the same, or another.
   * - `unseen`: its transaction has committed while the statement waited. The next statement sees it.
   */
  readonly earlier?: "same" | "other" | "unseen" | null;
}

const RETURNING = `returning id::text as id, (
    select count(pg_notify('{channel}', '${MESSAGE_SENT}')) from (select from {workers} where waiting and ${IS_ALIVE} limit 1) as worker
  ) as told, ${NOTE_FIRST_SENT} as noted`;

/** Which of the optional values a message has. */
interface MessageShape {
  readonly isKeyed: boolean;
  readonly hasTenant: boolean;
}

const columnsOf = ({ hasTenant }: MessageShape): string =>
  `name, key, value, sent_at${hasTenant ? ", tenant" : ""}`;

const valuesOf = ({ hasTenant }: MessageShape): string =>
  `$message::text, $messageKey::text, $messageValue::text::jsonb, statement_timestamp()${hasTenant ? ", $messageTenant::text" : ""}`;

/** The transaction gets its number before the message gets its id. The mark in `steps/messages-sql.ts` relies on that. */
const HAS_NUMBER = "pg_current_xact_id() is not null";

/** A plain insert, which nobody waits for. */
const insertKeyless = (shape: MessageShape, condition = ""): string => `
  insert into {messages} (${columnsOf(shape)})
  select ${valuesOf(shape)} where ${HAS_NUMBER}${condition} ${RETURNING}`;

/** This insert waits for an open transaction that has sent the same idempotency key. */
const keyedParts = (shape: MessageShape, mayWrite: string): string => `
  message as materialized (
    select hash, ${mayWrite} as may_write, (
      select input_hash is not distinct from hash from {messages}
      where name = $message::text and idempotency_key = $messageIdempotencyKey::text
    ) as is_same
    from (select ${hashOf("$messageInput::text::jsonb")} as hash) as input
  ),
  sent as (
    insert into {messages} (${columnsOf(shape)}, idempotency_key, input_hash)
    select ${valuesOf(shape)}, $messageIdempotencyKey::text, hash from message
    where may_write and is_same is null and ${HAS_NUMBER}
    on conflict (name, idempotency_key) where idempotency_key is not null do nothing
    ${RETURNING}
  )`;

const EARLIER = `(
  select case when is_same then 'same' when not is_same then 'other' when may_write and not exists (select from sent) then 'unseen' end
  from message
) as earlier`;

const shapeOf = (message: NewMessage): MessageShape => ({
  isKeyed: "messageIdempotencyKey" in message,
  hasTenant: "messageTenant" in message,
});

const nameOf = ({ isKeyed, hasTenant }: MessageShape): string =>
  `${isKeyed ? "send_keyed_message" : "send_message"}${hasTenant ? "_of_tenant" : ""}`;

const SEND_MESSAGE = statementByShape<MessageShape>(nameOf, (shape) =>
  shape.isKeyed ? `with ${keyedParts(shape, "true")} select ${EARLIER}` : insertKeyless(shape),
);

/** Makes the statement for a message without subscribers. It answers a {@link SendAnswer}. */
export const sendMessage = (tables: TableNames, message: NewMessage): Statement =>
  SEND_MESSAGE(tables, shapeOf(message), message);

/**
 * The gate that inserts a message with its subscribers. The message is inserted if nothing refuses the jobs, and the
 * jobs are inserted if the message is. So a sender takes the message's idempotency key before those of the jobs.
 */
export function messageGate(message: NewMessage, onAnswer: (answer: SendAnswer) => void): Gate {
  const shape = shapeOf(message);
  const { isKeyed } = shape;
  return {
    name: nameOf(shape),
    parts: (_, mayWrite) =>
      isKeyed
        ? keyedParts(shape, mayWrite)
        : `sent as (${insertKeyless(shape, ` and ${mayWrite}`)})`,
    isOpen: "exists (select from sent)",
    answer: `(select id from sent) as sent${isKeyed ? `, ${EARLIER}` : ""}`,
    values: message,
    stops(row: Row) {
      onAnswer(row);
      return typeof row["earlier"] === "string";
    },
  };
}

/** Deletes a message that this transaction has inserted. It is still open, so no other transaction has seen it. */
export const WITHDRAW_MESSAGE = statement(
  "withdraw_message",
  "delete from {messages} where id = $id::text::bigint",
);
