/** The filters that narrow a job state: `retrying`, `phase` and a time range. */
import { checkBoolean, invalidOption } from "../base/options.js";
import { usageError } from "../errors.js";
import { IS_PAYLOAD_INVALID_SQL } from "../features/unreadable/sql.js";
import { displayStateSql, hasStatus, isBlocked, isRetrying, listedAtSql } from "../row/states.js";
import type { JobState } from "../row/types.js";

/** A part of the queued or running jobs, as in `JobCounts`, which calls `leased` jobs `running`. */
export type JobPhase = "due" | "scheduled" | "blocked" | "unreadable" | "leased" | "lost";

export const STATUS_BY_PHASE: ReadonlyMap<string, JobState> = new Map<JobPhase, JobState>([
  ["due", "queued"],
  ["scheduled", "queued"],
  ["blocked", "queued"],
  ["unreadable", "queued"],
  ["leased", "running"],
  ["lost", "running"],
]);

/**
 * Selects jobs by the time that lists show: when a done, failed or cancelled job finished, when a
 * running job started, and when a queued job is due.
 */
export interface TimeRange {
  /** Only jobs that finished, started or are due at this time or later. @default no lower bound */
  readonly since?: Date | undefined;
  /** Only jobs that finished, started or are due before this time. @default no upper bound */
  readonly until?: Date | undefined;
}

/** Selects some of the jobs in a state. */
export interface StateFilters extends TimeRange {
  /**
   * Only queued jobs that wait for another attempt or for a step's retry, whether or not it is due.
   * `false` excludes them.
   * @default both
   */
  readonly retrying?: boolean | undefined;
  /** Only the queued or running jobs behind this figure of `countJobs`. @default all */
  readonly phase?: JobPhase | undefined;
}

export const STATE_FILTER_KEYS = ["retrying", "phase", "since", "until"] as const;

/** ISO 8601 timestamps. Null if the range is open at that end. */
export type ValidTimeRange = Readonly<Record<keyof TimeRange, string | null>>;

export interface ValidStateFilters extends ValidTimeRange {
  readonly retrying: boolean | null;
  readonly phase: JobPhase | null;
}

/** The only state that can match the filters, if there is one. */
export const getImpliedStatus = (retrying?: boolean, phase = ""): JobState | undefined =>
  retrying === true ? "queued" : STATUS_BY_PHASE.get(phase);

/** @throws {QueueError} `INVALID_OPTION` if a filter is invalid or can match none of `states`. */
export function parseStateFilters(
  caller: string,
  filters: StateFilters,
  states: readonly string[],
): ValidStateFilters {
  const { retrying, phase } = filters;
  const requireStatus = (filter: string, status: JobState | undefined): void => {
    if (status !== undefined && !states.includes(status))
      throw usageError(`${caller}: status must be "${status}" when filtering by ${filter}.`);
  };
  if (retrying !== undefined) checkBoolean(`${caller}: retrying`, retrying);
  if (phase !== undefined && !STATUS_BY_PHASE.has(phase))
    throw invalidOption(
      `${caller}: phase`,
      `one of ${[...STATUS_BY_PHASE.keys()].join(", ")}`,
      phase,
    );
  requireStatus("retrying", getImpliedStatus(retrying));
  requireStatus(`the phase "${phase}"`, getImpliedStatus(false, phase));
  return { retrying: retrying ?? null, phase: phase ?? null, ...parseTimeRange(caller, filters) };
}

/** @throws {QueueError} `INVALID_OPTION` if a bound is not a date, or the range is empty. */
export function parseTimeRange(caller: string, range: TimeRange): ValidTimeRange {
  const since = parseBound(`${caller}: since`, range.since);
  const until = parseBound(`${caller}: until`, range.until);
  if (since !== null && until !== null && since >= until)
    throw usageError(`${caller}: since must be earlier than until, got ${since} and ${until}.`);
  return { since, until };
}

function parseBound(option: string, time: Date | undefined): string | null {
  if (time === undefined) return null;
  const year = time instanceof Date ? time.getUTCFullYear() : 0;
  if (year >= 1 && year <= 9999) return time.toISOString();
  throw invalidOption(option, "a valid Date in the years 1 to 9999", time);
}

export const hasTimeRange = ({ since, until }: ValidTimeRange): boolean =>
  (since ?? until) !== null;

/** SQL condition: `at` is in the range. An index on `at` can use both bounds. */
export const inTimeRangeSql = (at: string): string =>
  `${at} between coalesce($since::text::timestamptz, '-infinity') and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')`;

/** The WHERE conditions for {@link ValidStateFilters}. */
export const STATE_FILTERS_SQL = `($retrying::boolean is null or (${isRetrying()}) = $retrying::boolean)
  and (coalesce($since::text, $until::text) is null or ${inTimeRangeSql(listedAtSql())})
  and ($phase::text is null or case
    when ${isBlocked()} then $phase::text = 'blocked'
    when ${hasStatus("queued")} or ${hasStatus("running")} then ${displayStateSql()} = case $phase::text
      when 'leased' then 'running' when 'unreadable' then case when ${IS_PAYLOAD_INVALID_SQL} then 'due' end else $phase::text end
  end)`;
