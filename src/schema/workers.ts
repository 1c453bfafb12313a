import { boolean, integer, type pgTable, text } from "drizzle-orm/pg-core";
import {
  type HasDefault,
  type Instant,
  type Int,
  type NotNull,
  type PrimaryKey,
  type Text,
  type TextList,
  timestamptz,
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
  tableFormat: Int;
};

/** The workers table. */
export type QueueWorkersTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueWorkersColumns>
>;

/**
 * Defines the workers table: the running workers, and whether an enqueue should notify them. It has
 * few rows and every enqueue reads them all, so it needs no secondary index.
 */
export function defineWorkersTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueWorkersTable<Name> {
  const columns = {
    // `host:pid:random`, the same as a job's `locked_by`.
    id: text("id").primaryKey(),
    // The queues that the worker serves, including paused ones.
    queues: text("queues").array().notNull(),
    names: text("names").array().notNull(),
    // Whether the worker is idle, so that it wants a notification for each new job.
    waiting: boolean("waiting").notNull().default(false),
    pollIntervalMs: integer("poll_interval_ms").notNull(),
    startedAt: timestamptz("started_at").notNull().defaultNow(),
    // The worker's last heartbeat. A worker without a recent heartbeat is considered dead.
    seenAt: timestamptz("seen_at").notNull().defaultNow(),
    // The worker's job names that define `whenCancelled`. Only cancelling one of these jobs sends a
    // notification.
    cancelNames: text("cancel_names").array(),
    // The format of the tables that the worker's release knows. Null for 0.14.0 and earlier.
    tableFormat: integer("table_format"),
  };
  return table(tableName, columns) as unknown as QueueWorkersTable<Name>;
}
