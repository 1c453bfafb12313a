import type { Executor, Row, Statement, Value } from "../../drizzle/executor.js";
import type { NewJob } from "../../row/insert.js";
import { type Shape, shapeOfJobs } from "../../row/insert.js";
import type { JobState } from "../../tables/job-states.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Template, template } from "../template.js";
import { batchRows, batchValues } from "./batch-rows.js";
import { type InsertedJob, IS_ALIVE, tooLate, wakeFor } from "./enqueue-parts.js";
import { type Gate, insertRowsParts, keylessPart } from "./insert-rows.js";

/** Makes the statement for a batch of at least one job. */
export type BatchStatement = (
  jobs: readonly NewJob[],
  moreValues?: Readonly<Record<string, Value>>,
) => Statement;

/** Wakes workers for the jobs of `written`, but only for those that are due before their next poll. */
export const WAKE_FOR_WRITTEN = wakeFor(
  `select queue, name, count(*) as jobs, min(due_at) as due from written
    where due_at <= (
      select statement_timestamp() + max(poll_interval_ms) * interval '1200 microseconds'
      from {workers} where waiting and ${IS_ALIVE}
    )
    group by queue, name`,
  tooLate("line.due"),
);

/** The parts that write the jobs of a batch: see `insertRowsParts`. */
export const batchParts = (shape: Shape, gate?: Gate): string =>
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
