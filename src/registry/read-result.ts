import { QueueError } from "../errors.js";
import type { JobDefinition, ResultOutput } from "./job-definition.js";
import { readStored } from "./parse-payload.js";

/**
 * Reads the stored result of a job by its schema. Null if the job has none.
 *
 * @throws {QueueError} `INVALID_PAYLOAD` when it does not fit.
 */
export function readResult(
  { id, name }: { readonly id: number; readonly name: string },
  { result: schema }: JobDefinition,
  stored: unknown,
): ResultOutput<JobDefinition> {
  if (schema === undefined) return null;
  const read = readStored(schema, stored ?? null);
  if (read.ok) return read.output;
  const remedy =
    stored === null || stored === undefined
      ? "None is stored, such as after a worker of 0.1.0 with `done: 0`. Let the schema take null."
      : "Let the schema take what earlier versions have stored.";
  throw new QueueError(
    "INVALID_PAYLOAD",
    `The result of job ${id} ("${name}") does not fit the schema of this process. ${remedy}`,
    { issues: read.issues },
  );
}
