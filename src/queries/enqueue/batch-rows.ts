import type { Value } from "../../drizzle/executor.js";
import type { NewJob } from "../../row/insert.js";
import { type Field, fieldsOf, parameterOf, type Shape } from "../../row/insert.js";
import { dueAt, milliseconds } from "./enqueue-parts.js";

/**
 * A batch of jobs is sent as the options of its first job, a list of payloads, and a list that says
 * how each job differs from the first one. To read every option from every job would cost 2 to 3 µs
 * of the 13 µs that a job takes.
 */

/**
 * An option of one job: its own value if it differs from the first job, otherwise the value of the
 * first job.
 */
const option = (name: string, type: string): string =>
  `coalesce((other->>'${name}')::${type}, $${name}::${type})`;

function fieldOfJob(field: Field): string {
  const { name, type, feature } = field;
  if (name === "payload") return "payload";
  if (feature === undefined || feature === "perKey") return option(name, type);
  // All jobs of a batch have the same trace and the same parent.
  if (feature === "traced" || feature === "child") return parameterOf(field);
  return `(other->>'${name}')::${type}`;
}

/** SQL that turns the values of {@link batchValues} into rows, one for each job, as `Rows` describes them. */
export function batchRows(shape: Shape): string {
  const columns = [
    ...fieldsOf(shape).map((field) => `${fieldOfJob(field)} as ${field.column}`),
    `${dueAt("(other->>'runAt')", option("delayMs", "float8"))} as due_at`,
    ...(shape.includes("keyed") ? ["(other->>'input')::jsonb as input"] : []),
    ...(shape.includes("debounced")
      ? [`${milliseconds("(other->>'maxDelayMs')::float8")} as max_delay`]
      : []),
  ];
  return `
  select place, ${columns.join(", ")}
  from rows from (jsonb_array_elements($payloads::text::jsonb), jsonb_array_elements($others::text::jsonb))
    with ordinality as given (payload, other, place)`;
}

/** The values of a batch, for {@link batchRows}. `first` is the first of its jobs. */
export function batchValues(
  first: NewJob,
  jobs: readonly NewJob[],
): Readonly<Record<string, Value>> {
  const usual = {
    ...first,
    runAt: null,
    idempotencyKey: null,
    orderingKey: null,
    holdsKey: null,
    sequenceNumber: null,
    limitKey: null,
    maxDelayMs: null,
    input: null,
  };
  const others = jobs.map((job) => differences(job, usual));
  return {
    ...usual,
    payloads: `[${jobs.map(({ payload }) => payload).join(",")}]`,
    others: others.some((other) => other !== "{}") ? `[${others.join(",")}]` : null,
  };
}

/** All options of a job. The payload is sent by itself, so that PostgreSQL parses it only once. */
const OPTIONS = [
  "queue",
  "name",
  "priority",
  "maxAttempts",
  "runAt",
  "delayMs",
  "idempotencyKey",
  "orderingKey",
  "holdsKey",
  "sequenceNumber",
  "isPerKey",
  "limitKey",
  "maxDelayMs",
  "input",
] as const satisfies readonly (keyof NewJob)[];

/**
 * How a job differs from the first one, as JSON. It is written by hand since it is empty for most
 * jobs.
 */
function differences(job: NewJob, usual: NewJob): string {
  let members = "";
  for (const field of OPTIONS) {
    if (job[field] === usual[field]) continue;
    members += `${members && ","}"${field}":${JSON.stringify(job[field])}`;
  }
  return `{${members}}`;
}
