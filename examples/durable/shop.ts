import { integer, pgTable, text, uuid } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";

export const orders = pgTable("orders", { id: integer().primaryKey(), status: text().notNull() });

/** Simulates an external payment service that deduplicates by idempotency key. */
export const payments = pgTable("payments", { key: uuid().primaryKey(), orderId: integer() });

/** Parcels and invoices deliberately have no unique constraints, so duplicates are visible. */
export const parcels = pgTable("parcels", { orderId: integer().notNull() });
export const invoices = pgTable("invoices", { orderId: integer().notNull() });

const settings = {
  payload: z.object({ orderId: z.int() }),
  // Short, so that a killed worker's jobs are recovered quickly.
  lease: { seconds: 2 },
  backoff: { milliseconds: 100 },
};

export const queue = createQueue({
  jobs: { order: defineJob(settings), invoice: defineJob(settings) },
  messages: { collected: z.object({ by: z.string() }) },
});
