/**
 * The statements of `whenCancelled`.
 *
 * Invariant: a cancelled job whose definition has `whenCancelled` gets exactly one follow-up for that
 * cancel. One statement inserts the follow-up and writes `followed_up_at`, if the job's row is still as it
 * was read. Until then the row is not pruned.
 *
 * Workers register each name that has the option: as a row of the processed keys table with an empty
 * key, which no job can have. Its `processed_at` says since when the option holds. So a deploy that adds
 * the option does not undo the cancels of last month, and workers without the definition know what to keep.
 */
import { runPieces } from "../../db/compose.js";
import type { Executor } from "../../db/executor.js";
import { integerList, statement, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { DuePiece } from "../../engine/next-due.js";
import { wokenPart } from "../../engine/settle/sql.js";
import type { NewJob } from "../../row/insert.js";
import { mayRead } from "../../row/installed.js";
import { lacksFollowUp } from "../../row/states.js";
import { type FollowUp, followUpsSql, readFollowUps } from "./sql.js";

/** A registration expires so long after the last worker that had the option. Workers renew it once a day. */
const REGISTERED_DAYS = 30;

const registration = (column: string, name: string): string => `(
  select ${column} from {processedKeys} as registered where registered.name = ${name} and registered.idempotency_key = '' limit 1
)`;

const isRenewedWithin = (days: number, name: string): string =>
  `${registration("expires_at", name)} > statement_timestamp() + interval '${REGISTERED_DAYS - days} days'`;

/**
 * SQL for whether the follow-up of `job` is still to be enqueued.
 *
 * A job that has never started may be cancelled before the first worker runs, as in a test. So for such a job
 * the option holds an hour earlier.
 */
export function awaitsFollowUp(job: string, name = `${job}.name`): string {
  const since = registration("processed_at", name);
  return `${lacksFollowUp(`${job}.`)}
    and ${job}.finished_at >= ${since} - interval '1 hour' and (${job}.lease_version = 0 or ${job}.finished_at >= ${since})`;
}

/** Only if a worker had the option in the last two days: the app may have removed it. */
const FIND_AWAITING = statement(
  "find_awaiting_follow_up",
  `
  select job.id::text as id from unnest($ids::text::bigint[]) as given (id)
  cross join lateral (select * from {jobs} where id = given.id limit 1) as job
  where ${awaitsFollowUp("job")} and ${isRenewedWithin(2, "job.name")}`,
);

/** Tells which of these jobs still await their follow-up. None, if this role may not read the processed keys. */
export async function findAwaiting(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<readonly number[]> {
  if (ids.length === 0 || !(await mayRead(executor, tables, "processedKeys"))) return [];
  const rows = await executor.run(FIND_AWAITING(tables, { ids: integerList(ids) }));
  return rows.map(({ id }) => Number(id));
}

const NAMES = "unnest($cancel_names::text::text[]) as given (name)";

/**
 * The jobs that await their follow-up, the oldest of each name first.
 *
 * The name is compared as a range, so that only the index of such jobs has this order. With `=`, the planner may take
 * the index of all ended jobs, and read each cancelled one.
 */
const awaiting = (columns: string, fits: string, limit: string): string => `
  select found.* from ${NAMES} cross join lateral (
    select ${columns} from {jobs} as job
    where job.name >= given.name and job.name <= given.name and ${awaitsFollowUp("job", "given.name")} and ${fits}
    order by job.name, job.finished_at limit ${limit}
  ) as found
  limit ${limit}`;

const NEEDS_REGISTRATION = `exists (
  select from ${NAMES}
  where (${isRenewedWithin(1, "given.name")}) is not true
)`;

/** The name of the duty that does this work. */
export const FOLLOW_UP_DUTY = "follow up cancelled jobs";

/** A worker follows up the cancelled jobs of its own names that have `whenCancelled`. */
export const followUpsDue = (names: readonly string[]): DuePiece => ({
  duty: {
    name: FOLLOW_UP_DUTY,
    hasWork:
      names.length === 0
        ? "false"
        : `${NEEDS_REGISTRATION} or (${awaiting("id", "true", "1")}) is not null`,
  },
  values: { cancel_names: textList(names) },
});

const REGISTER = statement(
  "when_cancelled_since",
  `
  insert into {processedKeys} (job_id, name, idempotency_key, processed_at, expires_at)
  select 0, name, '', statement_timestamp() - $ago_ms::float8 * interval '1 millisecond',
    statement_timestamp() + interval '${REGISTERED_DAYS} days'
  -- All workers take the rows in one order. Otherwise two could wait for each other.
  from ${NAMES} order by name collate "C"
  on conflict (name, idempotency_key) do update set expires_at = excluded.expires_at`,
);

/** Registers the names that have `whenCancelled`, or renews that. For a new name the option holds since `agoMs`. */
export async function registerNames(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
  agoMs: number,
): Promise<void> {
  await executor.run(REGISTER(tables, { cancel_names: textList(names), ago_ms: agoMs }));
}

/** A cancelled job that awaits its follow-up. */
export interface AwaitingJob {
  readonly id: number;
  /** The version of its row that was read. While that stays, its steps stay too. */
  readonly version: string;
  readonly name: string;
  readonly payload: unknown;
  readonly context: unknown;
  /** JSON text. */
  readonly traceContext: string | null;
  readonly hasStarted: boolean;
  readonly isReplaced: boolean;
}

const FOUND = `json_build_object(
  'id', id, 'version', xmin::text, 'name', name, 'payload', payload, 'traceContext', trace_context::text,
  'context', context, 'hasStarted', lease_version > 0, 'isReplaced', replaced_at is not null
) as job`;

const FIND_CANCELLED = statement(
  "find_cancelled",
  `
  select ${NEEDS_REGISTRATION} as needs_registration, (
    select coalesce(json_agg(job), '[]')
    from (${awaiting(FOUND, "id <> all($passed::text::bigint[])", "$most::int")}) as found
  )::text as jobs`,
);

/** So many cancelled jobs go in one statement. Each may have a mebibyte of values. */
export const PAGE = 20;

/** Finds a page of the jobs of these names that await their follow-up, except the jobs that are `passed` over. Locks nothing. */
export async function findCancelled(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
  passed: readonly number[],
): Promise<{ readonly needsRegistration: boolean; readonly jobs: readonly AwaitingJob[] }> {
  const values = { cancel_names: textList(names), most: PAGE, passed: integerList(passed) };
  const [row] = await executor.run(FIND_CANCELLED(tables, values));
  return {
    needsRegistration: row?.["needs_registration"] === true,
    jobs: JSON.parse(String(row?.["jobs"])),
  };
}

const MARK = `
  followed as (
    update {jobs} set followed_up_at = greatest(statement_timestamp(), cancel_requested_at)
    where id = any(array(
      select job.id from unnest($ids::text::bigint[], $versions::text::text[]) as seen (id, version)
      cross join lateral (
        select id from {jobs} where id = seen.id and xmin::text = seen.version for no key update skip locked
      ) as job
    ))
    returning id, status
  ),
  marked as (select concat_ws(',', '"marked"', id) as said from followed)`;

/** Enqueues the follow-ups of cancelled jobs. Waits for no job's row: a job whose row is locked or has changed is not `marked`. */
export async function followUpCancelled(
  executor: Executor,
  tables: TableNames,
  jobs: readonly (Pick<AwaitingJob, "id" | "version"> & { readonly followUp: NewJob })[],
): Promise<{ readonly marked: readonly number[]; readonly followUps: readonly FollowUp[] }> {
  const inserts = followUpsSql(jobs, "cancelled");
  const said = await runPieces(executor, tables, [
    {
      name: inserts.name,
      text: () => [MARK, inserts.parts(["followed"]), wokenPart([inserts.wakes])].join(","),
      results: () => ["marked", inserts.result, "woken"],
      values: {
        ids: integerList(jobs.map(({ id }) => id)),
        versions: textList(jobs.map(({ version }) => version)),
        ...inserts.values,
      },
    },
  ]);
  const marked = said().flatMap(([, about, id]) => (about === "marked" ? [Number(id)] : []));
  return { marked, followUps: readFollowUps(said()) };
}
