import { type Admission, hasPerKey, prepareJob } from "../../enqueue/prepare-job.js";
import type { AwaitingJob } from "../../queries/settle/cancel-follow-ups.js";
import type { ChildEnd } from "../../queries/steps/child-ends.js";
import type { StepOfCancelled } from "../../queries/steps/read-cancelled-steps.js";
import { definitionOf } from "../../registry/define-jobs.js";
import { presentNameOf } from "../../registry/earlier-names.js";
import type { CancelledJob, DoneStep, FailedJob } from "../../registry/follow-up-payloads.js";
import type { JobMap } from "../../registry/job-definition.js";
import type { NewJob } from "../../row/insert.js";
import type { HeldJob } from "../hold/held-job.js";
import { storedError } from "./stored-error.js";

/** The payload of the job that has ended was already checked when it was enqueued. */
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
  const { step } = held.stepsOf(thrown);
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

/** Those of the names, earlier ones included, whose definitions have `whenCancelled`. */
export const namesWithWhenCancelled = (jobs: JobMap, names: readonly string[]): readonly string[] =>
  names.filter((name) => jobs[presentNameOf(jobs, name)]?.whenCancelled !== undefined);

/** Makes the job that `whenCancelled` asks for. Undefined if the definition names none. */
export function cancelFollowUpOf(
  admission: FollowUpAdmission,
  job: Omit<AwaitingJob, "version">,
  steps: readonly StepOfCancelled[],
): NewJob | undefined {
  const definition = definitionOf(admission.jobs, job.name);
  if (definition.whenCancelled === undefined) return undefined;
  const cancelled: CancelledJob = {
    id: job.id,
    name: definition.presentName ?? job.name,
    payload: job.payload,
    hasStarted: job.hasStarted,
    isReplaced: job.isReplaced,
    steps: steps.filter(({ isDone }) => isDone).map(doneStep),
    otherChildren: steps.flatMap(({ children }) => children ?? []),
  };
  const { traceContext } = job;
  return { ...prepared(admission, definition.whenCancelled, cancelled), traceContext };
}

function doneStep({ kind, name, hasValue, text }: StepOfCancelled): DoneStep {
  if (text === null) return hasValue ? { name, isTooLarge: true } : { name };
  if (kind === "step") return { name, value: JSON.parse(text) };
  const ends: readonly ChildEnd[] = JSON.parse(text);
  if (ends.some(({ isTooLarge }) => isTooLarge)) return { name, isTooLarge: true };
  return { name, results: ends.map(({ result = null }) => result) };
}

/**
 * If its schema or one of its key functions throws, the job is enqueued all the same: with the
 * payload as it is, and without keys. A strict schema that does not know `error.step` gets the
 * payload without that.
 */
function prepared(
  admission: FollowUpAdmission,
  name: string,
  ended: FailedJob | CancelledJob,
): NewJob {
  try {
    return prepareJob({ ...admission, maxPayloadBytes: ANY_SIZE }, name, ended);
  } catch {
    if ("error" in ended) {
      const { step, ...error } = ended.error;
      if (step !== undefined) return prepared(admission, name, { ...ended, error });
    }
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
      isPerKey: hasPerKey(admission.limits, queue),
      limitKey: null,
      maxDelayMs: null,
      payload: JSON.stringify(ended),
      input: null,
      traceContext: null,
    };
  }
}
