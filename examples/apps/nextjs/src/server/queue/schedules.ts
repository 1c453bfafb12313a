import type { Schedules } from "drizzle-queue/scheduler";
import type { queue } from "@/server/queue";

export const schedules = {
  daily: { job: "countUsers", cron: "0 6 * * *", payload: {} },
} satisfies Schedules<typeof queue.jobs>;
