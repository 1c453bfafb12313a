import type { Executor, Statement } from "../db/executor.js";
import { type Template, template } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";
import { blockersOf, HAS_OLD_SNAPSHOT } from "../row/heads.js";
import {
  insertSql,
  type NewJob,
  parameterOf,
  type Shape,
  type Source,
  shapeOfJobs,
} from "../row/insert.js";
import type { JobState } from "../row/types.js";
import { dueAt, hashOf, type InsertedJob, IS_ALIVE, placesOf, tooLate } from "./new-job.js";

/**
 * How to look for an idle worker for a job that is due at once, as nearly every job is.
 *
 * - `now`: the statement wakes one.
 * - `telling`: the same, and it also answers whether there was one.
 * - `quiet`: it does not look.
 */
export type Wake = "now" | "telling" | "quiet";

/** The forms of the statement. It is planned at each call, so each form has only the parts that its job needs. */
export type When = Wake | "later";

/** Makes the statement for one job. */
export type JobStatement = (job: NewJob, wake: Wake) => Statement;

/** Whether the statements of this file can insert the job. A debounced job goes as a batch of one. */
export const fitsSingleInsert = ({ maxDelayMs }: NewJob): boolean => maxDelayMs === null;

const DUE_LATER = dueAt("$runAt::text", "$delayMs::float8");

const fromParameters = (when: When): Source => ({
  read: parameterOf,
  dueAt: when === "later" ? DUE_LATER : "statement_timestamp()",
  hash: "hash",
  blockers: blockersOf("$queue::text", "$orderingKey::text"),
});

/**
 * SQL that notifies idle workers that serve the new job, with its id and queue.
 *
 * It notifies two workers at random, so that a worker that is about to stop does not hold the job
 * up. It stands in `returning`, so it runs only if the job was inserted.
 */
export const wakeForOne = (condition = ""): string =>
  `array(
    select pg_notify('{channel}', id || ' ' || job.id::text || ' ' || job.queue)::text from {workers}
    where waiting and ${IS_ALIVE}
      and $queue::text = any(queues) and $name::text = any(names) ${condition}
    order by random() limit 2
  )`;

/**
 * What the statement answers: the new job's id. "telling" adds "nobody" if no idle worker serves
 * such jobs. A transaction that sees old data cannot know that.
 */
const returning = {
  now: `job.id::text as id, ${wakeForOne()} as woken`,
  telling: `concat_ws(' ', job.id, case when ${wakeForOne()} <> '{}' then null when ${HAS_OLD_SNAPSHOT} then null else 'nobody' end) as id`,
  quiet: "job.id::text as id",
  later: `job.id::text as id, ${wakeForOne(tooLate(DUE_LATER))} as woken`,
};

/** SQL that inserts a job without an idempotency key. */
export const insertKeyless = (shape: Shape, when: When): string =>
  insertSql(shape, fromParameters(when), returning[when]);

const known = placesOf("$name::text", "$idempotencyKey::text");

/**
 * The parts `known` and `inserted`: they insert a job with an idempotency key, or find the job that has the key.
 *
 * If the key is known, the insert is not tried: it would use up an id, and wait for a transaction
 * that deletes the job. The jobs are searched before the processed keys, since their rows say more.
 * The answer is one text, which {@link readKnown} compares: the statement is planned at each call,
 * and every expression in it costs time.
 */
export const keyedParts = (shape: Shape, when: When): string => `
known as (
  select ${hashOf("coalesce($input::text, $payload::text)::jsonb")} as hash, coalesce(
    (select concat_ws(',', id, status, input_hash) from ${known.jobs}),
    (select concat_ws(',', job_id, 'done', input_hash) from ${known.processedKeys})
  ) as first
), inserted as (${insertSql(shape, { ...fromParameters(when), from: "known where first is null" }, returning[when])}
)`;

const insertJobSql = (shape: Shape, when: When): string =>
  shape.includes("keyed")
    ? `with ${keyedParts(shape, when)}
      select (select id from inserted) as id, first as known, hash::text as hash from known`
    : insertKeyless(shape, when);

/** Creates the statements for a set of tables. The text of each form is prepared when it is first needed. */
export function jobStatement(
  tables: TableNames,
  textOf: (shape: Shape, when: When) => string = insertJobSql,
): JobStatement {
  const templates = new Map<string, Template>();
  return (job, wake) => {
    const when = job.runAt === null && job.delayMs === 0 ? wake : "later";
    const shape = shapeOfJobs([job]);
    const form = shape.length === 0 ? when : `${when}_${shape.join("_")}`;
    let prepared = templates.get(form);
    if (prepared === undefined) {
      prepared = template(`insert_${form}_job`, textOf(shape, when), tables);
      templates.set(form, prepared);
    }
    return prepared.bind({ ...job });
  };
}

/**
 * Inserts a job, or finds the job that has its idempotency key. Wakes an idle worker unless `wake`
 * is "quiet".
 *
 * Locks no existing row. If another transaction is inserting the same idempotency key, this waits
 * for it. If that transaction commits, the answer is undefined, since this statement cannot see its
 * row yet: call again. The answer is also undefined if another job has become the head of the
 * ordering key since the statement began, which is rare.
 */
export async function insertJob(
  executor: Executor,
  statementFor: JobStatement,
  job: NewJob,
  wake: Wake,
): Promise<InsertedJob | undefined> {
  const [row] = await executor.run(statementFor(job, wake));
  if (typeof row?.["known"] === "string") return readKnown(row["known"], String(row["hash"]));
  if (typeof row?.["id"] !== "string") return undefined;
  const [id, found] = row["id"].split(" ");
  return {
    id: Number(id),
    created: true,
    status: "queued",
    conflict: false,
    foundNoWorker: found === "nobody",
  };
}

/** The statement that wakes a worker for a job that was inserted quietly. */
export const wakeForJobTemplate = (tables: TableNames): Template =>
  template(
    "wake_for_job",
    `select ${wakeForOne()} as woken from (select $id::bigint as id, $queue::text as queue) job`,
    tables,
  );

/** Wakes a worker for a job that was inserted quietly. */
export async function wakeForJob(
  executor: Executor,
  wake: Template,
  { queue, name }: NewJob,
  id: number,
): Promise<void> {
  await executor.run(wake.bind({ id, queue, name }));
}

/** Reads `id,status,hash`. A row that was inserted by hand may lack the hash. */
function readKnown(known: string, hash: string): InsertedJob {
  const [id = "", status = ""] = known.split(",", 2);
  const first = known.slice(id.length + status.length + 2);
  return {
    id: Number(id),
    created: false,
    status: status as JobState,
    conflict: first !== "" && first !== hash,
  };
}
