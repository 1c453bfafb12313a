/**
 * The statements of `startWithin`.
 *
 * Invariant: `start_by` holds a job's deadline until its handler is called for the first time. A claim leaves the column
 * alone, since a claimed job may wait for a slot, be given back, or be lost with its worker. The worker clears it just
 * before the call, if the server's clock allows. So no later attempt has a deadline.
 */
import { readSaid } from "../../db/compose.js";
import type { Executor } from "../../db/executor.js";
import { statement, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type ClaimedJob, claimedRow, readClaimedJobs } from "../../engine/claim/answer.js";
import type { DuePiece } from "../../engine/next-due.js";
import {
  type Attempt,
  FENCE,
  fenceOfList,
  fenceValues,
  listValues,
  microsecondsOf,
} from "../../row/fence.js";
import { hasLiveLease, hasStatus, isFromSql, isOpen } from "../../row/states.js";
import { dueAt, toFailing } from "../../row/transitions.js";

/** A debounce from SQL knows no definition and cannot move the deadline, so the job that it replaces has none. */
const IS_LATE = `(start_by <= statement_timestamp() and (${isFromSql()}) is not true)`;

/** The deadline of a job that was about to start. */
export interface Deadline {
  /** ISO 8601. */
  readonly at: string;
  readonly hasPassed: boolean;
}

const LIFT_DEADLINES = statement(
  "lift_deadlines",
  `with lifted as (
    update {jobs} set start_by = null
    where id = any($starting_ids::text::bigint[]) and ${fenceOfList("starting")} and ${hasStatus("running")} and not ${IS_LATE}
      and start_by is not null
  )
  select json_build_object('id', id, 'at', start_by, 'hasPassed', ${IS_LATE})::text as found
  from {jobs} where id = any($starting_ids::text::bigint[]) and start_by is not null`,
);

/**
 * Clears the deadlines of claimed jobs that are in time.
 *
 * @returns The deadlines that these jobs had before, by their ids.
 */
export async function liftDeadlines(
  executor: Executor,
  tables: TableNames,
  starting: readonly Attempt[],
): Promise<ReadonlyMap<number, Deadline>> {
  const rows = await executor.run(LIFT_DEADLINES(tables, listValues("starting", starting)));
  const found = rows.map((row): Deadline & Pick<Attempt, "id"> => JSON.parse(String(row["found"])));
  return new Map(found.map((deadline) => [deadline.id, deadline]));
}

const RESTORE_DEADLINE = statement(
  "restore_deadline",
  `update {jobs} set start_by = $at::text::timestamptz where id = $id::bigint and ${FENCE}`,
);

/** Gives a job its deadline back, since its handler was not called after all. */
export async function restoreDeadline(
  executor: Executor,
  tables: TableNames,
  attempt: Attempt,
  { at }: Deadline,
): Promise<void> {
  await executor.run(RESTORE_DEADLINE(tables, { ...fenceValues(attempt), at }));
}

/** The open jobs that a worker serves and no worker holds, by their deadlines. They may be paused, blocked or limited. */
const waitingJobs = (columns: string, condition: string): string => `
  select ${columns} from {jobs}
  where ${condition} and ${isOpen()} and (${hasLiveLease()}) is not true
    and (queue = any($queues::text::text[]) and name = any($expiring_names::text::text[])) is true
  order by start_by`;

/** So many late jobs go in one statement, each with its payload. */
export const MOST_TAKEN = 50;

// The failure counts as an attempt, as it does for a job that a claim has brought too late.
const TAKE_LATE_JOBS = statement(
  "take_late_jobs",
  `update {jobs} as job
  set ${toFailing("statement_timestamp() + interval '30 seconds'")}, attempts = greatest(attempts, 1),
    -- A claimed job is due. Somebody may have put this one off to 'infinity', which has no number.
    ${dueAt("least(available_at, statement_timestamp())")}
  where id = any(array(${waitingJobs("id", IS_LATE)} limit ${MOST_TAKEN} for no key update skip locked))
  returning ${claimedRow("null::jsonb")}, ${microsecondsOf("started_at")}::text as claimed_us`,
);

/** Claims jobs whose deadline has passed, only for their worker to settle them as failed. */
export async function takeLateJobs(
  executor: Executor,
  tables: TableNames,
  queues: readonly string[],
  names: readonly string[],
): Promise<readonly ClaimedJob[]> {
  const values = { queues: textList(queues), expiring_names: textList(names) };
  const rows = await executor.run(TAKE_LATE_JOBS(tables, values));
  return readClaimedJobs(readSaid(rows), Number(rows[0]?.["claimed_us"]));
}

/** The name of the duty that fails late jobs. */
export const LATE_JOBS_DUTY = "fail late jobs";

/** A worker fails the late jobs of its own names that have `startWithin`. */
export const startWithinDue = (names: readonly string[]): DuePiece =>
  names.length === 0
    ? {}
    : {
        duty: {
          name: LATE_JOBS_DUTY,
          hasWork: `(${waitingJobs("id", IS_LATE)} limit 1) is not null`,
          laterAt: `(${waitingJobs("start_by", "start_by > statement_timestamp()")} limit 1)`,
        },
        values: { expiring_names: textList(names) },
      };
