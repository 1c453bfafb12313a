import { createDrain } from "drizzle-queue/drain";
import { db } from "@/server/db";
import { queue } from "@/server/queue";
import { handlers } from "@/server/queue/handlers";
import { schedules } from "@/server/queue/schedules";

/** Runs due jobs. Mount it as a route for the cron service, or call `drain.now()`. */
export const drain = createDrain({
  queue,
  db,
  handlers,
  schedules,
  maxDuration: { seconds: 50 },
  authorize: ({ headers }) => {
    const secret = process.env.CRON_SECRET;
    return Boolean(secret) && headers.get("authorization") === `Bearer ${secret}`;
  },
});
