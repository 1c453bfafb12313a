import type { Executor } from "../../drizzle/executor.js";
import { isOpen } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, textList } from "../list-literals.js";
import { lowered } from "../server/limit-transaction.js";
import { template } from "../template.js";
import { inMs, instantOf, whole } from "./schedule-times.js";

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
