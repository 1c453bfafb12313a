/** `runBatch`: one call of a batch handler, without a worker. */
import { assertKnownOptions, invalidOption } from "../base/options.js";
import type { PgDatabase, TxOf } from "../db/executor.js";
import { getDefinition } from "../define/define-jobs.js";
import type { JobMap } from "../define/job-definition.js";
import type { MessageMap, NoMessages } from "../define/messages.js";
import { type CheckedHandlers, checkHandlers } from "../engine/attempt/handlers.js";
import { checkHooks, HOOK_OPTIONS, type Hooks } from "../engine/attempt/hooks.js";
import { prepareJob } from "../enqueue/prepare-job.js";
import type { PayloadOf } from "../enqueue/types.js";
import { usageError } from "../errors.js";
import {
  checkCommonOptions,
  checkJobId,
  fakeClaimedJob,
  suppressUnhandledRejection,
} from "./attempt-setup.js";
import { type HandlerEnd, toPublicResult } from "./handler-end.js";
import { runAttempt } from "./run-attempt.js";
import type { RunHandlerOptions } from "./run-handler.js";
import { createStepStore } from "./steps/step-store.js";

/** The options of {@link runBatch}. They are those of `runHandler`, with several payloads. */
export interface RunBatchOptions<
  M extends JobMap,
  N extends keyof M & string,
  DB extends PgDatabase | undefined,
  S extends MessageMap = NoMessages,
  C = unknown,
  D = unknown,
> extends Pick<
      RunHandlerOptions<M, N, DB, S, C, D>,
      "queue" | "name" | "context" | "handlers" | "db" | "abort"
    >,
    Hooks<TxOf<DB>, C, D, N> {
  /** The payloads of the jobs, as you would pass them to `enqueue`: 1 to the handler's `max`. */
  readonly payloads: readonly PayloadOf<M, N>[];
  /** The ids of the jobs, one for each payload: 1 to 10^15, all different. @default 1, 2, 3 … */
  readonly jobIds?: readonly number[] | undefined;
}

const KNOWN_OPTIONS = [
  "queue",
  "name",
  "payloads",
  "jobIds",
  "context",
  "handlers",
  "db",
  "abort",
  ...HOOK_OPTIONS,
] as const;

/**
 * Runs a batch handler once, like `runHandler`, and returns each job's outcome in payload order.
 *
 * @throws {QueueError} the same errors as `runHandler`, always as a rejection. Also
 * `INVALID_OPTION` if the handler is not a batch handler or there are more payloads than its `max`.
 * @example
 * import { runBatch } from "drizzle-queue/testing";
 *
 * const payloads = [{ reportId }, { reportId: id }];
 * const ends = await runBatch({ queue, db, handlers, name: "report", payloads });
 * if (ends.some(({ kind }) => kind !== "done")) throw new Error("A report is missing.");
 */
export async function runBatch<
  M extends JobMap,
  const N extends keyof M & string,
  DB extends PgDatabase | undefined = undefined,
  S extends MessageMap = NoMessages,
  C = unknown,
  D = unknown,
>(options: RunBatchOptions<M, N, DB, S, C, D>): Promise<readonly HandlerEnd<M[N]>[]>;
export async function runBatch(
  options: RunBatchOptions<JobMap, string, PgDatabase | undefined, MessageMap>,
): Promise<readonly HandlerEnd[]> {
  suppressUnhandledRejection(options?.abort);
  assertKnownOptions("runBatch()", options, KNOWN_OPTIONS);
  checkCommonOptions("runBatch()", options);
  const { queue, name, payloads, jobIds, context, db, abort } = options;
  const definition = getDefinition(queue.jobs, name);
  const handlers = checkHandlers(queue.jobs, [name], options.handlers);
  checkPayloads(name, handlers, payloads);
  if (jobIds !== undefined) checkJobIds(jobIds, payloads.length);
  const claimed = payloads.map((payload, index) => {
    const job = prepareJob(queue, name, payload, { context });
    return fakeClaimedJob(job, { id: jobIds?.[index] ?? index + 1, attempt: 1, leaseVersion: 1 });
  });
  const hooks = checkHooks("runBatch()", options);
  const store = createStepStore();
  const attempt = { claimed, queue, store, definition, handlers, hooks, db, abort };
  const results = await runAttempt(attempt);
  // Batch handlers have no steps, so the result is never a wait.
  return results.map((end) => toPublicResult(name, definition, end) as HandlerEnd);
}

function checkJobIds(ids: unknown, count: number): void {
  if (!Array.isArray(ids) || ids.length !== count || new Set(ids).size !== count)
    throw invalidOption("runBatch(): jobIds", `a list of ${count} different ids`, ids);
  for (const id of ids) checkJobId("runBatch(): jobIds", id);
}

function checkPayloads(name: string, handlers: CheckedHandlers, payloads: unknown): void {
  const handler = handlers[name];
  if (typeof handler !== "object")
    throw usageError(
      `runBatch(): the handler of job "${name}" is not a batch handler. Use runHandler().`,
    );
  const { max } = handler.batch;
  if (!Array.isArray(payloads) || payloads.length === 0 || payloads.length > max)
    throw invalidOption("runBatch(): payloads", `a list of 1 to ${max} payloads`, payloads);
}
