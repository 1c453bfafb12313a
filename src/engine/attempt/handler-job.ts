import { isLastAttempt, type LeasedJob } from "../lease/leased-job.js";

/** The job that a handler runs. */
export interface HandlerJob<N extends string = string> {
  readonly id: number;
  readonly name: N;
  readonly queue: string;
  readonly priority: number;
  /** The attempt number, starting at 1. Recording a new step resets it to 1. */
  readonly attempt: number;
  readonly maxAttempts: number;
  /**
   * Whether this is the last attempt: if the handler throws now, the job fails.
   *
   * In a handler that uses steps, recording a new step resets the attempt count, which makes this
   * false. It is also false while the worker is releasing the job to be resumed later. If a step
   * throws in the last attempt, it stays true during later steps, such as a refund in a `catch`
   * block, and the job fails when the handler rethrows the error.
   */
  readonly isLastAttempt: boolean;
  /**
   * The idempotency key. Pass it to other services so that they can deduplicate calls. With a
   * `keepKey` other than `"always"`, the job's id and enqueue time are appended, so that the next
   * job with the same key is not treated as a duplicate. A tenant's key has a prefix such as
   * `tenant:"acme":`. Encode it with `encodeURIComponent` before using it in a header.
   */
  readonly idempotencyKey: string | null;
  readonly createdAt: Date;
}

export function toHandlerJob({ job, definition }: LeasedJob): HandlerJob {
  return {
    id: job.id,
    name: definition.presentName ?? job.name,
    queue: job.queue,
    priority: job.priority,
    attempt: job.attempts,
    maxAttempts: job.maxAttempts,
    isLastAttempt: isLastAttempt(job),
    idempotencyKey: job.sharesIdempotencyKey
      ? `${job.idempotencyKey}-${job.id}-${job.createdMs}`
      : job.idempotencyKey,
    createdAt: new Date(job.createdMs),
  };
}
