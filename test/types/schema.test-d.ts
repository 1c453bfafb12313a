import {
  createQueueTables,
  type QueueJobRow,
  queueActivity,
  queueControls,
  queueJobs,
  queueJournal,
  queueLimits,
  queueMessages,
  queueProcessedKeys,
  queueSchedules,
  queueSteps,
  queueUserSchedules,
  queueWorkers,
} from "drizzle-queue/schema";
import { describe, expectTypeOf, test } from "vitest";
import {
  plainActivity,
  plainControls,
  plainJobs,
  plainJournal,
  plainLimits,
  plainMessages,
  plainProcessedKeys,
  plainSchedules,
  plainSteps,
  plainUserSchedules,
  plainWorkers,
} from "../migrations/fixtures/app/plain-tables.js";

// test/migrations/app-schema.heavy.test.ts runs the same checks against the built declarations, on
// both major versions of Drizzle.

describe("inferred select and insert types", () => {
  test("queueJobs has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueJobs.$inferSelect).toEqualTypeOf(plainJobs.$inferSelect);
    expectTypeOf(queueJobs.$inferInsert).toEqualTypeOf(plainJobs.$inferInsert);
  });

  test("queueProcessedKeys has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueProcessedKeys.$inferSelect).toEqualTypeOf(plainProcessedKeys.$inferSelect);
    expectTypeOf(queueProcessedKeys.$inferInsert).toEqualTypeOf(plainProcessedKeys.$inferInsert);
  });

  test("queueWorkers has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueWorkers.$inferSelect).toEqualTypeOf(plainWorkers.$inferSelect);
    expectTypeOf(queueWorkers.$inferInsert).toEqualTypeOf(plainWorkers.$inferInsert);
  });

  test("queueControls has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueControls.$inferSelect).toEqualTypeOf(plainControls.$inferSelect);
    expectTypeOf(queueControls.$inferInsert).toEqualTypeOf(plainControls.$inferInsert);
  });

  test("both schedule tables have the same types as plain Drizzle tables", () => {
    expectTypeOf(queueSchedules.$inferSelect).toEqualTypeOf(plainSchedules.$inferSelect);
    expectTypeOf(queueUserSchedules.$inferSelect).toEqualTypeOf(plainUserSchedules.$inferSelect);
    expectTypeOf(queueSchedules.$inferInsert).toEqualTypeOf(plainSchedules.$inferInsert);
    expectTypeOf(queueUserSchedules.$inferInsert).toEqualTypeOf(plainUserSchedules.$inferInsert);
  });

  test("queueLimits has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueLimits.$inferSelect).toEqualTypeOf(plainLimits.$inferSelect);
    expectTypeOf(queueLimits.$inferInsert).toEqualTypeOf(plainLimits.$inferInsert);
  });

  test("queueSteps has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueSteps.$inferSelect).toEqualTypeOf(plainSteps.$inferSelect);
    expectTypeOf(queueSteps.$inferInsert).toEqualTypeOf(plainSteps.$inferInsert);
  });

  test("queueMessages has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueMessages.$inferSelect).toEqualTypeOf(plainMessages.$inferSelect);
    expectTypeOf(queueMessages.$inferInsert).toEqualTypeOf(plainMessages.$inferInsert);
  });

  test("queueActivity has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueActivity.$inferSelect).toEqualTypeOf(plainActivity.$inferSelect);
    expectTypeOf(queueActivity.$inferInsert).toEqualTypeOf(plainActivity.$inferInsert);
  });

  test("queueJournal has the same types as a plain Drizzle table", () => {
    expectTypeOf(queueJournal.$inferSelect).toEqualTypeOf(plainJournal.$inferSelect);
    expectTypeOf(queueJournal.$inferInsert).toEqualTypeOf(plainJournal.$inferInsert);
  });

  test("a custom schema and prefix change the table name but not the row type", () => {
    const elsewhere = createQueueTables({ schema: "queue", prefix: "" });
    expectTypeOf(elsewhere.queueJobs.$inferSelect).toEqualTypeOf(plainJobs.$inferSelect);
    expectTypeOf(elsewhere.queueJobs._.name).toEqualTypeOf<"jobs">();
  });
});

describe("QueueJobRow", () => {
  test("types status as a union, id as a number and timestamps as Date", () => {
    expectTypeOf<QueueJobRow["status"]>().toEqualTypeOf<
      "queued" | "running" | "done" | "failed" | "cancelled"
    >();
    expectTypeOf<QueueJobRow["outcome"]>().toEqualTypeOf<"done" | "failed" | "cancelled" | null>();
    expectTypeOf<QueueJobRow["id"]>().toEqualTypeOf<number>();
    expectTypeOf<QueueJobRow["leaseUntil"]>().toEqualTypeOf<Date | null>();
  });
});
