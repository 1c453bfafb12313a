/** Ends a trial at the date that is stored last, however often it is extended. */
import { and, eq } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";
import { trials } from "./schema.js";

const endTrial = defineJob({ payload: z.object({ user: z.string(), endsAt: z.iso.datetime() }) });
export const queue = createQueue({ jobs: { endTrial } });
export const handlers = defineHandlers(queue, db, {
  endTrial: ({ payload: { user, endsAt }, commit }) =>
    commit(async (tx) => {
      const isCurrent = and(eq(trials.user, user), eq(trials.endsAt, new Date(endsAt)));
      const [ended] = await tx.delete(trials).where(isCurrent).returning();
      if (ended) console.log(`The trial ended at ${endsAt}`); // enqueue the first charge here, with tx
    }),
});

const startTrial = (user: string, endsAt: Date) =>
  db.transaction(async (tx) => {
    await tx.insert(trials).values({ user, endsAt });
    await queue.enqueue(tx, "endTrial", { user, endsAt: endsAt.toISOString() }, { runAt: endsAt });
  });
const extendTrial = (user: string, endsAt: Date) =>
  db.transaction(async (tx) => {
    const [trial] = await tx
      .update(trials)
      .set({ endsAt })
      .where(eq(trials.user, user))
      .returning();
    if (!trial) throw new Error("The trial has already ended.");
    await queue.enqueue(tx, "endTrial", { user, endsAt: endsAt.toISOString() }, { runAt: endsAt });
  });

// Demo only: delete from here on when you copy this file.
await startTrial("ada", new Date("2030-01-14"));
await extendTrial("ada", new Date("2030-01-28"));

// A worker with these handlers prints:
// The trial ended at 2030-01-28T00:00:00.000Z
