import type { Executor, Row } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { instant, instantOrNull } from "../../row/read.js";

/** How far a schedule has come. */
export interface StoredSchedule {
  readonly name: string;
  /**
   * All occurrences up to this time were enqueued or skipped. For a new or resumed schedule, the
   * time when it began.
   */
  readonly lastDueAt: Date;
  /**
   * The next occurrence, as the last scheduler has calculated it. Null if there is none, or no
   * scheduler has run since.
   */
  readonly nextDueAt: Date | null;
  /** The latest job that was enqueued for it. Its row may be deleted. */
  readonly lastJobId: number | null;
  /** When the schedule was paused. Null if it is not paused. */
  readonly pausedAt: Date | null;
}

/**
 * The answer to a pause:
 *
 * - `paused`: the schedule is paused now.
 * - `unchanged`: it was already paused.
 * - `missing`: no scheduler has ever run a schedule of this name.
 */
export type PauseScheduleAnswer = "paused" | "unchanged" | "missing";

/**
 * The answer to a resume:
 *
 * - `resumed`: the schedule runs again.
 * - `unchanged`: it was not paused.
 * - `missing`: no scheduler has ever run a schedule of this name.
 */
export type ResumeScheduleAnswer = "resumed" | "unchanged" | "missing";

/**
 * SQL that changes a schedule if it is paused, or if it is not. It answers differently if there is
 * no such schedule.
 */
const changeText = (isPaused: boolean, change: string): string => `
  with found as (
    -- Locked first, so that the decision is based on the row's latest version.
    select name, paused_at is not null as is_paused from {schedules} where name = $name::text for no key update
  ), changed as (
    update {schedules} as schedule set ${change}
    from found where schedule.name = found.name and found.is_paused = ${isPaused}
    returning schedule.name
  )
  select exists (select from changed) as changed from found`;

const pauseText = changeText(false, "paused_at = statement_timestamp()");

/**
 * Occurrences during the pause are skipped. A time that is ahead of the clock stays, so that no
 * occurrence is enqueued twice.
 */
const resumeText = changeText(
  true,
  `paused_at = null, next_due_at = null,
    last_due_at = greatest(last_due_at, date_trunc('milliseconds', statement_timestamp()))`,
);

const inMs = (column: string): string => `date_part('epoch', ${column}) * 1000 as ${column}`;

const listText = `
  select to_json(schedule)::text as schedule from (
    select name, ${inMs("last_due_at")}, ${inMs("next_due_at")}, last_job_id, ${inMs("paused_at")} from {schedules}
  ) as schedule order by name`;

/** The row as JSON. Times are milliseconds since 1970, and an infinite time is a string. */
interface ScheduleJson {
  readonly name: string;
  readonly last_due_at: number | string;
  readonly next_due_at: number | string | null;
  readonly last_job_id: number | null;
  readonly paused_at: number | string | null;
}

/** Pauses, resumes and lists schedules. */
export interface ScheduleControls {
  /**
   * Pauses a schedule: once the caller's transaction has committed, no scheduler enqueues for it.
   */
  pause(executor: Executor, name: string): Promise<PauseScheduleAnswer>;
  /** Resumes a schedule from now on. */
  resume(executor: Executor, name: string): Promise<ResumeScheduleAnswer>;
  list(executor: Executor): Promise<readonly StoredSchedule[]>;
}

/**
 * The statements that pause, resume and list schedules. They wait for each other, and for a
 * scheduler that is just enqueueing for the schedule.
 */
export function scheduleControls(tables: TableNames): ScheduleControls {
  const pause = template("pause_schedule", pauseText, tables);
  const resume = template("resume_schedule", resumeText, tables);
  const list = template("list_schedules", listText, tables);
  return {
    async pause(executor, name) {
      const [row] = await executor.run(pause.bind({ name }));
      if (row === undefined) return "missing";
      return row["changed"] === true ? "paused" : "unchanged";
    },
    async resume(executor, name) {
      const [row] = await executor.run(resume.bind({ name }));
      if (row === undefined) return "missing";
      return row["changed"] === true ? "resumed" : "unchanged";
    },
    async list(executor) {
      return (await executor.run(list.bind({}))).map(readSchedule);
    },
  };
}

function readSchedule(row: Row): StoredSchedule {
  const json: ScheduleJson = JSON.parse(String(row["schedule"]));
  return {
    name: json.name,
    lastDueAt: instant(json.last_due_at),
    nextDueAt: instantOrNull(json.next_due_at),
    lastJobId: json.last_job_id,
    pausedAt: instantOrNull(json.paused_at),
  };
}

/**
 * An occurrence is normally enqueued within seconds. After errors, a scheduler may try for some
 * minutes.
 */
export const OVERDUE_MS = 600_000;

/**
 * Whether a schedule was due long ago and nothing was enqueued: no scheduler runs, or the schedule
 * is no longer in the code.
 */
export const isOverdue = (
  { pausedAt, nextDueAt }: Pick<StoredSchedule, "pausedAt" | "nextDueAt">,
  now: Date,
): boolean =>
  pausedAt === null && nextDueAt !== null && Number(now) - Number(nextDueAt) > OVERDUE_MS;
