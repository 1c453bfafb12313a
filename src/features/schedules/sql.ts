/**
 * The statements of schedulers. Times are milliseconds since 1970 on the server's clock.
 *
 * Invariant: each occurrence is enqueued at most once. The scheduler that enqueues it has locked
 * the schedule's row at the occurrence before, and moves the row on in the same transaction.
 */

import type { Executor } from "../../db/executor.js";
import { isPermissionDenied } from "../../db/sql-errors.js";
import { integerList, statement, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { lowered } from "../../db/transaction-settings.js";
import type { DuePiece } from "../../engine/next-due.js";
import { dueMs, isOpen } from "../../row/states.js";
import type { ScheduleMove, ScheduleState } from "./due.js";

/**
 * SQL for a column's time in whole milliseconds, as a cron pattern has them. An operator may have
 * written another time by hand, or an infinite one.
 */
export const whole = (column: string): string =>
  `date_trunc('milliseconds', least(greatest(${column}, 'epoch'), '9999-01-01 00:00:00+00'))`;

/** SQL for a time in milliseconds since 1970, as a text. */
export const inMs = (time: string): string =>
  `round(date_part('epoch', ${time}) * 1000)::bigint::text`;

/** SQL for the time that is so many milliseconds after 1970. */
export const instantOf = (ms: string): string =>
  `'epoch'::timestamptz + ${ms}::bigint * interval '1 millisecond'`;

/** If the caller's transaction has ended, its connection may by now serve another request. */
export const IS_SAME_TRANSACTION = "pg_current_xact_id_if_assigned()::text = $transactionId::text";

/**
 * SQL for the first user schedule of each job in a list, as `name` and `next_due_at`. It reads one
 * entry of the index for each job.
 */
const firstUserSchedules = (names: string, condition = "is not null"): string => `
  select job.name, first.next_due_at from unnest(${names}::text::text[]) as job (name)
  cross join lateral (
    select next_due_at from {userSchedules} where name = job.name and next_due_at ${condition} and paused_at is null
    order by next_due_at limit 1
  ) as first`;

const IN_CODE = `
  select count(*) as number, min(next_due_at) filter (where paused_at is null) as at
  from {schedules} where name = any($schedules::text::text[])`;

/**
 * Tells how many of the schedules have a row, and when the next one is due. A table is read only if it is needed, since not
 * every role may.
 *
 * @param userSchedulesOf The jobs whose user schedules count too.
 */
export function schedulesDue(
  names: readonly string[],
  userSchedulesOf: readonly string[] | undefined,
): DuePiece {
  const withUsers = `
    select number, least(at, (select min(next_due_at) from (${firstUserSchedules("$scheduled_jobs")}) as of_users)) as at
    from (${IN_CODE}) as in_code`;
  const withoutUsers = names.length > 0 ? IN_CODE : "select 0 as number, null::timestamptz as at";
  return {
    ctes: `schedule as materialized (${userSchedulesOf === undefined ? withoutUsers : withUsers})`,
    answers: {
      schedules: "(select number from schedule)",
      schedulesMs: `(select ${dueMs("at")} from schedule)`,
    },
    values: { schedules: textList(names), scheduled_jobs: textList(userSchedulesOf ?? []) },
  };
}

const IS_AHEAD = "between statement_timestamp() and '9999-01-01 00:00:00+00'";
const AHEAD_IN_CODE = `select name, next_due_at from {schedules} where paused_at is null and next_due_at ${IS_AHEAD}`;
const firstOf = (schedules: string): string => `
  select (date_part('epoch', min(next_due_at) - statement_timestamp()) * 1000)::float8 as due_in_ms
  from (${schedules}) as schedule`;

const NEXT_IN_CODE = statement("next_occurrence", firstOf(AHEAD_IN_CODE));
const NEXT_OF_ALL = statement(
  "next_occurrence_of_all",
  firstOf(`${AHEAD_IN_CODE} union all ${firstUserSchedules("$names", IS_AHEAD)}`),
);

/**
 * Creates a function that tells in how many milliseconds the next schedule is due, as the last scheduler has calculated
 * it, or null if none is. User schedules count if they are for one of these jobs.
 *
 * The role of a worker need not be able to read schedules. A table that it may not read is left out from then on.
 */
export function nextOccurrence(
  tables: TableNames,
  names: readonly string[],
): (executor: Executor) => Promise<number | null> {
  let permitted = [NEXT_OF_ALL(tables, { names: textList(names) }), NEXT_IN_CODE(tables)];
  return async (executor) => {
    for (const next of permitted) {
      try {
        const dueInMs = (await executor.run(next))[0]?.["due_in_ms"] ?? null;
        return dueInMs === null ? null : Number(dueInMs);
      } catch (error) {
        if (!isPermissionDenied(error)) throw error;
        permitted = permitted.slice(1);
      }
    }
    return null;
  };
}

/** How far a schedule in code has come, as its row says. */
export interface ScheduleRow {
  /** All occurrences up to this time were enqueued or skipped. */
  readonly lastDueMs: number;
  readonly nextDueMs: number | null;
  readonly isPaused: boolean;
}

const lastDueAt = whole("last_due_at");

/** Column names are one word, since the app's driver may rename names that have an underscore. */
const READ = statement(
  "look_at_schedules",
  `
  select name, ${inMs(lastDueAt)} as last,
    case when next_due_at is not null then ${inMs(whole("next_due_at"))} end as next,
    paused_at is not null as paused, ${inMs("statement_timestamp()")} as now
  from (select) as clock left join {schedules} on name = any($names::text::text[])`,
);

/** Reads the server's time, and how far the schedules have come that have a row. Waits for no lock. */
export async function readSchedules(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
): Promise<{ readonly nowMs: number; readonly rows: ReadonlyMap<string, ScheduleRow> }> {
  const answer = await executor.run(READ(tables, { names: textList(names) }));
  const rows = new Map<string, ScheduleRow>();
  for (const { name, last, next, paused } of answer) {
    if (typeof name !== "string") continue;
    const nextDueMs = next === null ? null : Number(next);
    rows.set(name, { lastDueMs: Number(last), nextDueMs, isPaused: paused === true });
  }
  return { nowMs: Number(answer[0]?.["now"]), rows };
}

/** How long a statement waits for a lock of another transaction, in milliseconds. */
const WAIT_MS = 1_000;

const CREATE = statement(
  "begin_schedules",
  `
  insert into {schedules} (name, last_due_at)
  select name, date_trunc('milliseconds', statement_timestamp())
  from unnest($names::text::text[]) as given(name), (select ${lowered("lock_timeout", "$wait_ms")}) as waits
  -- All schedulers create rows in the same order, so that they cannot deadlock.
  order by name collate "C"
  on conflict do nothing`,
);

/** Creates the rows of new schedules, which begin now. Waits up to a second for a transaction that creates the same row. */
export async function createSchedules(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
): Promise<void> {
  await executor.run(CREATE(tables, { names: textList(names), wait_ms: WAIT_MS }));
}

const NOTE_NEXT = statement(
  "note_next_occurrence",
  `
  update {schedules} as schedule
  set next_due_at = ${instantOf("given.next_ms")}
  from (
    select name from {schedules} where name = any($names::text::text[])
    -- Only operators read this time, so a locked row is skipped.
    for no key update skip locked
  ) as free join unnest($names::text::text[], $next_ms::text::bigint[]) as given(name, next_ms) using (name)
  where schedule.name = free.name`,
);

/** Writes when schedules are due next. Skips locked rows. */
export async function noteNextDue(
  executor: Executor,
  tables: TableNames,
  schedules: readonly { readonly name: string; readonly nextDueMs: number | null }[],
): Promise<void> {
  if (schedules.length === 0) return;
  const names = textList(schedules.map(({ name }) => name));
  const nextMs = integerList(schedules.map(({ nextDueMs }) => nextDueMs));
  await executor.run(NOTE_NEXT(tables, { names, next_ms: nextMs }));
}

const LOCK = statement(
  "take_schedule",
  `
  select exists (select from {jobs} where id = schedule.last_job_id and ${isOpen()}) as unfinished,
    -- The database's clock decides, not the scheduler's.
    ${inMs("statement_timestamp()")} as now,
    -- An enqueue may wait for another transaction with the same idempotency key. Meanwhile the
    -- other schedules wait too.
    ${lowered("lock_timeout", "$wait_ms")} as waits
  from {schedules} as schedule
  where name = $name::text and ${lastDueAt} = ${instantOf("$last_ms")} and paused_at is null
  for no key update skip locked`,
);

/**
 * Locks a schedule's row until the transaction ends, if it still stands at `lastDueMs`. From then
 * on nothing in the transaction waits longer than a second for a lock.
 *
 * @returns Undefined if another transaction holds the row or has changed it, or if the schedule is paused.
 */
export async function lockSchedule(
  executor: Executor,
  tables: TableNames,
  name: string,
  lastDueMs: number,
): Promise<ScheduleState | undefined> {
  const [row] = await executor.run(LOCK(tables, { name, last_ms: lastDueMs, wait_ms: WAIT_MS }));
  return row && { lastDueMs, nowMs: Number(row["now"]), isUnfinished: row["unfinished"] === true };
}

const MOVE_ON = statement(
  "move_schedule_on",
  `
  update {schedules} set last_due_at = ${instantOf("$due_ms")}, next_due_at = ${instantOf("$next_ms")},
    last_job_id = coalesce($job_id::bigint, last_job_id)
  where name = $name::text`,
);

/** Moves on a schedule whose row this transaction has locked. */
export async function moveScheduleOn(
  executor: Executor,
  tables: TableNames,
  name: string,
  { lastDueMs, nextDueMs, jobId }: ScheduleMove,
): Promise<void> {
  await executor.run(
    MOVE_ON(tables, { name, due_ms: lastDueMs, next_ms: nextDueMs, job_id: jobId }),
  );
}

/** A user schedule that is due. */
export interface DueUserSchedule extends ScheduleState {
  readonly id: number;
  /** Changes with each write to the row. */
  readonly version: string;
  readonly name: string;
  readonly cron: string;
  readonly timeZone: string;
  readonly settings: object;
  readonly payload: unknown;
  readonly nextDueMs: number;
  readonly errors: number;
}

/** What is written to the row of a user schedule that was due. */
export interface UserScheduleMove extends ScheduleMove, Pick<DueUserSchedule, "id" | "version"> {
  /** Why nothing could be enqueued. Null if all went well. */
  readonly error: string | null;
}

const FIRST_OF_USERS = statement(
  "look_at_user_schedules",
  `
  select name, date_part('epoch', ${whole("next_due_at")} - statement_timestamp()) * 1000 as due
  from (${firstUserSchedules("$names")}) as schedule order by next_due_at`,
);

/** Tells when the first user schedule of each of these jobs is due, the earliest first. */
export async function findFirstUserSchedules(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
): Promise<readonly { readonly name: string; readonly dueInMs: number }[]> {
  const rows = await executor.run(FIRST_OF_USERS(tables, { names: textList(names) }));
  return rows.map((row) => ({ name: String(row["name"]), dueInMs: Number(row["due"]) }));
}

/**
 * How long the enqueue for a user schedule waits for a lock, in milliseconds. The lock's holder may wait for one of the
 * schedules. Then the scheduler should give way before PostgreSQL looks for a deadlock.
 */
const USER_WAIT_MS = 250;

const TAKE_OF_USERS = statement(
  "take_user_schedules",
  `
  with due as materialized (
    select xmin::text as version, * from {userSchedules}
    where name = $name::text and next_due_at <= statement_timestamp() and paused_at is null
    order by next_due_at limit $most::int
    for no key update skip locked
  )
  select json_build_object(
    'id', id, 'version', version, 'name', name, 'cron', cron, 'timeZone', time_zone,
    'settings', settings, 'payload', payload, 'errors', errors,
    'lastDueMs', ${inMs(whole("last_due_at"))}::bigint,
    'nextDueMs', ${inMs(whole("next_due_at"))}::bigint,
    'isUnfinished', coalesce((select ${isOpen()} from {jobs} where id = due.last_job_id), false),
    'nowMs', ${inMs("statement_timestamp()")}::bigint
  )::text as schedule, ${lowered("lock_timeout", "$wait_ms")} as waits
  from due order by next_due_at`,
);

/** Locks due user schedules of a job until the transaction ends, the earliest first. Waits for no row. */
export async function takeUserSchedules(
  executor: Executor,
  tables: TableNames,
  name: string,
  most: number,
): Promise<readonly DueUserSchedule[]> {
  const rows = await executor.run(TAKE_OF_USERS(tables, { name, most, wait_ms: USER_WAIT_MS }));
  return rows.map((row) => JSON.parse(String(row["schedule"])));
}

const MOVE_OF_USERS = statement(
  "move_user_schedules_on",
  `
  with free as materialized (
    select id, xmin::text as version from {userSchedules} where id = any($ids::text::bigint[])
    for no key update skip locked
  )
  update {userSchedules} as schedule set
    last_due_at = ${instantOf("given.last_ms")}, next_due_at = ${instantOf("given.next_ms")},
    last_job_id = coalesce(given.job_id, schedule.last_job_id), last_error = given.error,
    errors = case when given.error is null then 0 else schedule.errors + 1 end
  from free join unnest(
    $ids::text::bigint[], $versions::text::text[], $last_ms::text::bigint[], $next_ms::text::bigint[],
    $job_ids::text::bigint[], $errors::text::text[]
  ) as given (id, version, last_ms, next_ms, job_id, error) using (id, version)
  where schedule.id = free.id`,
);

/** Moves user schedules on. Skips a row that another transaction holds, or has changed since it was taken. */
export async function moveUserSchedulesOn(
  executor: Executor,
  tables: TableNames,
  moves: readonly UserScheduleMove[],
): Promise<void> {
  if (moves.length === 0) return;
  const values = {
    ids: integerList(moves.map(({ id }) => id)),
    versions: textList(moves.map(({ version }) => version)),
    last_ms: integerList(moves.map(({ lastDueMs }) => lastDueMs)),
    next_ms: integerList(moves.map(({ nextDueMs }) => nextDueMs)),
    job_ids: integerList(moves.map(({ jobId }) => jobId)),
    errors: textList(moves.map(({ error }) => error)),
  };
  await executor.run(MOVE_OF_USERS(tables, values));
}
