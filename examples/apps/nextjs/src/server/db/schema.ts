import { pgTable, text, uuid } from "drizzle-orm/pg-core";

export * from "drizzle-queue/schema"; // the queue's tables join your migrations

export const users = pgTable("users", {
  id: uuid().primaryKey().defaultRandom(),
  name: text().notNull(),
});

export const letters = pgTable("letters", {
  userId: uuid()
    .notNull()
    .references(() => users.id),
  body: text().notNull(),
});
