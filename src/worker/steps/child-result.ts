import { JobFailedError } from "../../errors.js";
import { failureOf } from "../../queries/ends/job-error.js";
import { type ChildEnd, MAX_RESULTS_BYTES } from "../../queries/steps/child-ends.js";
import type { JobDefinition } from "../../registry/job-definition.js";
import { readResult } from "../../registry/read-result.js";
import type { ChildResult } from "./step.js";
import { misused } from "./step-rules.js";

/**
 * Tells how a job of a step ended, with its result read by its schema.
 *
 * @throws {QueueError} `INVALID_PAYLOAD` when the stored result does not fit that; `STEP_MISUSED` when the results are too large.
 */
export function childResult(
  name: string,
  definition: JobDefinition,
  { id, status, error = null, thrown, result, isTooLarge, isResultGone }: ChildEnd,
): ChildResult<JobDefinition> {
  if (status !== "done") return { status, id, error, ...failureOf(thrown) };
  if (isResultGone && definition.result !== undefined)
    return { status: "deleted", id, error: "It was done, but no table has kept its result." };
  if (isTooLarge)
    throw misused(
      `The results of step.jobs("${name}") are larger than ${MAX_RESULTS_BYTES} bytes in all. Store them in a table of your own, and return their ids.`,
    );
  return { status, id, result: readResult({ id, name }, definition, result) };
}

/**
 * The result of the only job of a step.
 *
 * @throws {JobFailedError} when that did not succeed.
 */
export function resultOfOne(
  jobName: string,
  definition: JobDefinition,
  [end]: readonly ChildEnd[],
): unknown {
  const child = childResult(jobName, definition, end as ChildEnd);
  if (child.status === "done") return child.result;
  throw new JobFailedError({ jobId: child.id, jobName }, child.status, child.error, child.cause);
}
