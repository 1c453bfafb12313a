import { boolean, integer, type pgTable, text } from "drizzle-orm/pg-core";
import {
  type HasDefault,
  type Instant,
  type Int,
  instant,
  type NotNull,
  type PrimaryKey,
  type Text,
  type TextList,
} from "./portable-columns.js";

/** The columns of the workers table, as types of the app's own drizzle-orm. */
export type QueueWorkersColumns = {
  id: PrimaryKey<Text>;
  queues: NotNull<TextList>;
  names: NotNull<TextList>;
  waiting: HasDefault<NotNull<ReturnType<typeof boolean>>>;
  pollIntervalMs: NotNull<Int>;
  startedAt: HasDefault<NotNull<Instant>>;
  seenAt: HasDefault<NotNull<Instant>>;
  cancelNames: TextList;
};

/** The workers table. */
export type QueueWorkersTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueWorkersColumns>
>;

/**
 * Defines the workers table: which workers run, and whether an enqueue should wake them. It has
 * only a few rows, which each enqueue reads, so it needs no further index.
 */
export function defineWorkersTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueWorkersTable<Name> {
  const columns = {
    // `host:pid:random`, the same as a job's `locked_by`.
    id: text("id").primaryKey(),
    // The queues for whose new jobs the worker wants a notification. Paused queues are left out.
    queues: text("queues").array().notNull(),
    names: text("names").array().notNull(),
    // Whether the worker is idle, so that it wants a notification for each new job.
    waiting: boolean("waiting").notNull().default(false),
    pollIntervalMs: integer("poll_interval_ms").notNull(),
    startedAt: instant("started_at").notNull().defaultNow(),
    // When the worker last refreshed this row. A worker that was not seen lately is taken for dead.
    seenAt: instant("seen_at").notNull().defaultNow(),
    // Those of its names that have `whenCancelled`. Only a cancel of such a job sends a notification.
    cancelNames: text("cancel_names").array(),
  };
  return table(tableName, columns) as unknown as QueueWorkersTable<Name>;
}
