import type { PgDatabase } from "../drizzle/transaction.js";
import { checkFunction, checkInteger, MAX_INT32 } from "../options/option-checks.js";
import type { JobMap } from "../registry/job-definition.js";
import type { MessageMap, NoMessages } from "../registry/messages.js";
import type { SchedulerQueue } from "../scheduler/create-scheduler.js";
import type { Schedules } from "../scheduler/schedule-options.js";
import type { WorkerOptions, WorkerQueue } from "../worker/worker-options.js";

/** The options of {@link createDrain}. */
export interface CreateDrainOptions<
  M extends JobMap,
  DB extends PgDatabase,
  N extends keyof M & string,
  S extends MessageMap = NoMessages,
> extends Pick<
    WorkerOptions<M, DB, N, S>,
    "db" | "handlers" | "only" | "queues" | "concurrency" | "retention" | "instrumentation"
  > {
  readonly queue: WorkerQueue<M, S> & SchedulerQueue<M>;
  /**
   * How long a call may take, in milliseconds: 5,000 to 2,147,483,647. Choose some seconds less than
   * your platform allows.
   *
   * Three to five seconds before the end, no new job starts. Then the handlers that still run are
   * aborted, and their jobs are given back without using an attempt. A durable function is handed over
   * earlier, between two steps.
   */
  readonly maxDurationMs: number;
  /** The schedules to run, as `createScheduler` takes them. @default none */
  readonly schedules?: Schedules<NoInfer<M>> | undefined;
  /** Whether to run the schedules that `queue.schedule` has stored. @default false */
  readonly userSchedules?: boolean | undefined;
  /**
   * Decides whether a request may run the drain: only `true` lets it. If it throws, the error goes to
   * your server. @default no request may, and only `now()` runs the drain
   */
  readonly authorize?: ((request: Request) => boolean | Promise<boolean>) | undefined;
}

/** Every option of a drain. */
export const OPTIONS = [
  "queue",
  "db",
  "handlers",
  "only",
  "queues",
  "concurrency",
  "maxDurationMs",
  "schedules",
  "userSchedules",
  "retention",
  "authorize",
  "instrumentation",
] as const;

/** Shorter calls would have no time left for jobs. */
const LEAST_MS = 5_000;

/** @throws {QueueError} `INVALID_OPTION` when an option about calls is wrong. */
export function checkCalls({ maxDurationMs, authorize }: CallOptions): void {
  checkInteger("createDrain(): maxDurationMs", maxDurationMs, LEAST_MS, MAX_INT32);
  if (authorize !== undefined) checkFunction("createDrain(): authorize", authorize);
}

interface CallOptions {
  readonly maxDurationMs: unknown;
  readonly authorize?: unknown;
}
