/**
 * What an operator sees of many jobs before changing them, and the check that it still holds.
 *
 * A form has no room for 100,000 row versions. It needs only one time and the ids of the jobs that
 * slept then, because a job records when it last started and finished.
 */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement, type Values } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { hasFinishedAfter, hasStatus, isDelayedOnPurpose } from "../../row/states.js";

/**
 * SQL condition: the job is sleeping or due later. A retry backoff does not count, unless another
 * of the job's steps sleeps meanwhile.
 */
const IS_SCHEDULED_SQL = `(${isDelayedOnPurpose()} or (${hasStatus("queued")} and (
    select id from {steps} where job_id = requested.id and ended_at is null and kind = 'sleep' and due_at > statement_timestamp() limit 1
  ) is not null))`;

const idsSql = (condition: string): string =>
  `coalesce(json_agg(requested.id order by requested.id) filter (where ${condition}), '[]')`;

const FIND_SCHEDULED_JOBS = statement(
  "find_scheduled_jobs",
  withoutJit(
    `
    select json_build_object(
      'seenAt', date_part('epoch', statement_timestamp()),
      'scheduled', ${idsSql("true")},
      'retrying', ${idsSql("not is_delayed")},
      'cancelledDelays', ${idsSql("is_delayed and is_cancelled and coalesce(waits_for = 'snooze', true)")}
    )::text as found
    from unnest($ids::text::bigint[]) as requested(id)
    cross join lateral (
      select waits_for, ${isDelayedOnPurpose()} as is_delayed, ${hasStatus("cancelled")} as is_cancelled
      from {jobs} where id = requested.id and ${IS_SCHEDULED_SQL} limit 1
    ) as job`,
    "found",
  ),
);

export interface ScheduledJobs {
  /** The database's time, in seconds since 1970. */
  readonly seenAt: number;
  /** The jobs that are sleeping or due later, in ascending order. */
  readonly scheduled: readonly number[];
  /** Those of `scheduled` that wait for one step's retry while another step sleeps. */
  readonly retrying: readonly number[];
  /** Those of `scheduled` that were cancelled during a delay or snooze. */
  readonly cancelledDelays: readonly number[];
}

/** Takes no locks. */
export async function findScheduledJobs(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<ScheduledJobs> {
  const values = { ids: pgIntArray([...new Set(ids)]) };
  const [row] = await executor.run(FIND_SCHEDULED_JOBS(tables, values));
  return JSON.parse(String(row?.["found"]));
}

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

const FIND_MOVED_ON = statement(
  "find_moved_on",
  `
  select string_agg(id::text, ',') as ids from unnest($ids::text::bigint[]) as requested(id)
  where not (select ${IS_AS_SEEN_SQL} from {jobs} where id = requested.id limit 1)`,
);

/** Returns the jobs that are no longer as they were seen. Takes no locks. */
export async function findMovedOn(
  executor: Executor,
  tables: TableNames,
  seen: SeenState,
  ids: readonly number[],
): Promise<readonly number[]> {
  if (ids.length === 0) return [];
  const values = { ...toSeenValues(seen, ids), ids: pgIntArray(ids) };
  const [row] = await executor.run(FIND_MOVED_ON(tables, values));
  return readIntegers(row?.["ids"]);
}
