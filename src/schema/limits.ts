import { sql } from "drizzle-orm";
import { bigint, index, integer, jsonb, type pgTable, text } from "drizzle-orm/pg-core";
import {
  type BigIntList,
  type HasDefault,
  type Instant,
  type Int,
  type Json,
  type NotNull,
  type PrimaryKey,
  type Text,
  timestamptz,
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
  retention: Json;
};

/** The table that tracks the usage of concurrency limits and rate limits. */
export type QueueLimitsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueLimitsColumns>
>;

/**
 * Defines the limits table, which tracks how much of each concurrency or rate limit is in use. Each
 * limited queue has one row, which every claim from that queue locks. It is a separate table
 * because it changes on every job start.
 *
 * Rows in which `limit_key` is set are a second kind. They store either a temporary block requested
 * by `SnoozeJob`, or the recent start times of one key. Their primary key, `queue`, is a random
 * string.
 */
export function defineLimitUsageTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueLimitsTable<Name> {
  const columns = {
    queue: text("queue").primaryKey(),
    // A copy of the limits configured on the last worker that claimed from this queue. Used to
    // explain to operators why a job is waiting.
    maxRunning: integer("max_running"),
    maxStarts: integer("max_starts"),
    perMs: integer("per_ms"),
    // The ids of started jobs. The jobs table determines which of them are still running.
    running: jsonb("running").$type<number[]>().notNull().default([]),
    // When jobs were started in the last `per_ms`, in microseconds since 1970.
    starts: jsonb("starts").$type<number[]>().notNull().default([]),
    // The maximum number of running jobs per limit key.
    maxPerKey: integer("max_per_key"),
    // The round-robin position: the limit key served last at each priority. The next claim starts
    // after that key.
    turns: jsonb("turns").$type<Record<string, string>>().notNull().default({}),
    // A job counts against the rate limit from its claim, but its handler starts slightly later.
    // This tracks the jobs in between. Each key is a claim time from `starts`, and its value is the
    // deadline for starting the handler.
    pendingStarts: jsonb("pending_starts").$type<Record<string, number>>().notNull().default({}),
    // The per-key rate limit: at most `max_key_starts` job starts every `key_per_ms`.
    maxKeyStarts: integer("max_key_starts"),
    keyPerMs: integer("key_per_ms"),
    // Records claimed jobs that already count against a per-key rate limit, although their handlers
    // may not have been called yet.
    pendingKeyStarts: jsonb("pending_key_starts"),
    // The queue that this row applies to. Set only on rows that store `held_until` (a temporary
    // block on claims) or `key_starts`. `limit_key` narrows the row to one group of jobs, and is
    // empty for the whole queue.
    ofQueue: text("of_queue"),
    limitKey: text("limit_key"),
    heldUntil: timestamptz("held_until"),
    // When jobs of the limit key were started in the last `per_ms`, in microseconds since 1970,
    // ascending.
    keyStarts: bigint("key_starts", { mode: "number" }).array(),
    // The retention settings that workers share. Set only in the row whose `queue` is empty.
    retention: jsonb("retention"),
  };
  return table(tableName, columns, (limit) => [
    // Finds the queues and keys whose claims are temporarily blocked. `held_until` comes before
    // `of_queue`, so that the scan can skip expired blocks.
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
  pausedJob: Text;
  jobPausedAt: Instant;
};

/** The table of the pauses and limit overrides that operators have set. */
export type QueueControlsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueControlsColumns>
>;

/**
 * Defines the controls table, in which operators pause queues or job names and override limits.
 * Every claim reads it, and workers never write it.
 *
 * A paused queue has a row under its name. An override has a row in which `limits` is set. Its
 * primary key, `queue`, is the string `{queue,limit key}`. A paused job name has a row in which
 * `paused_job` is set, under the key `{"",name}`.
 */
export function defineOverridesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueControlsTable<Name> {
  const columns = {
    queue: text("queue").primaryKey(),
    // When the queue was paused. Null if it is not paused.
    pausedAt: timestamptz("paused_at"),
    // In a row written by `setLimit`: the queue and limit key whose limits it overrides. An empty
    // limit key means the whole queue.
    ofQueue: text("of_queue"),
    limitKey: text("limit_key"),
    // The limits passed to `setLimit`.
    limits: jsonb("limits"),
    // In a row written by `pauseJobs`: the job name, and when it was paused.
    pausedJob: text("paused_job"),
    jobPausedAt: timestamptz("job_paused_at"),
  };
  return table(tableName, columns, (control) => [
    // Lets workers find the paused queues without reading the rows that store `setLimit` overrides.
    index(`${tableName}_paused_idx`).on(control.queue).where(sql`paused_at is not null`),
    index(`${tableName}_paused_job_idx`).on(control.pausedJob).where(sql`paused_job is not null`),
  ]) as unknown as QueueControlsTable<Name>;
}
