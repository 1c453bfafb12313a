import { sql } from "drizzle-orm";
import { bigint, index, integer, type pgTable, text, uniqueIndex } from "drizzle-orm/pg-core";
import {
  type BigInt53,
  type HasDefault,
  type Identity,
  type Instant,
  type Int,
  instant,
  type Json,
  json,
  type NotNull,
  type PrimaryKey,
  type Text,
} from "./portable-columns.js";

/** The columns of the schedules table, as types of the app's own drizzle-orm. */
export type QueueSchedulesColumns = {
  name: PrimaryKey<Text>;
  lastDueAt: NotNull<Instant>;
  nextDueAt: Instant;
  lastJobId: BigInt53;
  pausedAt: Instant;
};

/** The schedules table. */
export type QueueSchedulesTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueSchedulesColumns>
>;

/**
 * Defines the schedules table, which says how far each schedule has come. The schedules themselves
 * are code. A scheduler creates the row of a new schedule.
 */
export function defineSchedulesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueSchedulesTable<Name> {
  const columns = {
    name: text("name").primaryKey(),
    // All occurrences up to this time were enqueued or skipped. It advances in the transaction that
    // enqueues.
    lastDueAt: instant("last_due_at").notNull(),
    // The next occurrence, as the last scheduler has calculated it, for lists. Null if there is
    // none.
    nextDueAt: instant("next_due_at"),
    // No foreign key, since this stays when the job is deleted.
    lastJobId: bigint("last_job_id", { mode: "number" }),
    // When the schedule was paused. Null if it is not paused.
    pausedAt: instant("paused_at"),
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
};

/** The user schedules table. */
export type QueueUserSchedulesTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueUserSchedulesColumns>
>;

/** Defines the user schedules table: what `queue.schedule` has stored, and how far each schedule has come. */
export function defineUserSchedulesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueUserSchedulesTable<Name> {
  const columns = {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    // All occurrences up to this time were enqueued or skipped.
    lastDueAt: instant("last_due_at").notNull(),
    // The next occurrence or, after an error, the next try. Null if there is none, and during a pause.
    nextDueAt: instant("next_due_at"),
    // No foreign key, since this stays when the job is deleted.
    lastJobId: bigint("last_job_id", { mode: "number" }),
    // How many tries in a row have errored.
    errors: integer("errors").notNull().default(0),
    // The name of the job.
    name: text("name").notNull(),
    key: text("key").notNull(),
    cron: text("cron").notNull(),
    timeZone: text("time_zone").notNull(),
    // The other options of `queue.schedule`.
    settings: json("settings").notNull(),
    payload: json("payload").notNull(),
    lastError: text("last_error"),
    // When the schedule was paused. Null if it is not paused.
    pausedAt: instant("paused_at"),
  };
  return table(tableName, columns, (schedule) => [
    uniqueIndex(`${tableName}_name_key_unique`).on(schedule.name, schedule.key),
    // By name first, so that a scheduler reads nothing of jobs that it does not know.
    index(`${tableName}_due_idx`).on(schedule.name, schedule.nextDueAt),
    index(`${tableName}_errored_idx`).on(schedule.name, schedule.id).where(sql`errors > 0`),
  ]) as unknown as QueueUserSchedulesTable<Name>;
}
