import type { Executor, Row, Statement, Value } from "../db/executor.js";
import { type Template, template } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";
import {
  type Field,
  fieldsOf,
  type NewJob,
  parameterOf,
  type Shape,
  shapeOfJobs,
} from "../row/insert.js";
import type { JobState } from "../row/types.js";
import {
  fitsSingleInsert,
  insertKeyless,
  jobStatement,
  keyedParts,
  type When,
} from "./insert-one.js";
import { type Gate, insertRowsParts, keylessPart } from "./insert-rows.js";
import { dueAt, type InsertedJob, IS_ALIVE, milliseconds, tooLate, wakeFor } from "./new-job.js";

/** Makes the statement for a batch of at least one job. */
export type BatchStatement = (
  jobs: readonly NewJob[],
  moreValues?: Readonly<Record<string, Value>>,
) => Statement;

/** Wakes workers for the jobs of `written`, but only for those that are due before their next poll. */
const WAKE_FOR_WRITTEN = wakeFor(
  `select queue, name, count(*) as jobs, min(due_at) as due from written
    where due_at <= (
      select statement_timestamp() + max(poll_interval_ms) * interval '1200 microseconds'
      from {workers} where waiting and ${IS_ALIVE}
    )
    group by queue, name`,
  tooLate("line.due"),
);

/** The parts that write the jobs of a batch: see `insertRowsParts`. */
const batchParts = (shape: Shape, gate?: Gate): string =>
  insertRowsParts(shape, { given: batchRows, kind: "batch", gate });

/**
 * SQL that inserts a batch. It answers with one row, whatever the number of jobs. An id is left empty
 * if the job's key was taken meanwhile.
 */
export function insertJobsSql(shape: Shape, gate?: Gate): string {
  if (gate === undefined && !shape.includes("keyed") && !shape.includes("ordered"))
    return `
with ${keylessPart(shape, batchRows(shape))}
select (select string_agg(id::text, ',' order by id) from written) as drawn, ${WAKE_FOR_WRITTEN} as woken`;
  return `
with ${batchParts(shape, gate)}
select (select string_agg(case when id in (select id from written) then id::text else '' end, ',' order by place) from added) as drawn,
  (select json_agg(json_build_array(place - 1, known_id, known_status, known_hash <> hash)) from item
    where known_id is not null)::text as known,
  ${WAKE_FOR_WRITTEN} as woken`;
}

/**
 * Creates the statements for a set of tables. The text of each shape is prepared when it is first needed.
 *
 * @param lastWords The end of their names.
 */
export function batchStatement(
  tables: TableNames,
  textOf: (shape: Shape) => string = insertJobsSql,
  lastWords = "jobs",
): BatchStatement {
  const templates = new Map<string, Template>();
  return (jobs, moreValues) => {
    const shape = shapeOfJobs(jobs);
    const name = ["insert", ...shape, lastWords].join("_");
    const prepared = templates.get(name) ?? template(name, textOf(shape), tables);
    templates.set(name, prepared);
    const values = batchValues(jobs[0] as NewJob, jobs);
    return prepared.bind({ ...values, jobsTable: tables.jobs, ...moreValues });
  };
}

/**
 * Inserts jobs in one statement and answers in their order. Wakes idle workers. A debounced job that
 * has replaced a waiting one is answered like a job whose idempotency key is known.
 *
 * No two jobs may share a name and idempotency key. If a key belongs to another input, nothing is
 * inserted, and only the jobs with a known key are answered. Locks and waits as `insertJob` does,
 * key by key in a fixed order.
 */
export async function insertJobs(
  executor: Executor,
  statementFor: BatchStatement,
  jobs: readonly NewJob[],
): Promise<readonly (InsertedJob | undefined)[]> {
  if (jobs.length === 0) return [];
  const [row] = await executor.run(statementFor(jobs));
  return answersOf(row, jobs.length);
}

/** The status is null for a job that was replaced. */
type Known = readonly [
  place: number,
  id: number,
  status: JobState | null,
  conflict: boolean | null,
];

/** Reads what {@link insertJobsSql} answers for so many jobs. */
export function answersOf(
  row: Row | undefined,
  count: number,
): readonly (InsertedJob | undefined)[] {
  const answers: (InsertedJob | undefined)[] = Array.from({ length: count });
  const { drawn, known } = row as { drawn: string | null; known?: string | null };
  for (const [place, id, status, conflict] of JSON.parse(known ?? "[]") as Known[]) {
    answers[place] = {
      id,
      created: false,
      status: status ?? "queued",
      conflict: conflict === true,
    };
  }
  const ids = (drawn ?? "").split(",");
  let next = 0;
  return answers.map((answer) => answer ?? newJob(ids[next++]));
}

/**
 * There is no id if there was a conflict, and an empty one if the job's key was taken meanwhile.
 */
const newJob = (id: string | undefined): InsertedJob | undefined =>
  id ? { id: Number(id), created: true, status: "queued", conflict: false } : undefined;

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
function batchRows(shape: Shape): string {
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
function batchValues(first: NewJob, jobs: readonly NewJob[]): Readonly<Record<string, Value>> {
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

/**
 * Fails with a text, so that the whole batch is rolled back. Plain SQL can only do that by reading
 * the text as a number. The column keeps the planner from trying it beforehand.
 */
const fail = (text: string, column: string): string =>
  `('drizzle-queue: ${text}' || left(${column}::text, 0))::integer::text`;

const contended = (column: string): string =>
  fail("KEY_CONTENDED, another transaction has just taken the key: send the batch again", column);

const conflict = (column: string): string =>
  fail("IDEMPOTENCY_CONFLICT, the idempotency key belongs to another input", column);

/** Inserts the job, or says which job has its idempotency key. */
const keyed = (shape: Shape, when: When): string => `
with ${keyedParts(shape, when)}
select case
    when first is null then coalesce((select id from inserted), ${contended("hash")})
    when split_part(first, ',', 3) in ('', hash::text) then split_part(first, ',', 1)
    else ${conflict("hash")}
  end as id, first is null as created from known`;

/** Another job may have become the head of the ordering key since the statement began. */
const keyless = (shape: Shape, when: When): string => `
with inserted as (${insertKeyless(shape, when)})
select coalesce((select id from inserted), ${contended("clock")}) as id, true as created
from (select statement_timestamp() as clock) as now`;

/** For a job that does not fit the single insert. The condition only makes the server wake the workers. */
const asBatchOfOne = (shape: Shape): string => `
with ${batchParts(shape)}
select case
    when known_hash <> hash then ${conflict("place")}
    else coalesce(known_id::text, (select id::text from written), ${contended("place")})
  end as id, known_id is null as created
from item where ${WAKE_FOR_WRITTEN} >= 0`;

/**
 * Creates the statement that inserts one job as part of a batch. It wakes an idle worker.
 *
 * Nobody can react between two statements of a batch. So if the job cannot be inserted, the
 * statement fails, and with it the batch.
 *
 * It answers one row: `id`, and `created`, which is false if another job has the idempotency key
 * or was replaced.
 */
export function insertInBatch(tables: TableNames): (job: NewJob) => Statement {
  const alone = jobStatement(tables, (shape, when) =>
    (shape.includes("keyed") ? keyed : keyless)(shape, when),
  );
  const ofOne = batchStatement(tables, asBatchOfOne);
  return (job) => (fitsSingleInsert(job) ? alone(job, "now") : ofOne([job]));
}
