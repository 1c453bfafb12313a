/** Tells a user who waits for an export: "You are number 14". */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { queueJobs } from "drizzle-queue/schema";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

/** Replace this with your own code. */
export const services = {
  exportData: async (request: string): Promise<void> => console.log(request),
};

const exportData = defineJob({
  payload: z.string(),
  queue: "exports",
  idempotencyKey: (request) => request,
});
export const queue = createQueue({ jobs: { exportData }, limits: { exports: { running: 1 } } });
export const handlers = defineHandlers(queue, db, {
  exportData: ({ payload }) => services.exportData(payload),
});

/** Returns 1 for the next job to start, and undefined for one that is not due or has started. */
export async function placeInQueue(id: number): Promise<number | undefined> {
  const { rows } = await db.execute<{ place: number }>(sql`
    select count(*)::int as place
    from ${queueJobs} mine join ${queueJobs} other on other.queue = mine.queue
    where mine.id = ${id} and mine.status = 'queued' and mine.available_at <= now()
      and other.finished_at is null and other.status = 'queued' and other.available_at <= now()
      and (other.priority, other.available_at, other.id)
        <= (mine.priority, mine.available_at, mine.id)`);
  return rows[0]?.place || undefined;
}
