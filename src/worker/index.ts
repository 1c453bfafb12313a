/** Public entry "drizzle-queue/worker": runs jobs. */

export { type ConsoleLogger, logEvents, type PinoLogger } from "../logging/log-events.js";
export type { Duration } from "../options/duration.js";
export type { Progress } from "../tables/progress.js";
export type { HandlerJob } from "./attempt/handler-job.js";
export {
  type AnyHandlers,
  type Commit,
  type DefinedHandlers,
  defineHandlers,
  type Handler,
  type HandlerContext,
  type HandlerFor,
  type Handlers,
} from "./attempt/handlers.js";
export type {
  BatchCommit,
  BatchContext,
  BatchHandler,
  BatchHandlerFor,
  BatchJob,
  BatchResults,
} from "./batch/batch-handler.js";
export { createWorker, type StopReport, type Worker } from "./create-worker.js";
export type { Days, Retention } from "./maintenance/retention.js";
export type { Kept } from "./steps/kept.js";
export type {
  ChildOptions,
  ChildResult,
  Step,
  StepName,
  StepOptions,
  StepTry,
  WaitTime,
} from "./steps/step.js";
export type { StepValue } from "./steps/step-value-types.js";
export type { WorkerOptions, WorkerSettings } from "./worker-options.js";
