import { pgTable, text, timestamp } from "drizzle-orm/pg-core";

export const trials = pgTable("trials", {
  user: text("user").primaryKey(),
  endsAt: timestamp("ends_at", { withTimezone: true }).notNull(),
});
