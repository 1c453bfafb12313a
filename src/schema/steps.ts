import { sql } from "drizzle-orm";
import {
  bigint,
  boolean,
  index,
  integer,
  type pgTable,
  text,
  uniqueIndex,
} from "drizzle-orm/pg-core";
import type { StepChildren, StepKind } from "../row/steps.js";
import {
  type BigInt53,
  type Bytes,
  bytes,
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

/** The kind of a step, as the column `kind` holds it. Rows of two further kinds are the worker's own, and are left out so that programs keep compiling. */
export type ReleasedKind = Exclude<StepKind, "retry" | "error">;

/** The columns of the steps table, in terms of the app's own drizzle-orm. */
export type QueueStepsColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  jobId: NotNull<BigInt53>;
  startedAt: HasDefault<NotNull<Instant>>;
  dueAt: Instant;
  endedAt: Instant;
  messageId: BigInt53;
  position: Int;
  hasFailed: HasDefault<NotNull<ReturnType<typeof boolean>>>;
  kind: NotNull<Text<ReleasedKind>>;
  name: NotNull<Text>;
  message: Text;
  key: Text;
  children: Json<StepChildren>;
  value: Json;
  jobCreatedAt: Instant;
  racesLost: Int;
  afterPosition: Int;
  tenant: Text;
};

/** The steps table. */
export type QueueStepsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueStepsColumns>
>;

/**
 * Defines the steps table: a row for each step that a job has taken, and for each wait that it is in. Only jobs
 * whose handlers use `step` have any. Workers delete the rows after the job's own.
 */
export function defineStepsTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueStepsTable<Name> {
  const columns = {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    // No foreign key: each delete of a job would look for steps, also where nobody uses them.
    jobId: bigint("job_id", { mode: "number" }).notNull(),
    startedAt: instant("started_at").notNull().defaultNow(),
    // When a sleep is over, or a wait times out. Null: neither.
    dueAt: instant("due_at"),
    // Null: the job still waits for it.
    endedAt: instant("ended_at"),
    // The message that ended it, so that no other wait of the job takes that one too.
    messageId: bigint("message_id", { mode: "number" }),
    // The order in which the steps of a job have ended: they come back in it. Null in a wait that has lost a race.
    position: integer("position"),
    // A wait that timed out, children that did not all succeed, or a step's last try: a requeue forgets it.
    hasFailed: boolean("has_failed").notNull().default(false),
    kind: text("kind").$type<ReleasedKind>().notNull(),
    name: text("name").notNull(),
    // What a wait is for: a message of this name and key, or the end of these jobs.
    message: text("message"),
    key: text("key"),
    children: json("children").$type<StepChildren>(),
    // Null stands for undefined; the JSON value null is another one.
    value: json("value"),
    // The job's `created_at`, which tells it from a later job of the same id. Null in rows of 0.2.0.
    jobCreatedAt: instant("job_created_at"),
    // How often the wait has lost a `step.race`. Null: never.
    racesLost: integer("races_lost"),
    // The highest position that the function had got when it took the step. Null in rows of 0.2.0.
    afterPosition: integer("after_position"),
    // A wait for a message hears none of another tenant. Null: it hears all.
    tenant: text("tenant"),
  };
  return table(tableName, columns, (step) => [
    uniqueIndex(`${tableName}_name_unique`).on(step.jobId, step.kind, step.name),
    // Finds who waits for a message.
    index(`${tableName}_message_idx`)
      .on(step.message, step.key)
      .where(sql`message is not null and ended_at is null`),
    // Finds parents that nobody has woken.
    index(`${tableName}_children_idx`)
      .on(step.id)
      .where(sql`children is not null and ended_at is null`),
    // Finds the other parents of a failed job that several steps share by its idempotency key.
    index(`${tableName}_failed_idx`).on(step.id).where(sql`children is not null and has_failed`),
  ]) as unknown as QueueStepsTable<Name>;
}

/** The columns of the messages table, in terms of the app's own drizzle-orm. */
export type QueueMessagesColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  sentAt: HasDefault<NotNull<Instant>>;
  deliveredAt: Instant;
  name: NotNull<Text>;
  key: NotNull<Text>;
  value: NotNull<Json>;
  idempotencyKey: Text;
  inputHash: Bytes;
  tenant: Text;
};

/** The messages table. */
export type QueueMessagesTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueMessagesColumns>
>;

/**
 * Defines the messages table: what the app has sent to jobs that wait, or may do so later.
 *
 * Name and key have no unique index: two senders of one key would wait for each other.
 */
export function defineMessagesTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueMessagesTable<Name> {
  const columns = {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    sentAt: instant("sent_at").notNull().defaultNow(),
    // When a worker has woken the jobs that waited for it. Null: nobody has looked yet.
    deliveredAt: instant("delivered_at"),
    name: text("name").notNull(),
    key: text("key").notNull(),
    value: json("value").notNull(),
    idempotencyKey: text("idempotency_key"),
    // Tells a duplicate from another message with the same idempotency key.
    inputHash: bytes("input_hash"),
    // The sender's tenant. Null: the waits of all tenants hear it.
    tenant: text("tenant"),
  };
  return table(tableName, columns, (message) => [
    // Finds the first one of a name and key.
    index(`${tableName}_name_key_idx`).on(message.name, message.key, message.id),
    // Finds what is to be delivered.
    index(`${tableName}_new_idx`).on(message.id).where(sql`delivered_at is null`),
    uniqueIndex(`${tableName}_idempotency_unique`)
      .on(message.name, message.idempotencyKey)
      .where(sql`idempotency_key is not null`),
  ]) as unknown as QueueMessagesTable<Name>;
}
