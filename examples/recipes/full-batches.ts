/** Makes the jobs of each ten seconds due at the same time, so that they share batches. */
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

export const queue = createQueue({ jobs: { pageView: defineJob({ payload: z.string() }) } });
export const handlers = defineHandlers(queue, db, {
  pageView: {
    batch: { max: 100 },
    run: ({ jobs }) => {
      // Make one bulk call here. It can repeat, so send a key for each job, not one for the batch.
      for (const { payload } of jobs) console.log(`Viewed ${payload}`);
    },
  },
});

export async function trackView(tx: TxOf<typeof db>, path: string): Promise<void> {
  const periodMs = 10_000;
  const runAt = new Date(Math.ceil(Date.now() / periodMs) * periodMs);
  await queue.enqueue(tx, "pageView", path, { runAt });
}

// Demo only: delete from here on when you copy this file.
for (const path of ["/", "/pricing"]) await db.transaction((tx) => trackView(tx, path));

// A worker with these handlers prints:
// Viewed /
// Viewed /pricing
