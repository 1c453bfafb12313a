/**
 * What an operator sees of many jobs before changing them, and the check that it still holds.
 *
 * A form has no room for 100,000 row versions. It needs only one time and the ids of the jobs that
 * slept then, because a job records when it last started and finished.
 */
import { pgIntArray, type Values } from "../../db/statements/statement.js";
import { hasFinishedAfter, hasStatus, isDelayedOnPurpose } from "../../row/states.js";

/**
 * SQL condition: the job is sleeping or due later. A retry backoff does not count, unless another
 * of the job's steps sleeps meanwhile.
 */
export const IS_SCHEDULED_SQL = `(${isDelayedOnPurpose()} or (${hasStatus("queued")} and (
    select id from {steps} where job_id = requested.id and ended_at is null and kind = 'sleep' and due_at > statement_timestamp() limit 1
  ) is not null))`;

/** The state in which an operator saw some jobs. */
export interface SeenState {
  readonly seenAt: number;
  readonly scheduled: ReadonlySet<number>;
  /** The jobs that are meant even if they begin to sleep. */
  readonly picked: ReadonlySet<number>;
  /** Whether any later run counts as a change, and not only one that ends in a sleep. */
  readonly countsRuns: boolean;
}

const SEEN_AT_SQL = "to_timestamp($seen_at::float8)";

/**
 * SQL condition: the job `requested.id` has not finished, or begun another sleep, since it was
 * seen. A write tests it under the row lock. IS TRUE keeps IN a hash lookup.
 */
export const IS_AS_SEEN_SQL = `(${hasFinishedAfter(SEEN_AT_SQL)} or case
  when (requested.id in (select unnest($picked::text::bigint[]))) is true then false
  when started_at > ${SEEN_AT_SQL} then $counts_runs::boolean or ${IS_SCHEDULED_SQL}
  else (requested.id in (select unnest($scheduled::text::bigint[]))) is false and ${IS_SCHEDULED_SQL}
end) is not true`;

/** The parameters of {@link IS_AS_SEEN_SQL}, for a statement on `ids`. */
export const toSeenValues = (seen: SeenState, ids: readonly number[]): Values => ({
  seen_at: seen.seenAt,
  counts_runs: seen.countsRuns,
  picked: pgIntArray(ids.filter((id) => seen.picked.has(id))),
  scheduled: pgIntArray(ids.filter((id) => seen.scheduled.has(id))),
});
