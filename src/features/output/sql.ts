/**
 * The statements by which workers write, load and prune the output table.
 *
 * Invariant: a row is inserted only while the job's row stands at the claim of its run, and is locked. So the rows of a
 * job become visible in the order of their lease versions and numbers, and a later run finds all rows of earlier ones.
 */
import type { Executor } from "../../db/executor.js";
import { type Answers, LOCKED } from "../../db/gathering.js";
import {
  readIntegers,
  readJson,
  statement,
  statementByShape,
  textList,
} from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { SweptPage } from "../../engine/prune/orphans.js";
import { type Attempt, FENCE, fenceOf, fenceValues } from "../../row/fence.js";
import { isOwnStep } from "../../row/steps.js";

/** What a run writes into a row. The texts are JSON. */
export interface OutputRow {
  readonly from: number | null;
  readonly count: number;
  readonly isCut: boolean;
  readonly chunks: string | null;
  readonly log: string | null;
  readonly notes: string | null;
}

/** The rows of one run that are not known to be stored. They are written together or not at all. */
export interface Flush {
  readonly attempt: Attempt;
  readonly rows: readonly (OutputRow & { readonly number: number })[];
  /** Whether the rows of the job's earlier runs are deleted, since these hold all that stays of them. */
  readonly replacesEarlier: boolean;
}

/** `cancelled`: the rows are stored, and somebody has asked to cancel the job. `lost`: nothing is stored. */
export type FlushAnswer = "stored" | "cancelled" | "lost";

/** The status is not asked for: a handler may log after its commit. */
const IS_WRITER = `id = item.id and ${fenceOf("item.version", "item.claimed_us")}`;

const WRITE_OUTPUT = statementByShape<boolean>(
  (isInTransaction) => (isInTransaction ? "write_output_in_transaction" : "write_output"),
  (isInTransaction) => `
  with tried as materialized (
    select item.*, job.*
    from jsonb_to_recordset($items::text::jsonb) as item(nth int, id bigint, version int, claimed_us float8, flushed jsonb, replaces boolean)
    left join lateral (
      select created_at, cancel_requested_at is not null as is_cancelled from {jobs} where ${IS_WRITER}
      -- A transaction of the app may wait: it holds up no other job.
      for no key update ${isInTransaction ? "" : "skip locked"}
    ) as job on true
  ),
  written as (
    insert into {output} (job_id, job_created_at, written_at, lease_version, number, chunks_from, chunk_count, is_cut, chunks, log, notes)
    select id, created_at, statement_timestamp(), version, number, "from", count, "isCut", chunks, log, notes
    from tried, jsonb_to_recordset(flushed) as entry(number int, "from" int, count int, "isCut" boolean, chunks text, log text, notes text)
    where created_at is not null
    -- The row was sent before, and its answer was lost.
    on conflict (job_id, job_created_at, lease_version, number) do nothing
  ),
  replaced as (
    delete from {output} where id = any(array(
      select old.id from tried cross join lateral (
        select id from {output} where job_id = tried.id and job_created_at = tried.created_at and lease_version < version offset 0
      ) as old
      where replaces
    ))
  )
  select nth, case when is_cancelled then 'cancelled'
    -- A scalar subquery with a limit: "exists" may be planned as a hash of the whole table.
    else coalesce((select 'locked' from {jobs} where ${IS_WRITER} limit 1), 'lost') end as answer
  from tried as item where is_cancelled is not false`,
);

/** Writes the rows of many runs. It may be sent twice. */
export async function writeOutput(
  executor: Executor,
  tables: TableNames,
  flushes: readonly Flush[],
  isInTransaction = false,
): Promise<Answers<FlushAnswer>> {
  const items = flushes.map(({ attempt, rows, replacesEarlier }, nth) => ({
    ...fenceValues(attempt),
    nth,
    flushed: rows,
    replaces: replacesEarlier,
  }));
  const values = { items: JSON.stringify(items) };
  const rows = await executor.run(WRITE_OUTPUT(tables, isInTransaction, values));
  const answers = new Map(rows.map(({ nth, answer }) => [Number(nth), answer]));
  return flushes.map((_, nth) => {
    const answer = answers.get(nth) ?? "stored";
    return answer === "locked" ? LOCKED : (answer as FlushAnswer);
  });
}

/** A row of an earlier run. */
export interface EarlierRow extends Pick<OutputRow, "from" | "chunks" | "log" | "notes"> {
  /** Whether the job's steps have begun anew since, by a restart or a requeue. */
  readonly isBeforeStart: boolean;
}

