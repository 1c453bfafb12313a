/** The filters that narrow a job state: `retrying`, `phase`, time ranges and the payload. */
import { checkBoolean, checkInteger, invalidOption } from "../../base/options.js";
import { toUtcString } from "../../base/time.js";
import { usageError } from "../../errors.js";
import { IS_PAYLOAD_INVALID_SQL } from "../../features/unreadable/sql.js";
import {
  displayStateSql,
  hasStatus,
  isBlocked,
  isRetrying,
  listedAtSql,
} from "../../row/states.js";
import { JOB_STATES, type JobState } from "../../row/types.js";
import { parsePayloadConditions, serializePartialPayload } from "./payload-filters.js";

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
  /** Only jobs that were enqueued at this time or later. @default no lower bound */
  readonly enqueuedSince?: Date | undefined;
  /** Only jobs that were enqueued before this time. @default no upper bound */
  readonly enqueuedUntil?: Date | undefined;
  /**
   * Only jobs whose stored payload contains this JSON, such as `{ customer: { id: 42 } }`. Types
   * must match, and an array matches any array that has its elements. An undefined value or
   * field, or an empty object or array, is rejected, because it would accidentally match every job.
   * @default any payload
   */
  readonly payload?: unknown;
  /**
   * Filters by payload as operators type it: `customer.id=42 plan=pro`. All conditions must hold.
   * `42` finds the number and the string, and `"42"` only the string. Undefined is rejected.
   * @default any payload
   */
  readonly where?: string | undefined;
  /** Only the other jobs with the queue and ordering key of the job with this id. @default any key */
  readonly behind?: number | undefined;
}

/** The filters that no index serves, so that each job has to be read. */
const SEARCH_FILTER_KEYS = [
  "enqueuedSince",
  "enqueuedUntil",
  "payload",
  "where",
  "behind",
] as const;
type SearchFilterKey = (typeof SEARCH_FILTER_KEYS)[number];

export const hasSearchFilter = (filter: Partial<Record<SearchFilterKey, unknown>>): boolean =>
  SEARCH_FILTER_KEYS.some((key) => filter[key] != null);

export const STATE_FILTER_KEYS = [
  "retrying",
  "phase",
  "since",
  "until",
  ...SEARCH_FILTER_KEYS,
] as const;

/** ISO 8601 timestamps. Null if the range is open at that end. */
export type ValidTimeRange = Readonly<Record<keyof TimeRange, string | null>>;

export interface ValidStateFilters
  extends ValidTimeRange,
    Readonly<Record<SearchFilterKey, string | null>> {
  readonly retrying: boolean | null;
  readonly phase: JobPhase | null;
}

/** The only state that can match the filters, if there is one. */
export const getImpliedStatus = (
  retrying?: boolean,
  phase = "",
  error?: string,
): JobState | undefined =>
  retrying === true ? "queued" : (STATUS_BY_PHASE.get(phase) ?? (error ? "failed" : undefined));

/** Reads a state as an operator typed it. Undefined if it is none. */
export const findStatus = (text: string): JobState | undefined =>
  JOB_STATES.find((state) => state === text.trim().toLowerCase().replace("canceled", "cancelled"));

/** @throws {QueueError} `INVALID_OPTION` if a filter is invalid or can match none of `states`. */
export function parseStateFilters(
  caller: string,
  filters: StateFilters,
  states: readonly string[],
): ValidStateFilters {
  const { retrying, phase, payload, where, behind } = filters;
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
  const enqueued = parseTimeRange(caller, filters, "enqueuedSince", "enqueuedUntil");
  return {
    retrying: retrying ?? null,
    phase: phase ?? null,
    ...parseTimeRange(caller, filters),
    enqueuedSince: enqueued.since,
    enqueuedUntil: enqueued.until,
    payload: payload === undefined ? null : serializePartialPayload(`${caller}: payload`, payload),
    where: where === undefined ? null : parsePayloadConditions(`${caller}: where`, where),
    behind: behind === undefined ? null : parseJobId(`${caller}: behind`, behind),
  };
}

function parseJobId(option: string, id: number): string {
  checkInteger(option, id, 1, Number.MAX_SAFE_INTEGER);
  return String(id);
}

/** @throws {QueueError} `INVALID_OPTION` if a bound is not a date, or the range is empty. */
function parseTimeRange(
  caller: string,
  range: StateFilters,
  start: "since" | "enqueuedSince" = "since",
  end: "until" | "enqueuedUntil" = "until",
): ValidTimeRange {
  const since = parseBound(`${caller}: ${start}`, range[start]);
  const until = parseBound(`${caller}: ${end}`, range[end]);
  if (since !== null && until !== null && since >= until)
    throw usageError(`${caller}: ${start} must be earlier than ${end}, got ${since} and ${until}.`);
  return { since, until };
}

function parseBound(option: string, time: Date | undefined): string | null {
  if (time === undefined) return null;
  const year = time instanceof Date ? time.getUTCFullYear() : 0;
  if (year >= 1 && year <= 9999) return toUtcString(time);
  throw invalidOption(option, "a valid Date in the years 1 to 9999", time);
}

export const hasTimeRange = ({ since, until }: ValidTimeRange): boolean =>
  (since ?? until) !== null;

/** SQL condition: `at` is in the range. An index on `at` can use both bounds. */
export const inTimeRangeSql = (at: string): string =>
  `${at} between coalesce($since::text::timestamptz, '-infinity') and coalesce($until::text::timestamptz - interval '1 microsecond', 'infinity')`;

/** The WHERE conditions for {@link ValidStateFilters}, except for {@link SEARCH_FILTERS_SQL}. */
export const STATE_FILTERS_SQL = `($retrying::boolean is null or (${isRetrying()}) = $retrying::boolean)
  and (coalesce($since::text, $until::text) is null or ${inTimeRangeSql(listedAtSql())})
  and ($phase::text is null or case
    when ${isBlocked()} then $phase::text = 'blocked'
    when ${hasStatus("queued")} or ${hasStatus("running")} then ${displayStateSql()} = case $phase::text
      when 'leased' then 'running' when 'unreadable' then case when ${IS_PAYLOAD_INVALID_SQL} then 'due' end else $phase::text end
  end)`;

/** The WHERE conditions for {@link SEARCH_FILTER_KEYS}. A subquery parses its value only once. */
export const SEARCH_FILTERS_SQL = `($enqueuedSince::text is null or created_at >= (select $enqueuedSince::text::timestamptz))
  and ($enqueuedUntil::text is null or created_at < (select $enqueuedUntil::text::timestamptz))
  and ($payload::text is null or payload @> (select $payload::text::jsonb))
  and ($where::text is null or payload @@ (select $where::text::jsonpath))
  and ($behind::text is null or (id <> $behind::text::bigint and (queue, ordering_key) = (select queue, ordering_key from {jobs} where id = $behind::text::bigint)))`;
