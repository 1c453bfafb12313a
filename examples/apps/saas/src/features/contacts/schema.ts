import { sql } from "drizzle-orm";
import { pgPolicy, pgTable, primaryKey, text, uuid } from "drizzle-orm/pg-core";
import { tenants } from "../accounts/schema.js";

export const contacts = pgTable(
  "contacts",
  {
    tenant: uuid()
      .notNull()
      .references(() => tenants.id, { onDelete: "cascade" }),
    email: text().notNull(),
  },
  ({ tenant, email }) => [
    primaryKey({ columns: [tenant, email] }),
    pgPolicy("own_rows", { using: sql`tenant = current_setting('app.tenant')::uuid` }),
  ],
);
