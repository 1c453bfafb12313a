/** Filters and pagination cursors for job lists, and their validation. */
import {
  assertKnownOptions,
  checkInteger,
  checkString,
  invalidOption,
} from "../../base/options.js";
import { fingerprint } from "../../db/table-names.js";
import type { FormerNamesByJob } from "../../define/earlier-names.js";
import type { KeyInput } from "../../define/job-definition.js";
import { parseRequiredKey } from "../../enqueue/options.js";
import { usageError } from "../../errors.js";
import type { StoredJob } from "../../row/read.js";
import { JOB_STATES, type JobState } from "../../row/types.js";
import type { FailuresRequest } from "../counts/failures-sql.js";
import type { ListJobsRequest, PageCursor, ValidatedJobFilter } from "./list-jobs-sql.js";
import { parseNameFilter } from "./name-filter.js";
import {
  parseStateFilters,
  STATE_FILTER_KEYS,
  type StateFilters,
  type TimeRange,
} from "./state-filters.js";

/**
 * Selects jobs by state and optional further filters. `listJobIds` and the bulk methods reject a
 * filter that is present but undefined.
 */
export interface JobSelection extends StateFilters {
  /** The state of the jobs. */
  readonly status: JobState;
  /**
   * Only jobs with this name or one of its `earlierNames`. The app need not still define it.
   * @default any name
   */
  readonly name?: string | undefined;
  /** Only jobs of this queue. @default any queue */
  readonly queue?: string | undefined;
  /**
   * Only failed jobs in this error group. Pass the `error` of a group from `listFailures`.
   * With `retrying`, it selects the retrying jobs that have this error.
   * @default any error
   */
  readonly error?: string | undefined;
  /**
   * Only jobs with this limit key: the value, such as a customer id, by which per-key concurrency
   * and rate limits group jobs. An explicit undefined is rejected, because it would accidentally
   * match every customer's jobs.
   * @default no filtering by limit key
   */
  readonly limitKey?: KeyInput;
}

/** The filter and pagination options of `listJobs`. */
export interface JobFilter extends JobSelection {
  /** Maximum number of jobs per page: 1 to 1,000. @default 100 */
  readonly limit?: number | undefined;
  /**
   * The `next` cursor of the previous page. The rest of the filter must be unchanged.
   * @default the first page
   */
  readonly after?: string | undefined;
}

/** Lets editors suggest the names of your jobs. Any other name is allowed too. */
export interface NamedFilter<N extends string> {
  /** Only jobs with this name or one of its `earlierNames`. @default any name */
  readonly name?: N | (string & {}) | undefined;
}

/** A page of a list of jobs. */
export interface JobPage {
  /** The matching jobs. There may be fewer than `limit`, or none, even if more pages follow. */
  readonly jobs: readonly StoredJob[];
  /** The cursor to pass as `after` for the next page. Null on the last page. */
  readonly next: string | null;
}

/** The error hint for callers who pass `tags` to a method that does not support them. */
export const TAGS_UNSUPPORTED_HINT: ReadonlyMap<string, string> = new Map([
  ["tags", "Use findJobs() to list jobs by tag, or countTaggedJobs() to count them."],
]);

/**
 * Maximum length of a pagination cursor. It fits the queue and job names, ordering key and limit
 * key that a cursor may embed, even if every character is escaped.
 */
const MAX_CURSOR_BYTES = 12_000;

export const JOB_FILTER_KEYS = [
  "status",
  "name",
  "queue",
  "error",
  "limitKey",
  ...STATE_FILTER_KEYS,
] as const;
const LIST_JOBS_OPTION_NAMES = [...JOB_FILTER_KEYS, "limit", "after"] as const;

/** @throws {QueueError} `INVALID_OPTION` if an option is unknown or invalid. */
export function parseJobIdsFilter(
  selection: JobSelection,
  jobs: FormerNamesByJob,
): ValidatedJobFilter {
  assertKnownOptions("listJobIds()", selection, JOB_FILTER_KEYS);
  return validateJobFilter("listJobIds()", selection, jobs);
}

/** @throws {QueueError} `INVALID_OPTION` if an option is unknown or invalid. */
export function parseListJobsOptions(filter: JobFilter, jobs: FormerNamesByJob): ListJobsRequest {
  assertKnownOptions("listJobs()", filter, LIST_JOBS_OPTION_NAMES, TAGS_UNSUPPORTED_HINT);
  const { limit = 100, after } = filter;
  const request = validateJobFilter("listJobs()", filter, jobs);
  checkInteger("listJobs(): limit", limit, 1, 1_000);
  const cursor = after === undefined ? null : parseCursor(after, cursorFilterValues(request));
  return { ...request, limit, after: cursor };
}

function validateJobFilter(
  caller: string,
  selection: JobSelection,
  jobs: FormerNamesByJob,
): ValidatedJobFilter {
  const { status } = selection;
  if (!JOB_STATES.includes(status))
    throw invalidOption(`${caller}: status`, `one of ${JOB_STATES.join(", ")}`, status);
  return { ...parseRecentFilter(selection, jobs, caller), status };
}

/** The filters of a list, which needs no state. */
export type AnyStateSelection = Omit<JobSelection, "status"> & {
  readonly status?: JobState | undefined;
};

