import { QueueError } from "../errors.js";
import { invalidOption, refuseUnknownOptions } from "../options/option-checks.js";
import type { JobMap } from "../registry/job-definition.js";
import type { NewJob } from "../row/insert.js";
import type { EnqueueItem } from "./enqueue.js";
import { type Admission, prepareJob } from "./prepare-job.js";

/**
 * The longest JSON text of a batch. PostgreSQL's jsonb ends at 256 MB, and may need six bytes for a
 * character (`1,`).
 */
const MAX_BATCH_LENGTH = 40 * 1024 * 1024;

/**
 * Checks the jobs of a batch and makes them ready to insert. Synchronous.
 *
 * @throws {QueueError} as `prepareJob` does, naming the index of the job, or when the batch is too
 * large.
 */
export function prepareBatch(
  admission: Admission,
  items: readonly EnqueueItem<JobMap>[],
): readonly NewJob[] {
  if (!Array.isArray(items)) throw invalidOption("enqueueMany(): jobs", "an array", items);
  let length = 0;
  // Not `items.map()`, which would skip holes in the array.
  return Array.from(items, (item: EnqueueItem<JobMap>, index) => {
    const job = inBatch(index, () => {
      refuseUnknownOptions("job", item, ["name", "payload", "options"]);
      return prepareJob(admission, item.name, item.payload, item.options);
    });
    length += job.payload.length + (job.input?.length ?? 0);
    if (length <= MAX_BATCH_LENGTH) return job;
    throw new QueueError(
      "INVALID_PAYLOAD",
      `enqueueMany(), job ${index}: the batch has more than ${MAX_BATCH_LENGTH} characters. Split it.`,
    );
  });
}

/** Adds the index of the job to an error. */
function inBatch(index: number, prepare: () => NewJob): NewJob {
  try {
    return prepare();
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    const issues = error.issues.map((issue) => ({ ...issue, path: [index, ...issue.path] }));
    throw new QueueError(error.code, `enqueueMany(), job ${index}: ${error.message}`, {
      issues,
      ...("cause" in error && { cause: error.cause }),
    });
  }
}
