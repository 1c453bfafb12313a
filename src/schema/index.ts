import { createQueueTables, type QueueTables } from "./create-queue-tables.js";

export type { TablePlace } from "../db/table-names.js";
export type { StepChildren } from "../row/steps.js";
export type {
  JobOutcome,
  JobState,
  Progress,
  StoredCause,
  StoredError,
  StoredProgress,
  WaitsFor,
} from "../row/types.js";
export type { QueueActivityTable } from "./activity.js";
export {
  createQueueTables,
  type QueueTables,
  queueExtrasSql,
  withoutQueueTables,
} from "./create-queue-tables.js";
export type { QueueJobsTable } from "./jobs.js";
export type { QueueJournalTable } from "./journal.js";
export type { QueueControlsTable, QueueLimitsTable } from "./limits.js";
export type { QueueOutputTable } from "./output.js";
export type { QueueProcessedKeysTable } from "./processed-keys.js";
export type { QueueSchedulesTable, QueueUserSchedulesTable } from "./schedules.js";
export type { QueueMessagesTable, QueueStepsTable, ReleasedKind as StepKind } from "./steps.js";
export type { QueueWorkersTable } from "./workers.js";

const tables = createQueueTables();

/** The jobs table, `public.queue_jobs`. */
export const queueJobs: QueueTables<"queue_">["queueJobs"] = tables.queueJobs;

/** The processed keys table, `public.queue_processed_keys`. */
export const queueProcessedKeys: QueueTables<"queue_">["queueProcessedKeys"] =
  tables.queueProcessedKeys;

/** The workers table, `public.queue_workers`. */
export const queueWorkers: QueueTables<"queue_">["queueWorkers"] = tables.queueWorkers;

/** The controls table, `public.queue_controls`. */
export const queueControls: QueueTables<"queue_">["queueControls"] = tables.queueControls;

/** The schedules table, `public.queue_schedules`. */
export const queueSchedules: QueueTables<"queue_">["queueSchedules"] = tables.queueSchedules;

/** The user schedules table, `public.queue_user_schedules`. */
export const queueUserSchedules: QueueTables<"queue_">["queueUserSchedules"] =
  tables.queueUserSchedules;

/** The limits table, `public.queue_limits`. */
export const queueLimits: QueueTables<"queue_">["queueLimits"] = tables.queueLimits;

/** The steps table, `public.queue_steps`. */
export const queueSteps: QueueTables<"queue_">["queueSteps"] = tables.queueSteps;

/** The messages table, `public.queue_messages`. */
export const queueMessages: QueueTables<"queue_">["queueMessages"] = tables.queueMessages;

/** The activity table, `public.queue_activity`. */
export const queueActivity: QueueTables<"queue_">["queueActivity"] = tables.queueActivity;

/** The journal table, `public.queue_journal`. */
export const queueJournal: QueueTables<"queue_">["queueJournal"] = tables.queueJournal;

/** The output table, `public.queue_output`. */
export const queueOutput: QueueTables<"queue_">["queueOutput"] = tables.queueOutput;

/** A row of the jobs table. */
export type QueueJobRow = typeof queueJobs.$inferSelect;

/** A row of the processed keys table. */
export type QueueProcessedKeyRow = typeof queueProcessedKeys.$inferSelect;

/** A row of the workers table. */
export type QueueWorkerRow = typeof queueWorkers.$inferSelect;

/** A row of the controls table. */
export type QueueControlRow = typeof queueControls.$inferSelect;

/** A row of the schedules table. */
export type QueueScheduleRow = typeof queueSchedules.$inferSelect;

/** A row of the user schedules table. */
export type QueueUserScheduleRow = typeof queueUserSchedules.$inferSelect;

/** A row of the limits table. */
export type QueueLimitRow = typeof queueLimits.$inferSelect;

/** A row of the steps table. */
export type QueueStepRow = typeof queueSteps.$inferSelect;

/** A row of the messages table. */
export type QueueMessageRow = typeof queueMessages.$inferSelect;

/** A row of the activity table. */
export type QueueActivityRow = typeof queueActivity.$inferSelect;

/** A row of the journal table. */
export type QueueJournalRow = typeof queueJournal.$inferSelect;

/** A row of the output table. */
export type QueueOutputRow = typeof queueOutput.$inferSelect;
