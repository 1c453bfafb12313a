import { integer, jsonb, type pgTable, text } from "drizzle-orm/pg-core";
import {
  type HasDefault,
  type Instant,
  type Int,
  instant,
  type Json,
  type NotNull,
  type PrimaryKey,
  type Text,
} from "./portable-columns.js";

/** The columns of the limits table, as types of the app's own drizzle-orm. */
export type QueueLimitsColumns = {
  queue: PrimaryKey<Text>;
  maxRunning: Int;
  maxStarts: Int;
  perMs: Int;
  running: HasDefault<NotNull<Json<number[]>>>;
  starts: HasDefault<NotNull<Json<number[]>>>;
  maxPerKey: Int;
  turns: HasDefault<NotNull<Json<Record<string, string>>>>;
  pendingStarts: HasDefault<NotNull<Json<Record<string, number>>>>;
};

/** The limits table. */
export type QueueLimitsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueLimitsColumns>
>;

/**
 * Defines the limits table, with a row for each queue that has a limit. Every claim from that queue
 * locks the row. It is a table of its own since it changes with every start.
 */
export function defineLimitsTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueLimitsTable<Name> {
  const columns = {
    queue: text("queue").primaryKey(),
    // The limit of the worker that claimed last. It is stored to explain why a job waits.
    maxRunning: integer("max_running"),
    maxStarts: integer("max_starts"),
    perMs: integer("per_ms"),
    // The ids of started jobs. Their own rows say whether they still run.
    running: jsonb("running").$type<number[]>().notNull().default([]),
    // When jobs were started in the last `per_ms`, in microseconds since 1970.
    starts: jsonb("starts").$type<number[]>().notNull().default([]),
    // How many jobs of each limit key may run.
    maxPerKey: integer("max_per_key"),
    // The limit key that had the last turn, for each priority. The next claim begins behind it.
    turns: jsonb("turns").$type<Record<string, string>>().notNull().default({}),
    // The times in `starts` whose handlers may not have been called yet, each with the latest time of that call.
    pendingStarts: jsonb("pending_starts").$type<Record<string, number>>().notNull().default({}),
  };
  return table(tableName, columns) as unknown as QueueLimitsTable<Name>;
}

/** The columns of the controls table, as types of the app's own drizzle-orm. */
export type QueueControlsColumns = {
  queue: PrimaryKey<Text>;
  pausedAt: Instant;
};

/** The controls table. */
export type QueueControlsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueControlsColumns>
>;

/**
 * Defines the controls table, which holds paused queues. A queue has a row only while it is paused.
 * Each claim reads this table.
 */
export function defineControlsTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueControlsTable<Name> {
  const columns = {
    queue: text("queue").primaryKey(),
    // When the queue was paused. Null if it is not paused.
    pausedAt: instant("paused_at"),
  };
  return table(tableName, columns) as unknown as QueueControlsTable<Name>;
}
