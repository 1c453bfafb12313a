/** Tells an operator which of the selected jobs a bulk action would take off their schedule. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { hasFinishedAfter, hasStatus, isDelayedOnPurpose } from "../../row/states.js";

/**
 * SQL condition: the job is sleeping or due later. A retry backoff does not count, unless another
 * of the job's steps sleeps meanwhile.
 */
const isScheduledSql = (
  id: string,
): string => `(${isDelayedOnPurpose()} or (${hasStatus("queued")} and (
    select id from {steps} where job_id = ${id} and ended_at is null and kind = 'sleep' and due_at > statement_timestamp() limit 1
  ) is not null))`;

const SEEN_AT_SQL = "to_timestamp($seen_at::float8)";

const idsSql = (condition: string): string =>
  `coalesce(json_agg(requested.id order by requested.id) filter (where ${condition}), '[]')`;

const PREVIEW_CHANGE = statement(
  "preview_change",
  withoutJit(
    `
    select json_build_object(
      'seenAt', date_part('epoch', statement_timestamp()),
      'ready', ${idsSql("is_scheduled is not true")},
      'scheduled', ${idsSql("is_scheduled")},
      'retrying', ${idsSql("is_scheduled and not is_delayed")},
      'cancelledDelays', ${idsSql("is_delayed and is_cancelled and coalesce(waits_for = 'snooze', true)")},
      'readyNames', coalesce(json_agg(distinct name) filter (where is_scheduled is not true and name is not null), '[]'),
      'scheduledNames', coalesce(json_agg(distinct name) filter (where is_scheduled), '[]')
    )::text as preview
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select name, waits_for, ${isDelayedOnPurpose()} as is_delayed, ${hasStatus("cancelled")} as is_cancelled,
        ${isScheduledSql("requested.id")} as is_scheduled, started_at > ${SEEN_AT_SQL} as has_run, ${hasFinishedAfter(SEEN_AT_SQL)} as has_finished
      from {jobs} where id = requested.id limit 1
    ) as job on true
    where (has_finished or (has_run and is_scheduled)) is not true`,
    "preview",
  ),
);

export interface ChangePreview {
  /** The database's time, in seconds since 1970. */
  readonly seenAt: number;
  /** The jobs that are sleeping or due later, in ascending order. */
  readonly scheduled: readonly number[];
  /** All other jobs, in ascending order. */
  readonly ready: readonly number[];
  /** Those of `scheduled` that wait for a retry, which can run while their sleep continues. */
  readonly retrying: readonly number[];
}

export interface DetailedPreview extends ChangePreview {
  /** Those of `scheduled` that were cancelled during a delay or snooze. */
  readonly cancelledDelays: readonly number[];
  readonly readyNames: readonly string[];
  readonly scheduledNames: readonly string[];
}

/**
 * Takes no locks.
 *
 * @param seenAt Omits the jobs that have finished, or begun another sleep, since this time.
 */
export async function previewChange(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
  seenAt: number | null = null,
): Promise<DetailedPreview> {
  const values = { ids: pgIntArray([...new Set(ids)]), seen_at: seenAt };
  const [row] = await executor.run(PREVIEW_CHANGE(tables, values));
  return JSON.parse(String(row?.["preview"]));
}

/** Only "run-now" can act on a sleeping job's retry and leave its sleep alone. */
export const forAction = (action: string, preview: DetailedPreview): DetailedPreview =>
  action === "run-now" ? preview : { ...preview, retrying: [] };

/** Returns the confirmed jobs that are still what the operator saw, which may be minutes ago. */
export async function recheckPreview(
  executor: Executor,
  tables: TableNames,
  { ready, scheduled, retrying, seenAt }: ChangePreview,
  includesScheduled: boolean,
): Promise<readonly number[]> {
  const included = new Set(includesScheduled ? scheduled : retrying);
  const now = await previewChange(executor, tables, [...ready, ...included], seenAt);
  return [...now.ready, ...now.scheduled.filter((id) => included.has(id))].sort((a, b) => a - b);
}

export const formatJobs = (count: number): string =>
  `${count.toLocaleString("en")} ${count === 1 ? "job" : "jobs"}`;

export const describePreview = ({ ready, scheduled: { length } }: ChangePreview): string =>
  `${formatJobs(ready.length + length)} selected, of which ${length.toLocaleString("en")} ${length === 1 ? "is" : "are"} sleeping or due later.`;

export const describeRetries = ({ retrying: { length } }: ChangePreview): string =>
  length === 0
    ? ""
    : ` In ${formatJobs(length)} of those, a retry runs now even if the sleep continues.`;
