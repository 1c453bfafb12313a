import { sql } from "drizzle-orm";
import { bigint, index, type pgTable, text, uniqueIndex } from "drizzle-orm/pg-core";
import type { JobOutcome } from "../row/types.js";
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

/** The columns of the processed keys table, as types of the app's own drizzle-orm. */
export type QueueProcessedKeysColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  jobId: NotNull<BigInt53>;
  processedAt: HasDefault<NotNull<Instant>>;
  name: NotNull<Text>;
  idempotencyKey: NotNull<Text>;
  inputHash: Bytes;
  result: Json;
  expiresAt: Instant;
  deletedOutcome: Text<JobOutcome>;
  deletedJobId: BigInt53;
};

/** The table of idempotency keys whose work has been committed. */
export type QueueProcessedKeysTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueProcessedKeysColumns>
>;

/**
 * Defines the processed keys table. A row records that the work for an idempotency key was
 * committed, or that its job was deleted. The row outlives the job, so the key still deduplicates.
 */
export function defineProcessedKeysTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueProcessedKeysTable<Name> {
  const columns = {
    // A surrogate key. Without a primary key, a table published for logical replication rejects
    // deletes, and drizzle-kit 0.31 recreates a composite key on every push.
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    // No foreign key, since this row stays when the job is deleted.
    jobId: bigint("job_id", { mode: "number" }).notNull(),
    processedAt: timestamptz("processed_at").notNull().defaultNow(),
    name: text("name").notNull(),
    idempotencyKey: text("idempotency_key").notNull(),
    inputHash: bytes("input_hash"),
    result: json("result"),
    // Null if the key never expires.
    expiresAt: timestamptz("expires_at"),
    // How the job had ended, if `deleteJob` deleted it.
    deletedOutcome: text("deleted_outcome").$type<JobOutcome>(),
    // `deleted_outcome` applies only while this equals `job_id`. Release 0.4.0 leaves both columns
    // unchanged when it reuses an expired row for another job.
    deletedJobId: bigint("deleted_job_id", { mode: "number" }),
  };
  return table(tableName, columns, (key) => [
    // Not a unique constraint: when one is added, `drizzle-kit push` asks whether to truncate the
    // table.
    uniqueIndex(`${tableName}_name_key_unique`).on(key.name, key.idempotencyKey),
    // Finds the result of a job whose row has been deleted.
    index(`${tableName}_job_idx`).on(key.jobId),
    // Finds expired keys, the oldest first.
    index(`${tableName}_expires_at_idx`)
      .on(key.expiresAt, key.id)
      .where(sql`expires_at is not null`),
  ]) as unknown as QueueProcessedKeysTable<Name>;
}