/** What earlier runs of a job have left. */
export interface Earlier {
  readonly rows: readonly EarlierRow[];
  /** The names of its recorded steps. Null if it has no step and no wait. */
  readonly steps: readonly string[] | null;
}

const LOAD_OUTPUT = statement(
  "load_output",
  `
  with job as materialized (select created_at from {jobs} where id = $id::bigint and ${FENCE}),
  step as materialized (
    select kind, name, ended_at from {steps} as step where job_id = $id::bigint and ${isOwnStep("step", "$id::bigint")}
  )
  select (
    select json_agg(json_build_object(
      'from', chunks_from, 'chunks', chunks, 'log', log, 'notes', notes,
      'isBeforeStart', (written_at < (select max(ended_at) from step where kind = 'start')) is true
    ) order by lease_version, number)::text
    from {output} where job_id = $id::bigint and job_created_at = (select created_at from job)
  ) as earlier, (
    select coalesce(json_agg(name) filter (where kind = 'step'), '[]')::text from step where kind <> 'start' having count(*) > 0
  ) as steps`,
);

/** Reads what earlier runs of a job have written, and which of their steps count. */
export async function loadOutput(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
): Promise<Earlier> {
  const [row] = await executor.run(LOAD_OUTPUT(tables, fenceValues(attempt)));
  return { rows: readJson(row?.["earlier"]) ?? [], steps: readJson(row?.["steps"]) };
}

/** Reads only the catalog, and by oid, so that it aborts no transaction. */
const MAY_USE_OUTPUT = statement(
  "may_use_output",
  `
  select bool_and(has_table_privilege(to_regclass($table::text)::oid, privilege)) as may
  from unnest($privileges::text::text[]) as privilege`,
);

/** Tells whether the output table exists, and the session's role has these privileges on it. */
export async function mayUseOutput(
  executor: Executor,
  tables: TableNames,
  ...privileges: readonly ("select" | "delete")[]
): Promise<boolean> {
  const values = { table: tables.output, privileges: textList(privileges) };
  const [row] = await executor.run(MAY_USE_OUTPUT(tables, values));
  return row?.["may"] === true;
}

/** How many jobs one statement looks at, and how many rows it deletes. */
export const JOBS_PER_PAGE = 2_000;
const MOST_ROWS = 10_000;

/** The rows of a deleted job stay until its last one is so old, so that its readers can finish. */
export const GRACE_MS = 600_000;

const nextJob = (isBehind: string): string =>
  `select job_id, job_created_at from {output} where ${isBehind} order by job_id, job_created_at limit 1`;

const IS_OF_WRITER = "job_id = writer.job_id and job_created_at = writer.job_created_at";

const PRUNE_OUTPUT = statement(
  "prune_output",
  `
  -- It hops from job to job through the index, since one job may have thousands of rows.
  with recursive writer as (
    select 1 as nth, * from (${nextJob("job_id > $after::bigint")}) as first
    union all
    select nth + 1, later.* from writer
    cross join lateral (${nextJob("(job_id, job_created_at) > (writer.job_id, writer.job_created_at)")}) as later
    where nth < ${JOBS_PER_PAGE}
  ),
  deleted as (
    delete from {output} where id = any(array(
      select old.id from writer cross join lateral (select id from {output} where ${IS_OF_WRITER} offset 0) as old
      where (select created_at from {jobs} where id = writer.job_id limit 1) is distinct from writer.job_created_at
        and (
          select written_at from {output} where ${IS_OF_WRITER} order by lease_version desc, number desc limit 1
        ) < statement_timestamp() - interval '${GRACE_MS} milliseconds'
      limit ${MOST_ROWS}
    ))
    returning id
  )
  select (select job_id::text from writer where nth = ${JOBS_PER_PAGE}) as last, (select count(*) from deleted)::int as deleted,
    (select job_id from {output} order by job_id desc limit 1)::text as max`,
);

/** Deletes the rows of jobs that are gone, as far as they are among the next jobs behind the id `after`. */
export async function pruneOutput(
  executor: Executor,
  tables: TableNames,
  after: number,
): Promise<SweptPage> {
  const [row] = await executor.run(PRUNE_OUTPUT(tables, { after }));
  const deleted = Number(row?.["deleted"]);
  const next = deleted === MOST_ROWS ? after : (readIntegers(row?.["last"])[0] ?? null);
  return { next, max: Number(row?.["max"]), deleted };
}
