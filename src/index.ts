export type {
  Answers,
  JobEnd,
  JobReference,
  JobWatch,
  WaitOptions,
  WatchedJob,
  WatchOptions,
} from "./answers/answers.js";
export { createQueue, type Queue, type QueueOptions } from "./create-queue.js";
export type { PgExecutor, QueryOf } from "./drizzle/executor.js";
export type { PgDatabase, PgTransaction, RequireTx, TxOf } from "./drizzle/transaction.js";
export { type AtMostOptions, atMost } from "./enqueue/backlog/at-most.js";
export type {
  BatchDatabase,
  Enqueue,
  Enqueued,
  EnqueueItem,
  PayloadOf,
} from "./enqueue/enqueue.js";
export type { EnqueueOptions } from "./enqueue/enqueue-options.js";
export { type KeepLatestOptions, keepLatest } from "./enqueue/keep-latest.js";
export type { SendMessage } from "./enqueue/send-message.js";
export {
  AttemptError,
  type AttemptErrorCode,
  type AttemptReference,
  FailJob,
  type Issue,
  isAttemptError,
  isQueueError,
  type JobError,
  JobFailedError,
  QueueError,
  type QueueErrorCode,
  SnoozeJob,
  StepFailedError,
} from "./errors.js";
export type { EventError } from "./instrumentation/event-error.js";
export type {
  AttemptEndEvent,
  ConnectionRole,
  EventAttempt,
  EventJob,
  QueueEvent,
} from "./instrumentation/instrumentation.js";
export type {
  EnqueuedJob,
  Instrumentation,
  Listeners,
  QueueWork,
  TraceContext,
} from "./instrumentation/listener.js";
export type { EventOccurrence } from "./instrumentation/scheduler-events.js";
export {
  type ExponentialOptions,
  exponential,
  type FixedOptions,
  fixed,
} from "./registry/backoff.js";
export { changedShape, type ShapeChange } from "./registry/changed-shape.js";
export { defineJob, type JobSpec } from "./registry/define-job.js";
export { defineJobs } from "./registry/define-jobs.js";
export {
  type CancelledJob,
  cancelledJob,
  type DoneStep,
  type FailedJob,
  failedJob,
} from "./registry/follow-up-payloads.js";
export type {
  Backoff,
  Debounce,
  JobDefinition,
  JobKey,
  JobMap,
  JobSettings,
  PayloadInput,
  PayloadOutput,
  ResultInput,
  ResultOutput,
  RetryContext,
  RetryDecision,
} from "./registry/job-definition.js";
export type { MessageInput, MessageMap, MessageOutput, NoMessages } from "./registry/messages.js";
export type { BacklogLimit, QueueLimit, QueueLimits, StartLimit } from "./registry/queue-limits.js";
export type {
  Scheduled,
  UserScheduleOptions,
  UserSchedules,
} from "./scheduler/users/user-schedules.js";
export type { JobOutcome, JobState } from "./tables/job-states.js";
export type { Progress } from "./tables/progress.js";
export type { TableNames, TablePlace } from "./tables/table-names.js";
