/** The filters of a list of jobs, as text. A URL and a search both consist of these. */
import type { ByTags, JobPhase, JobSelection, StateFilters } from "../../admin/index.js";
import { parseRecentFilter } from "../../admin/jobs/job-pages.js";
import type { ValidatedJobFilter } from "../../admin/jobs/list-jobs-sql.js";
import { parseTagSelector } from "../../admin/jobs/tag-lookup.js";
import type { FormerNamesByJob } from "../../define/earlier-names.js";
import { usageError } from "../../errors.js";
import type { JobState } from "../../row/types.js";
import { parseTagPairs } from "../input/tag-pairs.js";
import { parseTimeFilters, TIME_FILTER_KEYS } from "../input/time-filters.js";

export interface JobFilters {
  /** May be omitted when filtering by tag, to list jobs in any state. */
  readonly status?: JobState | undefined;
  /** Lists only jobs with this tag, written as name=value, such as "tenant=acme". */
  readonly tag?: string | undefined;
  readonly queue?: string | undefined;
  readonly name?: string | undefined;
  readonly limitKey?: string | undefined;
  readonly retrying?: "true" | "false" | undefined;
  readonly phase?: JobPhase | undefined;
  /** The time range, as the operator typed it. */
  readonly since?: string | undefined;
  readonly until?: string | undefined;
  readonly enqueuedSince?: string | undefined;
  readonly enqueuedUntil?: string | undefined;
  /** Conditions on the payload, such as "customer.id=42". */
  readonly where?: string | undefined;
  /** The id of a job. Selects the others with its ordering key. */
  readonly behind?: string | undefined;
  /** Selects the failed or retrying jobs in one error group. */
  readonly error?: string | undefined;
}

/** The filters that narrow a list of one state, in the order in which links have them. */
export const FILTER_NAMES = [
  ...(["tag", "queue", "name", "limitKey", "error", "retrying", "phase"] as const),
  ...TIME_FILTER_KEYS,
  ...(["where", "behind"] as const),
];
export type FilterName = (typeof FILTER_NAMES)[number];

/** @throws {QueueError} `INVALID_OPTION` if a time or `retrying` is invalid. */
export function toStateFilters(filters: JobFilters): StateFilters {
  const { retrying, phase, where, behind } = filters;
  if (![undefined, "true", "false"].includes(retrying))
    throw usageError(`retrying must be one of true, false, got "${retrying}".`);
  return {
    retrying: retrying && retrying === "true",
    phase,
    where,
    behind: behind === undefined ? undefined : /^\d+$/.test(behind) ? Number(behind) : Number.NaN,
    ...parseTimeFilters(filters),
  };
}

/**
 * Converts the filters to one for the admin API.
 *
 * @throws {QueueError} `INVALID_OPTION` if the tag is not of the form name=value.
 */
export function toJobSelection(query: JobFilters): JobSelection | ByTags {
  const { status, tag, queue, name, error, limitKey } = query;
  if (tag !== undefined && limitKey !== undefined)
    throw usageError("A list cannot filter by both a tag and a limit key. Remove one of them.");
  const rest = {
    queue,
    name,
    error,
    ...toStateFilters(query),
    ...(limitKey !== undefined && { limitKey }),
  };
  return tag === undefined
    ? { status: status ?? "failed", ...rest }
    : { tags: parseTagPairs([tag]), status, ...rest };
}

/** The values with which a statement of the search applies the filters. */
export type ValidFilters = Omit<ValidatedJobFilter, "status"> &
  Readonly<Record<"status" | "tags", string | null>>;

/** @throws {QueueError} `INVALID_OPTION` if a list would refuse the filters. */
export function checkFilters(filters: JobFilters, jobs: FormerNamesByJob): ValidFilters {
  const { status } = filters;
  const selection = toJobSelection(filters);
  return {
    ...parseRecentFilter({ ...selection, status }, jobs),
    status: status ?? null,
    tags: "tags" in selection ? parseTagSelector("search", selection, { jobs: {} }).tags : null,
  };
}
