import type { Executor } from "../../db/executor.js";
import { isPermissionDenied } from "../../db/sql-errors.js";
import { integerList, statement, template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { lowered } from "../../db/transaction-settings.js";
import { type DuePiece, dueMs } from "../../engine/next-due.js";
import { isOpen } from "../../row/states.js";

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

/**
 * SQL for the first user schedule of each job in a list, as `name` and `next_due_at`. It reads one
 * entry of the index for each job.
 */
export const firstUserSchedules = (names: string, condition = "is not null"): string => `
  select job.name, first.next_due_at from unnest(${names}::text::text[]) as job (name)
  cross join lateral (
    select next_due_at from {userSchedules} where name = job.name and next_due_at ${condition}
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

/**
 * How far a schedule has come, as its row says. Times are milliseconds since 1970 on the server's
 * clock.
 */
export interface ScheduleProgress {
  readonly name: string;
  /** All occurrences up to this time were enqueued or skipped. */
  readonly lastDueMs: number;
  readonly nextDueMs: number | null;
  readonly isPaused: boolean;
}

/** What the schedules' rows say. */
export interface SchedulesRead {
  readonly nowMs: number;
  /** Without the schedules that have no row yet. */
  readonly schedules: readonly ScheduleProgress[];
}

const lastDueAt = whole("last_due_at");

/** Column names are one word, since the app's driver may rename names that have an underscore. */
const readText = `
  select name, ${inMs(lastDueAt)} as last,
    case when next_due_at is not null then ${inMs(whole("next_due_at"))} end as next,
    paused_at is not null as paused, ${inMs("statement_timestamp()")} as now
  from (select) as clock left join {schedules} on name = any($names::text::text[])`;

const createText = `
  insert into {schedules} (name, last_due_at)
  select name, date_trunc('milliseconds', statement_timestamp())
  from unnest($names::text::text[]) as given(name), (select ${lowered("lock_timeout", "$wait_ms")}) as waits
  -- All schedulers create rows in the same order, so that they cannot deadlock.
  order by name collate "C"
  on conflict do nothing`;

const noteText = `
  update {schedules} as schedule
  set next_due_at = ${instantOf("given.next_ms")}
  from (
    select name from {schedules} where name = any($names::text::text[])
    -- Only operators read this time, so a locked row is skipped.
    for no key update skip locked
  ) as free join unnest($names::text::text[], $next_ms::text::bigint[]) as given(name, next_ms) using (name)
  where schedule.name = free.name`;

const lockText = `
  select exists (select from {jobs} where id = schedule.last_job_id and ${isOpen()}) as unfinished,
    -- The database's clock decides, not the scheduler's.
    ${inMs("statement_timestamp()")} as now,
    -- An enqueue may wait for another transaction with the same idempotency key. Meanwhile the
    -- other schedules wait too.
    ${lowered("lock_timeout", "$wait_ms")} as waits
  from {schedules} as schedule
  where name = $name::text and ${lastDueAt} = ${instantOf("$last_ms")} and paused_at is null
  for no key update skip locked`;

const advanceText = `
  update {schedules} set last_due_at = ${instantOf("$due_ms")}, next_due_at = ${instantOf("$next_ms")},
    last_job_id = coalesce($job_id::bigint, last_job_id)
  where name = $name::text`;

/** How long a statement waits for a lock of another transaction, in milliseconds. */
const WAIT_MS = 1_000;

/** The statements about the rows of a scheduler's schedules. */
export interface ScheduleRows {
  /** Reads how far schedules have come. Waits for no lock. */
  read(executor: Executor, names: readonly string[]): Promise<SchedulesRead>;
  /**
   * Creates the rows of new schedules, which begin now. Waits up to a second for another
   * transaction that creates the same row.
   */
  create(executor: Executor, names: readonly string[]): Promise<void>;
  /** Writes when schedules are due next. Skips locked rows. */
  noteNext(
    executor: Executor,
    schedules: readonly { readonly name: string; readonly nextDueMs: number | null }[],
  ): Promise<void>;
  /**
   * Locks a schedule's row until the transaction ends, if it still stands at `lastDueMs`. From then
   * on nothing in the transaction waits longer than a second for a lock.
   *
   * @returns The time, and whether the job of the occurrence before has not ended yet. Undefined if
   * another transaction holds the row or has changed it, or if the schedule is paused.
   */
  lock(
    executor: Executor,
    name: string,
    lastDueMs: number,
  ): Promise<{ readonly nowMs: number; readonly isUnfinished: boolean } | undefined>;
  /** Advances a schedule whose row this transaction has locked. */
  advance(
    executor: Executor,
    to: {
      readonly name: string;
      readonly dueMs: number;
      readonly nextDueMs: number | null;
      /** The job that was enqueued, or null if the occurrence was skipped. */
      readonly jobId: number | null;
    },
  ): Promise<void>;
}

/**
 * The statements of a scheduler.
 *
 * Invariant: each occurrence is enqueued at most once. The scheduler that enqueues it has locked
 * the schedule's row at the occurrence before, and advances the row in the same transaction.
 */
export function scheduleRows(tables: TableNames): ScheduleRows {
  const read = template("look_at_schedules", readText, tables);
  const create = template("begin_schedules", createText, tables);
  const note = template("note_next_occurrence", noteText, tables);
  const lock = template("take_schedule", lockText, tables);
  const advance = template("move_schedule_on", advanceText, tables);
  return {
    async read(executor, names) {
      const rows = await executor.run(read.bind({ names: textList(names) }));
      return {
        nowMs: Number(rows[0]?.["now"]),
        schedules: rows
          .filter((row) => row["name"] !== null)
          .map((row) => ({
            name: String(row["name"]),
            lastDueMs: Number(row["last"]),
            nextDueMs: row["next"] === null ? null : Number(row["next"]),
            isPaused: row["paused"] === true,
          })),
      };
    },
    async create(executor, names) {
      await executor.run(create.bind({ names: textList(names), wait_ms: WAIT_MS }));
    },
    async noteNext(executor, schedules) {
      if (schedules.length === 0) return;
      const names = textList(schedules.map(({ name }) => name));
      const nextMs = integerList(schedules.map(({ nextDueMs }) => nextDueMs));
      await executor.run(note.bind({ names, next_ms: nextMs }));
    },
    async lock(executor, name, lastDueMs) {
      const [row] = await executor.run(lock.bind({ name, last_ms: lastDueMs, wait_ms: WAIT_MS }));
      if (row === undefined) return undefined;
      return { nowMs: Number(row["now"]), isUnfinished: row["unfinished"] === true };
    },
    async advance(executor, { name, dueMs, nextDueMs, jobId }) {
      await executor.run(advance.bind({ name, due_ms: dueMs, next_ms: nextDueMs, job_id: jobId }));
    },
  };
}
