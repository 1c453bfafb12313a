import { type Admission, prepareJob } from "../../enqueue/prepare-job.js";
import type { NewJob } from "../../queries/enqueue/enqueue-parts.js";
import { definitionOf } from "../../registry/define-jobs.js";
import type { FailedJob } from "../../registry/failed-job.js";
import type { HeldJob } from "../hold/held-job.js";
import { stepsOfError } from "../steps/step-errors.js";
import { storedError } from "./stored-error.js";

/** The payload of the failed job was already checked when it was enqueued. */
const ANY_SIZE = Number.MAX_SAFE_INTEGER;

/** What the job that follows is checked against. */
export type FollowUpAdmission = Omit<Admission, "maxPayloadBytes">;

/**
 * Makes the job that `whenFailed` asks for when this job has failed for good. Undefined if its
 * definition names none.
 */
export function followUpOf(
  admission: FollowUpAdmission,
  held: HeldJob,
  thrown: unknown,
): NewJob | undefined {
  const { job, definition } = held;
  const name = definition.whenFailed;
  if (name === undefined) return undefined;
  const { code, name: errorName, message } = storedError(thrown);
  const { step } = stepsOfError(held, thrown);
  const failed: FailedJob = {
    id: job.id,
    name: definition.presentName ?? job.name,
    attempts: job.attempts,
    payload: job.payload,
    error: { name: errorName, message, code, ...(step !== undefined && { step }) },
  };
  const traceContext = job.traceContext && JSON.stringify(job.traceContext);
  return { ...prepared(admission, name, failed), traceContext };
}

/**
 * If its schema or one of its key functions throws, the job is enqueued all the same: with the
 * payload as it is, and without keys. A strict schema that does not know `error.step` gets the
 * payload without that.
 */
function prepared(admission: FollowUpAdmission, name: string, failed: FailedJob): NewJob {
  try {
    return prepareJob({ ...admission, maxPayloadBytes: ANY_SIZE }, name, failed);
  } catch {
    const { step, ...error } = failed.error;
    if (step !== undefined) return prepared(admission, name, { ...failed, error });
    const { queue, priority, maxAttempts, debounce } = definitionOf(admission.jobs, name);
    return {
      name,
      queue,
      priority,
      maxAttempts,
      runAt: null,
      delayMs: debounce?.delayMs ?? 0,
      idempotencyKey: null,
      orderingKey: null,
      holdsKey: null,
      sequenceNumber: null,
      limitKey: null,
      maxDelayMs: null,
      payload: JSON.stringify(failed),
      input: null,
      traceContext: null,
    };
  }
}
