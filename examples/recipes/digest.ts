/** Mails a user's notifications in one digest, ten minutes after the first of them. */
import { and, eq } from "drizzle-orm";
import { boolean, index, pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

export const users = pgTable("users", { id: text("id").primaryKey() });
export const notifications = pgTable(
  "notifications",
  {
    id: text("id").primaryKey(),
    user: text("user_id").notNull(),
    isCollected: boolean("is_collected").notNull().default(false),
  },
  (table) => [index().on(table.user, table.isCollected)],
);

/** Replace this with your provider, and pass it the key. */
export const services = {
  mail: async (user: string, ids: string[], _key: string): Promise<void> => console.log(user, ids),
};

const digest = defineJob({
  payload: z.string(),
  debounce: { key: (user) => user, delay: { minutes: 10 }, maxDelay: { minutes: 10 } },
});
export const queue = createQueue({ jobs: { digest } });

export const notify = (user: string, id: string) =>
  db.transaction(async (tx) => {
    await tx.select().from(users).where(eq(users.id, user)).for("no key update");
    const row = { id, user };
    const added = await tx.insert(notifications).values(row).onConflictDoNothing().returning();
    if (added.length > 0) await queue.enqueue(tx, "digest", user);
  });

export const handlers = defineHandlers(queue, db, {
  digest: async ({ payload: user, step }) => {
    const ids = await step.commit("collect", async (tx) => {
      const rows = await tx
        .update(notifications)
        .set({ isCollected: true })
        .where(and(eq(notifications.user, user), eq(notifications.isCollected, false)))
        .returning();
      return rows.map(({ id }) => id).sort();
    });
    if (ids.length > 0) await step("mail", (key) => services.mail(user, ids, key));
  },
});
