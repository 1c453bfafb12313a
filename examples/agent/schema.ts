import { bigint, integer, pgTable, text } from "drizzle-orm/pg-core";

// On purpose nothing is unique in these tables: what is written twice shows.
export const refunds = pgTable("refunds", {
  orderId: integer("order_id").notNull(),
  cents: integer("cents").notNull(),
});

export const answers = pgTable("answers", {
  jobId: bigint("job_id", { mode: "number" }).notNull(),
  text: text("text").notNull(),
});
