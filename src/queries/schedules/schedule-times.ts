import { textList } from "../list-literals.js";
import { type DuePiece, dueMs } from "../next-due.js";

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
