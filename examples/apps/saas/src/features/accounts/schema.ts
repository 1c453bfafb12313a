import { sql } from "drizzle-orm";
import { boolean, pgPolicy, pgTable, text, uuid } from "drizzle-orm/pg-core";

export const tenants = pgTable(
  "tenants",
  {
    id: uuid().primaryKey(),
    plan: text().notNull().default("free"),
    webhookUrl: text("webhook_url"),
    isReady: boolean("is_ready").notNull().default(false),
  },
  () => [pgPolicy("own_row", { using: sql`id = current_setting('app.tenant')::uuid` })],
);
