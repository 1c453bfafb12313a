import type { Executor } from "../../db/executor.js";
import { readIntegers, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { recordProcessedKeys } from "../../engine/attempt/commit-sql.js";
import type { PrefetchRule } from "../../engine/claim/request.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { toDone } from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";

/** A job of a batch that is done. */
export interface CompletedItem extends Attempt {
  /** Whether the job may have an idempotency key to record. */
  readonly hasKey: boolean;
  /** The result as JSON text, or null. */
  readonly result: string | null;
  /** What its handler has reported last. */
  readonly progress?: StoredProgress | undefined;
}

/** What the answer says beside how many jobs were completed: whose keys were recorded before. */
const processed = `
  (select string_agg(id::text, ',') from completed
    where idempotency_key is not null and id not in (select job_id from recorded)) as processed`;

const stored = `,
  result = coalesce((select $results::text::jsonb) -> id::text, result),
  progress = coalesce((select $progress::text::jsonb) -> id::text, progress)`;

/** @param isFull Whether there are keys to record, or results or reports of progress to store. */
const textOf = (isFull: boolean): string => `
  with completed as (
    update {jobs} as job
    set ${toDone()}
      ${isFull ? stored : ""}
    where ${IN_BATCH} and ${hasStatus("running")}
      and ${hasLiveLease()}
    returning id${isFull ? ", name, idempotency_key, input_hash, result" : ""}
  )
  ${isFull ? `, recorded as (${recordProcessedKeys("completed")})` : ""}
  select (select count(*)::int from completed) as number ${isFull ? `, ${processed}` : ""}`;

/** What became of a batch: all of it is completed, or none of it may be committed. */
export interface BatchAnswer {
  readonly isComplete: boolean;
  /** The jobs whose idempotency keys were recorded before. */
  readonly processed: readonly number[];
}

/**
 * Completes jobs whose rows {@link holdBatch} has locked in the same transaction, and records their
 * keys.
 */
export function completeBatch(
  tables: TableNames,
  processedKeysMs: number | null,
): (executor: Executor, items: readonly CompletedItem[]) => Promise<BatchAnswer> {
  const plain = template("complete_batch", textOf(false), tables);
  const full = template("complete_batch_fully", textOf(true), tables);
  return async (executor, items) => {
    const reports = items.flatMap(({ id, progress }) => (progress ? [[id, progress]] : []));
    const isFull =
      reports.length > 0 || items.some(({ hasKey, result }) => hasKey || result !== null);
    const results = items
      .filter(({ result }) => result !== null)
      .map(({ id, result }) => `"${id}":${result}`);
    const [row] = await executor.run(
      (isFull ? full : plain).bind({
        ...listValues("batch", items),
        results: `{${results.join(",")}}`,
        progress: JSON.stringify(Object.fromEntries(reports)),
        processed_keys_ms: processedKeysMs,
      }),
    );
    return {
      isComplete: row?.["number"] === items.length,
      processed: readIntegers(row?.["processed"]),
    };
  };
}

/** SQL for the rows of a batch that pass the fence. The subquery hides the ids from the planner, which would weigh each of them. */
const IN_BATCH = `id = any((select $batch_ids::text::bigint[])::bigint[]) and ${fenceOfList("batch")}`;

const text = `
  with batch as materialized (
    select id from {jobs}
    where ${IN_BATCH} and ${hasStatus("running")}
      and ${hasLiveLease()}
    -- A renewal may have a row for a moment: that is waited for, or its job would be left out.
    order by id for no key update
  )
  select string_agg(id::text, ',') as held from batch`;

/**
 * Locks the rows of those jobs that their worker still holds, in the app's transaction.
 *
 * @returns Their ids. Until the transaction ends, nobody else can take these jobs, whatever becomes of their leases.
 */
export function holdBatch(
  tables: TableNames,
): (executor: Executor, items: readonly Attempt[]) => Promise<ReadonlySet<number>> {
  const prepared = template("hold_batch", text, tables);
  return async (executor, items) => {
    const [row] = await executor.run(prepared.bind(listValues("batch", items)));
    return new Set(readIntegers(row?.["held"]));
  };
}

/** How many jobs the handler of the job at hand takes at once. Null if it takes single jobs. */
const batchSize = "((select $batch_sizes::text::jsonb) ->> name)::int";

/**
 * A claim takes jobs beyond the free slots only if they can share a call of their handler.
 *
 * Of each name the claim takes one handler batch for each free slot. It asks for as many jobs as the largest handler batches
 * hold. So many jobs of a handler with small ones would wait in this worker while other workers are idle.
 */
export const TO_FILL_BATCHES: PrefetchRule = {
  columns: ", name",
  ofRow: ` and last_error is null and expired_leases = 0 and ${batchSize} is not null`,
  among: (found, { free }) => ` and id not in (
    select id from (
      select id, name, row_number() over (partition by name order by nth) as nth_of_name from (
        select id, name, row_number() over () as nth
        from ${found} as seen where may_wait
      ) as seen
    ) as seen
    where nth_of_name > greatest(${free}, 1) * ${batchSize}
  )`,
};
