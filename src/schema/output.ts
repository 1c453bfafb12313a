import { bigint, boolean, integer, type pgTable, text, uniqueIndex } from "drizzle-orm/pg-core";
import {
  type BigInt53,
  type HasDefault,
  type Identity,
  type Instant,
  type Int,
  instant,
  type NotNull,
  type PrimaryKey,
  type Text,
} from "./portable-columns.js";

/** The columns of the output table, in terms of the app's own drizzle-orm. */
export type QueueOutputColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  jobId: NotNull<BigInt53>;
  jobCreatedAt: NotNull<Instant>;
  writtenAt: HasDefault<NotNull<Instant>>;
  leaseVersion: NotNull<Int>;
  number: NotNull<Int>;
  chunksFrom: Int;
  chunkCount: NotNull<Int>;
  isCut: NotNull<ReturnType<typeof boolean>>;
  chunks: Text;
  log: Text;
  notes: Text;
};

/** The output table. */
export type QueueOutputTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueOutputColumns>
>;

/**
 * Defines the output table: what handlers have written to `output` and `log`, in a row for each flush. Only apps that
 * use these need it. Rows never change, and workers delete them after the job's own, or to bound those of a function that
 * restarts (ADR 0059).
 */
export function defineOutputTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueOutputTable<Name> {
  const columns = {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    // No foreign key, as in the steps table.
    jobId: bigint("job_id", { mode: "number" }).notNull(),
    // The job's `created_at`, which tells it from a later job of the same id.
    jobCreatedAt: instant("job_created_at").notNull(),
    writtenAt: instant("written_at").notNull().defaultNow(),
    leaseVersion: integer("lease_version").notNull(),
    // Counts the rows of one run, from 0.
    number: integer("number").notNull(),
    // The row's chunks replace those of the job from this index on. Null: it has only lines of the log.
    chunksFrom: integer("chunks_from"),
    chunkCount: integer("chunk_count").notNull(),
    // Whether chunks are left out, since the output has reached its limit.
    isCut: boolean("is_cut").notNull(),
    // Two JSON arrays. They are texts, since jsonb refuses a NUL and half of a surrogate pair.
    chunks: text("chunks"),
    log: text("log"),
    // JSON for later runs of the job: which step has written which chunks. A run's first row may name the tenant.
    notes: text("notes"),
  };
  return table(tableName, columns, (row) => [
    uniqueIndex(`${tableName}_number_unique`).on(
      row.jobId,
      row.jobCreatedAt,
      row.leaseVersion,
      row.number,
    ),
  ]) as unknown as QueueOutputTable<Name>;
}
