import { parseStored } from "../../registry/parse-payload.js";
import { attemptError, type HeldJob, isLastAttempt } from "../hold/held-job.js";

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
