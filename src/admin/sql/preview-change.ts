/** Tells an operator which of the selected jobs a bulk action would take off their schedule. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { hasFinishedAfter, hasStatus, isDelayedOnPurpose } from "../../row/states.js";
import { findParents, sortIds } from "./job-relatives.js";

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
      'included', ${idsSql("is_scheduled and not is_delayed")},
      'cancelledDelays', ${idsSql("is_delayed and is_cancelled and coalesce(waits_for = 'snooze', true)")}
    )::text as preview
    from unnest($ids::text::bigint[]) as requested(id)
    left join lateral (
      select waits_for, ${isDelayedOnPurpose()} as is_delayed, ${hasStatus("cancelled")} as is_cancelled,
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
  /** Those of `scheduled` that are changed even if the operator leaves the others alone. */
  readonly included: readonly number[];
}

export interface DetailedPreview extends ChangePreview {
  /** Those of `scheduled` that were cancelled during a delay or snooze. */
  readonly cancelledDelays: readonly number[];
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

/**
 * Splits a selection. "run-now" includes a sleeping job's retry, which leaves its sleep alone.
 * "cancel" includes the selected parents of the jobs that it cancels, which would otherwise wake.
 *
 * @param chosen Jobs that the operator has already decided to cancel.
 */
export async function findScheduledJobs(
  executor: Executor,
  tables: TableNames,
  { action, ids }: { readonly action: string; readonly ids: readonly number[] },
  chosen: ReadonlySet<number> = new Set(),
): Promise<DetailedPreview> {
  const preview = await previewChange(executor, tables, ids);
  if (action !== "cancel") return action === "run-now" ? preview : { ...preview, included: [] };
  const { ready, scheduled } = preview;
  const kept = scheduled.filter((id) => chosen.has(id));
  const parents = await findParents(executor, tables, [...ready, ...kept], new Set(scheduled));
  return { ...preview, included: sortIds([...kept, ...parents]) };
}

/** Returns the confirmed jobs that are still what the operator saw, which may be minutes ago. */
export async function recheckPreview(
  executor: Executor,
  tables: TableNames,
  { action, ...preview }: ChangePreview & { readonly action: string },
  includesScheduled: boolean,
): Promise<readonly number[]> {
  const included = new Set(includesScheduled ? preview.scheduled : preview.included);
  const confirmed = [...preview.ready, ...included];
  const now = await previewChange(executor, tables, confirmed, preview.seenAt);
  const ids = [...now.ready, ...now.scheduled.filter((id) => included.has(id))];
  if (action !== "cancel" || ids.length === confirmed.length) return sortIds(ids);
  // A parent that has run since then may still wait for one of the others.
  return sortIds([...ids, ...(await findParents(executor, tables, ids, new Set(confirmed)))]);
}
