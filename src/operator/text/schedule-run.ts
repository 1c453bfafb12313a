/** Explains the outcome of running a schedule manually, for the CLI and the dashboard. */
import type { RunScheduleResult } from "../../features/schedules/run-now.js";

/** `<job>` stands for the job in the result. */
export const SCHEDULE_RUN_MESSAGES: Readonly<Record<RunScheduleResult["outcome"], string>> = {
  enqueued: "Enqueued <job>.",
  debounced: "Updated the waiting <job>.",
  repeated: "The schedule has already been run since you asked, so it was not run again.",
  overlap:
    "This schedule skips overlapping runs, and its <job> has not finished. Wait for that job, or cancel it.",
  duplicate: "The job would be a duplicate: its idempotency key belongs to <job>.",
  reserved:
    "The job would have the same idempotency key as the next occurrence, which would then be dropped as a duplicate.",
  busy: "Another transaction has locked the schedule or the job's key. Try again.",
  missing: "The schedule was removed, or no scheduler has registered it yet.",
};
