export type { JournalEntry, JournalPage } from "../queries/journal/read-journal.js";
export type { CancelAnswer } from "../queries/operate/cancel-jobs.js";
export type { JobCounts } from "../queries/operate/count-jobs.js";
export type { FullKey } from "../queries/operate/limit-keys.js";
export type { Backlog } from "../queries/operate/list-backlogs.js";
export type { FailureGroup, FailureGroups } from "../queries/operate/list-failures.js";
export type { HeldUpKey } from "../queries/operate/list-held-up-keys.js";
export type { StoredWorker } from "../queries/operate/list-workers.js";
export type { PauseAnswer, PausedQueue } from "../queries/operate/queue-controls.js";
export type { RequeueAnswer } from "../queries/operate/requeue-jobs.js";
export type { RunNowAnswer } from "../queries/operate/run-jobs-now.js";
export type { SkipAnswer } from "../queries/operate/skip-jobs.js";
export type { StoredJob, StoredJobDetails } from "../queries/operate/stored-job.js";
export type { StoredUserSchedule } from "../queries/schedules/list-user-schedules.js";
export type {
  PauseScheduleAnswer,
  ResumeScheduleAnswer,
  StoredSchedule,
} from "../queries/schedules/schedule-controls.js";
export type {
  StoredChild,
  StoredChildren,
  StoredStep,
  StoredSteps,
} from "../queries/steps/list-steps.js";
export type { WaitsFor } from "../tables/job-states.js";
export type { StoredCause, StoredError } from "../tables/stored-error.js";
export type {
  Activity,
  ActivityPeriod,
  ActivitySlice,
  JobActivity,
  TypicalTimes,
} from "./activity.js";
export type { Admin } from "./admin.js";
export type { JobAnswer } from "./change-jobs.js";
export {
  type CheckedWaits,
  type CheckJobsOptions,
  checkJobs,
  type JobsCheck,
} from "./check-jobs.js";
export { createAdmin } from "./create-admin.js";
export type { JobReason, JobReasonCode } from "./explain-job.js";
export type { FailuresFilter } from "./failures.js";
export type { RequeueOptions } from "./job-changes.js";
export type { ByIdempotencyKey, ByOrderingKey } from "./job-keys.js";
export type { JobFilter, JobPage, JobSelection, NamedFilter } from "./job-pages.js";
export type { JournalFilter } from "./list-journal.js";
export type { CheckedName, PayloadProblem } from "./name-check.js";
export type { UserScheduleFilter } from "./user-schedules.js";
