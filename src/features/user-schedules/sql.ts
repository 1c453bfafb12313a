import type { Executor } from "../../db/executor.js";
import { integerList, template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { lowered } from "../../db/transaction-settings.js";
import { isOpen } from "../../row/states.js";
import { firstUserSchedules, inMs, instantOf, whole } from "../schedules/sql.js";

/** A user schedule that is due. Times are milliseconds since 1970 on the server's clock. */
export interface DueUserSchedule {
  readonly id: number;
  /** Changes with each write to the row. */
  readonly version: string;
  readonly name: string;
  readonly cron: string;
  readonly timeZone: string;
  readonly settings: object;
  readonly payload: unknown;
  readonly lastDueMs: number;
  readonly nextDueMs: number;
  readonly errors: number;
  /** Whether the job of the occurrence before has not ended. */
  readonly isUnfinished: boolean;
  readonly nowMs: number;
}

/** What is written to the row of a user schedule that was due. */
export interface UserScheduleMove extends Pick<DueUserSchedule, "id" | "version" | "lastDueMs"> {
  readonly nextDueMs: number | null;
  /** The latest job that was enqueued, if any. */
  readonly jobId: number | null;
  /** Why nothing could be enqueued. Null if all went well. */
  readonly error: string | null;
}

/** When the first user schedule of a job is due. */
export interface FirstDue {
  readonly name: string;
  readonly dueInMs: number;
}

const lookText = `
  select name, date_part('epoch', ${whole("next_due_at")} - statement_timestamp()) * 1000 as due
  from (${firstUserSchedules("$names")}) as schedule order by next_due_at`;

const takeText = `
  with due as materialized (
    select xmin::text as version, * from {userSchedules}
    where name = $name::text and next_due_at <= statement_timestamp()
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
  from due order by next_due_at`;

const moveText = `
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
  where schedule.id = free.id`;

/**
 * How long an enqueue waits for a lock, in milliseconds. Its holder may wait for one of the
 * schedules. Then the scheduler should give way before PostgreSQL looks for a deadlock.
 */
const WAIT_MS = 250;

/** The statements of a scheduler about user schedules. None of them waits for a row. */
export interface UserScheduleRows {
  /** Tells when the first schedule of each of these jobs is due, the earliest first. */
  look(executor: Executor, names: readonly string[]): Promise<readonly FirstDue[]>;
  /** Locks due schedules of a job until the transaction ends, the earliest first. */
  take(executor: Executor, name: string, most: number): Promise<readonly DueUserSchedule[]>;
  /** Moves schedules on. Skips those that another transaction holds, or has changed since they were taken. */
  move(executor: Executor, moves: readonly UserScheduleMove[]): Promise<void>;
}

/**
 * Prepares the statements.
 *
 * Invariant: each occurrence is enqueued at most once. The scheduler that enqueues it holds the
 * schedule's row, and moves it on in the same transaction.
 */
export function userScheduleRows(tables: TableNames): UserScheduleRows {
  const look = template("look_at_user_schedules", lookText, tables);
  const take = template("take_user_schedules", takeText, tables);
  const move = template("move_user_schedules_on", moveText, tables);
  return {
    async look(executor, names) {
      const rows = await executor.run(look.bind({ names: textList(names) }));
      return rows.map((row) => ({ name: String(row["name"]), dueInMs: Number(row["due"]) }));
    },
    async take(executor, name, most) {
      const rows = await executor.run(take.bind({ name, most, wait_ms: WAIT_MS }));
      return rows.map((row) => JSON.parse(String(row["schedule"])));
    },
    async move(executor, moves) {
      if (moves.length === 0) return;
      await executor.run(
        move.bind({
          ids: integerList(moves.map(({ id }) => id)),
          versions: textList(moves.map(({ version }) => version)),
          last_ms: integerList(moves.map(({ lastDueMs }) => lastDueMs)),
          next_ms: integerList(moves.map(({ nextDueMs }) => nextDueMs)),
          job_ids: integerList(moves.map(({ jobId }) => jobId)),
          errors: textList(moves.map(({ error }) => error)),
        }),
      );
    },
  };
}
