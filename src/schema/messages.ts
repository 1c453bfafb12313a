import { sql } from "drizzle-orm";
import { bigint, index, type pgTable, text, uniqueIndex } from "drizzle-orm/pg-core";
import {
  type BigInt53,
  type Bytes,
  bytes,
  type HasDefault,
  type Identity,
  type Instant,
  type Json,
  json,
  type NotNull,
  type PrimaryKey,
  type Text,
  timestamptz,
} from "./portable-columns.js";

/** The columns of the messages table, in terms of the app's own drizzle-orm. */
export type QueueMessagesColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  sentAt: HasDefault<NotNull<Instant>>;
  deliveredAt: Instant;
  name: NotNull<Text>;
  key: NotNull<Text>;
  value: NotNull<Json>;
  idempotencyKey: Text;
  inputHash: Bytes;
  tenant: Text;
};

/** The messages table. */
export type QueueMessagesTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueMessagesColumns>
>;

/**
 * Defines the messages table: messages that the app sent to jobs that wait for them now or may wait
 * later.
 *
 * There is no unique index on name and key, because concurrent senders of the same key would block
 * each other.
 */
export function defineMessagesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueMessagesTable<Name> {
  const columns = {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    sentAt: timestamptz("sent_at").notNull().defaultNow(),
    // When a worker woke the jobs waiting for this message. Null until a worker has processed the
    // message.
    deliveredAt: timestamptz("delivered_at"),
    name: text("name").notNull(),
    key: text("key").notNull(),
    value: json("value").notNull(),
    idempotencyKey: text("idempotency_key"),
    // A hash of the message's content, to detect an idempotency key reused for a different message.
    inputHash: bytes("input_hash"),
    // The sender's tenant. If null, jobs of any tenant can receive the message.
    tenant: text("tenant"),
  };
  return table(tableName, columns, (message) => [
    // Finds the oldest message with a given name and key.
    index(`${tableName}_name_key_idx`).on(message.name, message.key, message.id),
    // Skips the messages that were sent before a job began.
    index(`${tableName}_sent_idx`).on(message.name, message.key, message.sentAt),
    // Finds undelivered messages.
    index(`${tableName}_new_idx`).on(message.id).where(sql`delivered_at is null`),
    uniqueIndex(`${tableName}_idempotency_unique`)
      .on(message.name, message.idempotencyKey)
      .where(sql`idempotency_key is not null`),
  ]) as unknown as QueueMessagesTable<Name>;
}
