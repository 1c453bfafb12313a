/** Reads which jobs of a bulk action are scheduled, and which have moved on since they were seen. */

import {
  IS_AS_SEEN_SQL,
  IS_SCHEDULED_SQL,
  type SeenState,
  toSeenValues,
} from "../../admin/change/as-seen-sql.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { hasStatus, isDelayedOnPurpose } from "../../row/states.js";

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
