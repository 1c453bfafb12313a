/**
 * How to read a row that 0.2.0 has written. That release hides jobs from its predecessor by storing their due times
 * centuries late:
 *
 * | years       | late by     | jobs                                   |
 * |-------------|-------------|----------------------------------------|
 * | 2110 - 2309 | 1 century   | that have steps, or are children       |
 * | 2310 - 2439 | 3 centuries | that have a limit key, and are not due |
 * | 2510 - 2639 | 5 centuries | that have a limit key, and are due     |
 *
 * When it changes a due time, it goes by the year alone. So it may shift any row, and any year may also be a true `runAt`.
 * `features/old-rows` converts such rows. `job` is the name of the table with its dot.
 */

const year = (number: number | string): string => `'${number}-01-01 00:00+00'`;

/** A century of 0.2.0 is counted in hours, so no time zone changes it. */
const centuries = (count: number): string => `interval '${count * 876_576} hours'`;

/** The years above. There, `unshifted_at` marks a due time as true. */
export const SHIFTED_YEARS = { from: "2110", before: "2640" } as const;

const isInShiftedYears = (at: string): string =>
  `${at} >= ${year(SHIFTED_YEARS.from)} and ${at} < ${year(SHIFTED_YEARS.before)}`;

/** The value of `unshifted_at` for a job that is due at this time. */
export const unshiftedAt = (at: string): string =>
  `case when ${isInShiftedYears(at)} then ${at} end`;

/** The due time lies in those years, and this release has not marked it as true. */
const mayBeShifted = (job: string): string =>
  `(${isInShiftedYears(`${job}available_at`)} and ${job}available_at is distinct from ${job}unshifted_at)`;

/** The row has to be converted. These are the words of the index `old_rows_idx`. */
export const isOldRow = (): string => `(length(limit_key) > 0 or ${mayBeShifted("")})`;

/** The job's due time, whichever release has written it. */
export function trueDueAt(job: string): string {
  const at = `${job}available_at`;
  const hasRun = `${job}lease_version > 0`;
  const isChild = `${job}parent_id is not null`;
  // This release has marked an earlier time, so 0.2.0 has changed the time since.
  const wasMarked = `${job}unshifted_at is not null`;
  const mayHaveLimitKey = `(${job}limit_key is not null or ${job}line_checked_at is not null or ${wasMarked})`;
  const unshifted = `${at} - case
      when ${at} < ${year(2310)} then case when ${hasRun} or ${isChild} or ${wasMarked} then ${centuries(1)} else '0' end
      when ${at} < ${year(2440)} and ${mayHaveLimitKey} then ${centuries(3)}
      when ${at} >= ${year(2510)} and ${mayHaveLimitKey} then ${centuries(5)}
      when ${isChild} then ${centuries(1)}
      else '0'
    end`;
  return `case
    when not ${mayBeShifted(job)} then ${at}
    -- A claim of 0.2.0 has taken a true time for that of a job whose limit key has become due.
    when ${at} - ${centuries(2)} = ${job}unshifted_at then ${job}unshifted_at
    -- A wait without a time-out lasts a hundred years in 0.2.0. No other wait lasts more than ten.
    when ${hasRun} and ${unshifted} > statement_timestamp() + interval '50 years' then 'infinity'
    else ${unshifted}
  end`;
}

/** The `parent_id` of a job that is taken from its parent. An old row gets an id that no step has: only a parent tells that its time is shifted. */
export const noParent = (): string =>
  `case when parent_id is not null and ${isOldRow()} then 0 end`;

/** The job's limit key, whichever release has written it. A row has both keys if this release has replaced its debounced job. */
export const trueLimitKey = (job: string): string => `coalesce(${job}fair_key, ${job}limit_key)`;

/**
 * The job's progress is that of a durable function, for which 0.2.0 has no mark but the year. A role that follows progress
 * may read no other column that tells.
 */
export const hasDurableProgress = (): string =>
  `(available_at >= ${year(2110)} and available_at < ${year(2310)})`;
