/** Reminds of an event an hour before it starts, however often the event moves. */
import { randomUUID } from "node:crypto";
import { eq, ne } from "drizzle-orm";
import { pgTable, text, timestamp } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

export const events = pgTable("events", {
  id: text("id").primaryKey(),
  startsAt: timestamp("starts_at", { withTimezone: true }).notNull(),
  revision: text("revision").notNull(),
});

/** Replace this with your provider, and pass it the key. */
export const services = {
  mail: async (id: string, startsAt: Date, _key: string): Promise<void> =>
    console.log(id, startsAt),
};

const remind = defineJob({ payload: z.object({ id: z.string(), revision: z.string() }) });
export const queue = createQueue({ jobs: { remind } });

/** Creates or moves an event. Saving the same time again adds no reminder. */
export const saveEvent = (id: string, startsAt: Date) =>
  db.transaction(async (tx) => {
    const revision = randomUUID();
    const changed = await tx
      .insert(events)
      .values({ id, startsAt, revision })
      .onConflictDoUpdate({
        target: events.id,
        set: { startsAt, revision },
        setWhere: ne(events.startsAt, startsAt),
      })
      .returning();
    const runAt = new Date(startsAt.getTime() - 3_600_000);
    if (changed.length > 0) await queue.enqueue(tx, "remind", { id, revision }, { runAt });
  });

export const handlers = defineHandlers(queue, db, {
  remind: async ({ payload: { id, revision } }) => {
    const [event] = await db.select().from(events).where(eq(events.id, id));
    if (event?.revision !== revision || event.startsAt <= new Date()) return;
    await services.mail(id, event.startsAt, `reminder:${revision}`);
  },
});