/** @throws {QueueError} `INVALID_OPTION` if a filter is invalid. */
export function parseRecentFilter(
  selection: AnyStateSelection,
  jobs: FormerNamesByJob,
  caller = "listJobs()",
): Omit<ValidatedJobFilter, "status"> {
  const { status, name, queue } = selection;
  const names = parseNameFilter(caller, name, jobs);
  if (queue !== undefined) checkString(`${caller}: queue`, queue);
  const narrowed = parseStateFilters(caller, selection, status ? [status] : JOB_STATES);
  const errorHash = parseErrorFilter(caller, selection);
  const limitKey =
    "limitKey" in selection ? parseRequiredKey(`${caller}: limitKey`, selection.limitKey) : null;
  return { ...names, queue: queue ?? null, errorHash, limitKey, ...narrowed };
}

function parseErrorFilter(
  caller: string,
  { error, status, retrying }: AnyStateSelection,
): string | null {
  if (error === undefined) return null;
  if (status !== "failed" && retrying !== true)
    throw invalidOption(`${caller}: status`, '"failed" when filtering by error', status);
  return parseErrorHash(`${caller}: error`, error);
}

/**
 * Converts an error group's 64-bit hash from hexadecimal to signed decimal, for use as a `bigint`.
 *
 * @throws {QueueError} `INVALID_OPTION` if `error` is not 1 to 16 hexadecimal digits.
 */
export function parseErrorHash(option: string, error: unknown): string {
  if (typeof error !== "string" || !/^[0-9a-f]{1,16}$/.test(error))
    throw invalidOption(option, "the `error` of a group returned by listFailures()", error);
  return String(BigInt.asIntN(64, BigInt(`0x${error}`)));
}

/** The filter values that a cursor embeds, so that reuse with a different filter is detected. */
const cursorFilterValues = (filter: ValidatedJobFilter): readonly unknown[] => [
  filter.status,
  filter.queue,
  filter.name,
  ...(filter.errorHash === null ? [] : [filter.errorHash]),
  ...(filter.limitKey === null ? [] : [{ limitKey: filter.limitKey }]),
  ...STATE_FILTER_KEYS.filter((key) => filter[key] !== null).map((key) => [
    key,
    // Cursors end up in links and logs, and a payload may be long or secret.
    key === "payload" || key === "where"
      ? fingerprint(String(filter[key])).toString(36)
      : filter[key],
  ]),
];

/** Serializes a pagination cursor as a string that an app can put in a link. */
export function serializeCursor(request: ListJobsRequest, cursor: PageCursor): string {
  const { id, at, queue, priority, key } = cursor;
  const fields = [cursorFilterValues(request), id, at, queue, priority];
  return JSON.stringify(key === null ? fields : [...fields, key]);
}

/** The range of PostgreSQL's times, in microseconds since 1970: from 4714 BC to 294276. */
const MIN_TIMESTAMP_US = -210_866_803_200_000_000n;
const MAX_TIMESTAMP_US = 9_224_318_015_999_999_999n;

/**
 * Parses a pagination cursor. The string is untrusted, so every field is validated before it
 * reaches SQL.
 */
function parseCursor(cursor: string, expected: readonly unknown[]): PageCursor {
  checkString("listJobs(): after", cursor, MAX_CURSOR_BYTES);
  try {
    const [filter, id, at, queue, priority, key = null] = JSON.parse(cursor) as unknown[];
    if (JSON.stringify(filter) !== JSON.stringify(expected))
      throw new TypeError("cursor belongs to a different filter");
    checkInteger("id", id, 0, Number.MAX_SAFE_INTEGER);
    checkString("queue", queue, MAX_CURSOR_BYTES, 0);
    checkInteger("priority", priority, 0, 9);
    if (key !== null) checkString("key", key, MAX_CURSOR_BYTES);
    if (!isCursorTimestamp(at)) throw new TypeError("invalid cursor timestamp");
    return { id, at, queue, priority, key } as PageCursor;
  } catch (cause) {
    throw usageError(
      `listJobs(): after must be the \`next\` cursor of a previous page with the same status, queue, name and other filters. The maximum id is ${Number.MAX_SAFE_INTEGER}.`,
      { cause },
    );
  }
}

function isCursorTimestamp(at: unknown): boolean {
  if (typeof at !== "string" || !/^-?(\d{1,19}|infinity)$/.test(at)) return false;
  if (at.endsWith("infinity")) return true;
  return BigInt(at) >= MIN_TIMESTAMP_US && BigInt(at) <= MAX_TIMESTAMP_US;
}

/** The options of `listFailures`. */
export interface FailuresFilter extends TimeRange {
  /** Only jobs with this name or one of its `earlierNames`. @default any name */
  readonly name?: string | undefined;
  /** Only jobs of this queue. @default any queue */
  readonly queue?: string | undefined;
  /**
   * Only this group of failures. Pass a group's `error` from `listFailures`.
   * @default any error
   */
  readonly error?: string | undefined;
  /** Maximum number of groups to return: 1 to 1,000. @default 20 */
  readonly limit?: number | undefined;
  /**
   * Maximum number of failed jobs to examine: 1 to 1,000,000. If there are more, the latest of each
   * queue and job name are used.
   * @default 10_000
   */
  readonly scanLimit?: number | undefined;
}

/** @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range. */
export function checkFailuresFilter(
  jobs: FormerNamesByJob,
  filter: FailuresFilter = {},
): FailuresRequest {
  assertKnownOptions("listFailures()", filter, [
    "name",
    "queue",
    "error",
    "since",
    "until",
    "limit",
    "scanLimit",
  ]);
  const { limit = 20, scanLimit = 10_000 } = filter;
  const failed = parseRecentFilter({ ...filter, status: "failed" }, jobs, "listFailures()");
  checkInteger("listFailures(): limit", limit, 1, 1_000);
  checkInteger("listFailures(): scanLimit", scanLimit, 1, 1_000_000);
  return { ...failed, limit, scanLimit };
}
