import { bigint, integer, type pgTable, smallint, text, uniqueIndex } from "drizzle-orm/pg-core";
import {
  type BigInt53,
  type Identity,
  type Instant,
  type IntList,
  instant,
  type NotNull,
  type PrimaryKey,
  type SmallInt,
  type Text,
} from "./portable-columns.js";

/** The columns of the activity table, as types of the app's own drizzle-orm. */
export type QueueActivityColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  beginsAt: NotNull<Instant>;
  done: NotNull<BigInt53>;
  failed: NotNull<BigInt53>;
  retried: NotNull<BigInt53>;
  minutes: NotNull<SmallInt>;
  queue: NotNull<Text>;
  name: NotNull<Text>;
  waited: NotNull<IntList>;
  took: NotNull<IntList>;
};

/** The activity table. */
export type QueueActivityTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueActivityColumns>
>;

/**
 * Defines the activity table: how many jobs ran, and how long they waited and took. It has a row for
 * each queue and job name in a minute, an hour and a day. Workers write it, and delete rows that are
 * too old to be shown (ADR 0032).
 */
export function defineActivityTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueActivityTable<Name> {
  const columns = {
    // As in the processed keys table, the primary key has one column.
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    beginsAt: instant("begins_at").notNull(),
    done: bigint("done", { mode: "number" }).notNull(),
    failed: bigint("failed", { mode: "number" }).notNull(),
    retried: bigint("retried", { mode: "number" }).notNull(),
    // How long the time is that the row stands for: 1, 60 or 1440 minutes. The one row with 0 tells how
    // far minutes are summed up.
    minutes: smallint("minutes").notNull(),
    queue: text("queue").notNull(),
    name: text("name").notNull(),
    // How many waited for so long, and took so long. Each number counts a bucket of features/activity/sql.ts.
    waited: integer("waited").array().notNull(),
    took: integer("took").array().notNull(),
  };
  return table(tableName, columns, (row) => [
    uniqueIndex(`${tableName}_time_unique`).on(row.minutes, row.beginsAt, row.queue, row.name),
  ]) as unknown as QueueActivityTable<Name>;
}
