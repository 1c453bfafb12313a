import type { Row } from "../../drizzle/executor.js";
import type { JobState } from "../../tables/job-states.js";
import { readStoredJob, type StoredJob } from "./stored-job.js";

/** The place of a job in a list. */
export interface JobPlace {
  readonly id: number;
  /** Microseconds since 1970, `infinity` or `-infinity`. */
  readonly at: string;
  /** The queue and priority of a job that has not ended. */
  readonly queue: string;
  readonly priority: number;
  /** The ordering key of a blocked job. Null for any other job. */
  readonly key: string | null;
}

/** Which jobs to list, and where to begin. */
export interface JobsRequest {
  readonly status: JobState;
  /** Null for all queues. */
  readonly queue: string | null;
  readonly name: string | null;
  /** The kind of the error, as a signed integer in decimal. Null for any. */
  readonly kind: string | null;
  readonly limit: number;
  /** Null begins at the start of the list. */
  readonly after: JobPlace | null;
}

/** A page of a list. */
export interface JobsFound {
  readonly jobs: readonly StoredJob[];
  /** The place after which the next page begins. Null at the end. */
  readonly next: JobPlace | null;
}

/**
 * SQL for a time in microseconds: exact up to the year 294246, whatever time zone and date style
 * the session has.
 */
export const micros = (column: string): string =>
  `case when isfinite(${column}) then trunc(extract(epoch from ${column}) * 1000000)::text else ${column}::text end`;

/**
 * SQL that turns the microseconds of `$at` back into a time. The factor of an interval is a double,
 * which is exact only up to the year 2255. So days and the rest are added one after the other, in
 * UTC.
 */
export const placeTime = `case when $at::text like '%infinity' then $at::text::timestamptz else (
  'epoch'::timestamp + div($at::text::numeric, 86400000000)::int * interval '1 day'
    + mod($at::text::numeric, 86400000000)::bigint * interval '1 microsecond'
) at time zone 'UTC' end`;

/** The values of a place, as the statements of lists name them. */
export const placeValues = ({ at, id, queue, priority, key }: JobPlace) => ({
  at,
  after_id: id,
  after_queue: queue,
  after_priority: priority,
  after_key: key,
});

/**
 * Reads the rows of a page: a column `job` has a job as JSON, with its place. One without has the
 * place that the search has reached, in the column `last`.
 */
export function readPage(rows: readonly Row[], limit: number): JobsFound {
  const found = rows.filter((row) => row["job"] !== null);
  const last =
    found.length < limit
      ? rows.find((row) => row["job"] === null)?.["last"]
      : found.at(-1)?.["job"];
  return {
    jobs: found.map(readStoredJob),
    next: typeof last === "string" ? placeOf(last) : null,
  };
}

/** The place of a row, as JSON. */
interface PlaceJson extends Omit<JobPlace, "key"> {
  readonly ordering_key: string | null;
  readonly is_blocked: boolean;
}

function placeOf(text: string): JobPlace {
  const { id, at, queue, priority, ordering_key, is_blocked }: PlaceJson = JSON.parse(text);
  return { id, at, queue, priority, key: is_blocked ? ordering_key : null };
}
