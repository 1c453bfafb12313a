import { sql } from "drizzle-orm";
import { bigint, index, integer, jsonb, type pgTable, text } from "drizzle-orm/pg-core";
import {
  type BigIntList,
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
  maxKeyStarts: Int;
  keyPerMs: Int;
  pendingKeyStarts: Json;
  ofQueue: Text;
  limitKey: Text;
  heldUntil: Instant;
  keyStarts: BigIntList;
};

/** The limits table. */
export type QueueLimitsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueLimitsColumns>
>;

/**
 * Defines the limits table, with a row for each queue that has a limit. Every claim from that queue
 * locks the row. It is a table of its own since it changes with every start.
 *
 * A row with `limit_key` is a hold, or has the starts of one limit key. Its `queue` is a random name.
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
    // How many jobs of each limit key may start in how many milliseconds.
    maxKeyStarts: integer("max_key_starts"),
    keyPerMs: integer("key_per_ms"),
    // The starts of limit keys whose handlers may not have been called yet.
    pendingKeyStarts: jsonb("pending_key_starts"),
    // What a hold or the starts are of. The empty limit key stands for the whole queue.
    ofQueue: text("of_queue"),
    limitKey: text("limit_key"),
    heldUntil: instant("held_until"),
    // When jobs of the limit key were started in the last `per_ms`, in microseconds since 1970, ascending.
    keyStarts: bigint("key_starts", { mode: "number" }).array(),
  };
  return table(tableName, columns, (limit) => [
    // With the time before the queue, a claim reads no hold of a queue that has ended.
    index(`${tableName}_key_idx`)
      .on(limit.limitKey, limit.heldUntil, limit.ofQueue)
      .where(sql`limit_key is not null`),
  ]) as unknown as QueueLimitsTable<Name>;
}

/** The columns of the controls table, as types of the app's own drizzle-orm. */
export type QueueControlsColumns = {
  queue: PrimaryKey<Text>;
  pausedAt: Instant;
  ofQueue: Text;
  limitKey: Text;
  limits: Json;
};

/** The controls table. */
export type QueueControlsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueControlsColumns>
>;

/**
 * Defines the controls table, which holds what operators have set. Each claim reads it, and no worker writes it.
 *
 * A queue has a row while it is paused. A row with `limits` is an override, and its `queue` is `{queue,limit key}`.
 */
export function defineControlsTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueControlsTable<Name> {
  const columns = {
    queue: text("queue").primaryKey(),
    // When the queue was paused. Null if it is not paused.
    pausedAt: instant("paused_at"),
    // What an override is of. The empty limit key stands for the whole queue.
    ofQueue: text("of_queue"),
    limitKey: text("limit_key"),
    // What `setLimit` was given.
    limits: jsonb("limits"),
  };
  return table(tableName, columns, (control) => [
    // Claims find the paused queues without reading the overrides.
    index(`${tableName}_paused_idx`).on(control.queue).where(sql`paused_at is not null`),
  ]) as unknown as QueueControlsTable<Name>;
}
