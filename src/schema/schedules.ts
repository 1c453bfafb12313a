import { sql } from "drizzle-orm";
import { bigint, index, integer, type pgTable, text, uniqueIndex } from "drizzle-orm/pg-core";
import {
  type BigInt53,
  type HasDefault,
  type Identity,
  type Instant,
  type Int,
  type Json,
  json,
  type NotNull,
  type PrimaryKey,
  type Text,
  timestamptz,
} from "./portable-columns.js";

/** The columns of the schedules table, as types of the app's own drizzle-orm. */
export type QueueSchedulesColumns = {
  name: PrimaryKey<Text>;
  lastDueAt: NotNull<Instant>;
  nextDueAt: Instant;
  lastJobId: BigInt53;
  pausedAt: Instant;
  cron: Text;
  timeZone: Text;
  lastManualRunAt: Instant;
};

/** The schedules table. */
export type QueueSchedulesTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueSchedulesColumns>
>;

/**
 * Defines the schedules table, which tracks the last occurrence of each schedule. The schedules
 * themselves are defined in code. A scheduler inserts the row for a new schedule.
 */
export function defineSchedulesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueSchedulesTable<Name> {
  const columns = {
    name: text("name").primaryKey(),
    // All occurrences up to this time were enqueued or skipped. Updated in the same transaction as
    // the enqueue.
    lastDueAt: timestamptz("last_due_at").notNull(),
    // The next occurrence as last computed by a scheduler, for display. Null if there is none.
    nextDueAt: timestamptz("next_due_at"),
    // No foreign key, because the schedule outlives the job.
    lastJobId: bigint("last_job_id", { mode: "number" }),
    // When the schedule was paused. Null if it is not paused.
    pausedAt: timestamptz("paused_at"),
    // The pattern and its time zone as last seen by a scheduler, to detect a change.
    cron: text("cron"),
    timeZone: text("time_zone"),
    // When an operator last ran the schedule, to recognize a repeated request.
    lastManualRunAt: timestamptz("last_manual_run_at"),
  };
  return table(tableName, columns) as unknown as QueueSchedulesTable<Name>;
}

/** The columns of the user schedules table, as types of the app's own drizzle-orm. */
export type QueueUserSchedulesColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  lastDueAt: NotNull<Instant>;
  nextDueAt: Instant;
  lastJobId: BigInt53;
  errors: HasDefault<NotNull<Int>>;
  name: NotNull<Text>;
  key: NotNull<Text>;
  cron: NotNull<Text>;
  timeZone: NotNull<Text>;
  settings: NotNull<Json>;
  payload: NotNull<Json>;
  lastError: Text;
  pausedAt: Instant;
  extendedDueAt: Instant;
  lastManualRunAt: Instant;
};

/** The user schedules table. */
export type QueueUserSchedulesTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueUserSchedulesColumns>
>;

/**
 * Defines the user schedules table: the schedules created by `queue.schedule`, each with its last
 * and next occurrence.
 */
export function defineUserSchedulesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueUserSchedulesTable<Name> {
  const columns = {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    // All occurrences up to this time were enqueued or skipped.
    lastDueAt: timestamptz("last_due_at").notNull(),
    // The next occurrence, or the retry time after an error. Null if there is none or the schedule
    // is paused.
    nextDueAt: timestamptz("next_due_at"),
    // No foreign key, because the schedule outlives the job.
    lastJobId: bigint("last_job_id", { mode: "number" }),
    // The number of consecutive failures to enqueue.
    errors: integer("errors").notNull().default(0),
    // The name of the job.
    name: text("name").notNull(),
    key: text("key").notNull(),
    cron: text("cron").notNull(),
    timeZone: text("time_zone").notNull(),
    // The options of `queue.schedule` that have no column of their own.
    settings: json("settings").notNull(),
    payload: json("payload").notNull(),
    lastError: text("last_error"),
    // When the schedule was paused. Null if it is not paused.
    pausedAt: timestamptz("paused_at"),
    // Rows stored by releases 0.6.0 to 0.13.0 have this instead of `next_due_at` if the pattern has
    // an interval, a start or an end. It is read until the row's due time next changes.
    extendedDueAt: timestamptz("extended_due_at"),
    // When an operator last ran the schedule, to recognize a repeated request.
    lastManualRunAt: timestamptz("last_manual_run_at"),
  };
  return table(tableName, columns, (schedule) => [
    uniqueIndex(`${tableName}_name_key_unique`).on(schedule.name, schedule.key),
    // `name` comes first, so that a scheduler scans only the job names that it knows.
    // Both keys are written as drizzle-kit introspects them, so that `push` finds no change.
    index(`${tableName}_next_idx`).on(sql`name`, sql`COALESCE(next_due_at, extended_due_at)`),
    // Unused, but a migration that drops it can deadlock with an app's transaction (ADR 0062).
    index(`${tableName}_due_idx`).on(schedule.name, schedule.nextDueAt),
    index(`${tableName}_errored_idx`).on(schedule.name, schedule.id).where(sql`errors > 0`),
  ]) as unknown as QueueUserSchedulesTable<Name>;
}
