import { integer, pgTable, text, uuid } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

export const orders = pgTable("orders", { id: integer().primaryKey(), status: text().notNull() });

/** The books of the payment service, which is another system: it knows each key once. */
export const payments = pgTable("payments", { key: uuid().primaryKey(), orderId: integer() });

/** On purpose nothing is unique here or in the invoices: what is done twice shows. */
export const parcels = pgTable("parcels", { orderId: integer().notNull() });
export const invoices = pgTable("invoices", { orderId: integer().notNull() });

const settings = {
  payload: z.object({ orderId: z.int() }),
  // Short, so that the jobs of a killed worker come back soon.
  lease: { seconds: 2 },
  backoff: { milliseconds: 100 },
};

export const queue = createQueue({
  jobs: defineJobs({ order: defineJob(settings), invoice: defineJob(settings) }),
  messages: { collected: z.object({ by: z.string() }) },
});
