/** Public entry "drizzle-queue/scheduler": enqueues jobs at recurring times. */

export type {
  Occurrence,
  OccurrenceOptions,
  ScheduleOf,
  ScheduleSettings,
  Schedules,
} from "../features/schedules/define.js";
export { createScheduler, type Scheduler, type SchedulerOptions } from "./create-scheduler.js";
