import type { QueueEvent } from "../../base/events.js";
import { attemptEventError } from "../../base/read-error.js";
import { isCausedByReadOnly } from "../../db/read-only.js";
import { parseResult, parseStored } from "../../define/parse-payload.js";
import { isAttemptError, isQueueError } from "../../errors.js";
import {
  attemptError,
  eventAttempt,
  type HeldJob,
  isLastAttempt,
  refuseWhenAborted,
} from "../hold/held-job.js";
import { type Outcome, outcomeOf } from "./outcome.js";

export interface AttemptOptions {
  /** The largest result of a handler, in bytes. */
  readonly maxResultBytes: number;
  /** Whether the server takes no writes at all. Undefined if that is unknown. */
  readonly isReadOnly: () => Promise<boolean | undefined>;
  /**
   * Called when this worker cannot read a job's payload, and leaves the job to other workers.
   * Undefined in tests, which have no other workers: there the job fails.
   */
  readonly onUnreadable: ((held: HeldJob, error: unknown) => void) | undefined;
  readonly emit: ((event: QueueEvent) => void) | undefined;
  readonly hearsEachJob: boolean;
}

/** Tells that a handler starts. */
export function tellStart({ emit, hearsEachJob }: AttemptOptions, held: HeldJob): void {
  if (hearsEachJob) emit?.({ type: "job.started", ...eventAttempt(held) });
}

/**
 * Decides how an attempt ends whose handler has returned.
 *
 * @throws what ends it in another way: the reason of its abort, or a result that does not fit.
 */
export function endOfReturn(
  { maxResultBytes }: AttemptOptions,
  held: HeldJob,
  returned: unknown,
): Outcome {
  // If the lease seems lost, the outcome is sent all the same: the server decides whether another
  // worker has the job.
  if (held.abortReason?.code !== "LEASE_LOST") refuseWhenAborted(held);
  return { kind: "done", result: resultText(held, returned, maxResultBytes), by: "handler" };
}

/** Decides how an attempt ends whose handler threw. */
export async function endOfThrown(
  options: AttemptOptions,
  held: HeldJob,
  thrown: unknown,
): Promise<Outcome> {
  if (held.commit === "committed") reportLate(options, held, thrown);
  else if (await isFaultOfServer(options, thrown, held)) return { kind: "release" };
  return judge(options, thrown, held);
}

/**
 * If the server takes no writes at all, the attempt does not count. If only the handler cannot
 * write, since it uses a replica by mistake, it does.
 */
const isFaultOfServer = async (
  { isReadOnly }: AttemptOptions,
  thrown: unknown,
  { abortReason }: HeldJob,
): Promise<boolean> =>
  abortReason === undefined && isCausedByReadOnly(thrown) && (await isReadOnly()) !== false;

function judge({ onUnreadable }: AttemptOptions, thrown: unknown, held: HeldJob): Outcome {
  const outcome = outcomeOf(thrown, held);
  if (outcome.kind !== "release" || outcome.error === undefined) return outcome;
  if (onUnreadable === undefined) return { kind: "fail", error: outcome.error };
  onUnreadable(held, outcome.error);
  return outcome;
}

/** Notes a call of `commit` among those of its handler. */
export function trackCommit(
  commits: Promise<unknown>[],
  running: Promise<unknown>,
): Promise<unknown> {
  commits.push(running);
  // `isCommitted` handles the error. Until then it must not count as unhandled, which would end the process.
  running.catch(() => undefined);
  return running;
}

/**
 * Tells whether one of a handler's commits has completed any of its jobs. A commit that it did not await counts too.
 *
 * @throws what ended the last commit, if none has.
 */
export async function isCommitted(
  options: AttemptOptions,
  jobs: readonly HeldJob[],
  commits: readonly Promise<unknown>[],
): Promise<boolean> {
  const results = await Promise.allSettled(commits);
  const errors: unknown[] = results.flatMap((result) =>
    result.status === "rejected" ? [result.reason] : [],
  );
  const committed = jobs.find(({ commit }) => commit === "committed");
  if (committed !== undefined)
    for (const error of errors.filter(isSecondCommit)) reportLate(options, committed, error);
  else if (errors.length > 0) throw errors.findLast((error) => !isSecondCommit(error)) ?? errors[0];
  return committed !== undefined;
}

const isSecondCommit = (error: unknown): boolean => isAttemptError(error, "COMMITTED_TWICE");

/** Tells of an error that came after the job was done. */
export function reportLate({ emit }: AttemptOptions, held: HeldJob, error: unknown): void {
  emit?.({
    type: "handler.errored_after_commit",
    ...eventAttempt(held),
    error: attemptEventError(error),
  });
}

/**
 * Checks a handler's result against its schema, and gives the JSON to store.
 *
 * @throws {AttemptError} `RESULT_INVALID` when it does not fit. Then the attempt errors.
 */
export function resultText(held: HeldJob, result: unknown, maxBytes: number): string | null {
  try {
    return parseResult(held.job.name, held.definition, result, maxBytes);
  } catch (error) {
    if (!isQueueError(error)) throw error;
    throw attemptError(held, "RESULT_INVALID", error.message, error);
  }
}

/** The job that a handler runs. */
export interface HandlerJob<N extends string = string> {
  readonly id: number;
  readonly name: N;
  readonly queue: string;
  readonly priority: number;
  /** The number of this attempt, counted from 1. A new step gives the job all its attempts back, so it is 1 again after that. */
  readonly attempt: number;
  readonly maxAttempts: number;
  /**
   * Whether this is the last attempt: if the handler throws now, the job fails.
   *
   * In a durable function it is false after a new step, and while the job is handed over. If a step has thrown in the
   * last attempt, it stays true for the steps that undo or report, and the job fails when the error is thrown on.
   */
  readonly isLastAttempt: boolean;
  /** The idempotency key. Pass it on to other services, so that they refuse a second call. */
  readonly idempotencyKey: string | null;
  readonly createdAt: Date;
}

/** Tells a handler of its job. */
export function describeJob({ job, definition }: HeldJob): HandlerJob {
  return {
    id: job.id,
    name: definition.presentName ?? job.name,
    queue: job.queue,
    priority: job.priority,
    attempt: job.attempts,
    maxAttempts: job.maxAttempts,
    isLastAttempt: isLastAttempt(job),
    idempotencyKey: job.idempotencyKey,
    createdAt: new Date(job.createdMs),
  };
}

/**
 * Reads the payload that a handler gets.
 *
 * @throws {AttemptError} `STORED_PAYLOAD_INVALID` when it does not fit the schema.
 */
export function readPayload(held: HeldJob): unknown {
  const stored = parseStored(held.definition, held.job.payload);
  if (stored.ok) return stored.output;
  const issues = stored.issues
    .map(({ path, message }) => `${path.join(".") || "payload"}: ${message}`)
    .join("; ");
  throw attemptError(
    held,
    "STORED_PAYLOAD_INVALID",
    `the stored payload does not fit the schema of this worker (${issues.slice(0, 1_000)}). Run workers whose schema takes it, or mend the row.`,
  );
}
