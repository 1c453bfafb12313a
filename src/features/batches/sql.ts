/** The statements of a handler batch: the two of its `commit`, and the rule by which a claim fills it. */
import type { Executor } from "../../db/executor.js";
import { ACCEPT, isAccepted, reasonOfRefusal, refusal } from "../../db/refusal.js";
import { readIntegers, statement, statementByShape } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import {
  ALREADY_PROCESSED,
  KEY_COLUMNS,
  LEASE_LOST,
  recordProcessedKeys,
} from "../../engine/attempt/commit-sql.js";
import type { PrefetchRule } from "../../engine/claim/request.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { toDone } from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";

/** SQL for the running jobs of a handler batch that pass the fence. The subquery hides the ids from the planner, which would weigh each. */
const IS_HELD = `id = any((select $batch_ids::text::bigint[])::bigint[]) and ${fenceOfList("batch")}
  and ${hasStatus("running")} and ${hasLiveLease()}`;

const HOLD_BATCH = statement(
  "hold_batch",
  `
  with batch as materialized (
    select id from {jobs} where ${IS_HELD}
    -- A renewal may have a row for a moment: that is waited for, or its job would be left out.
    order by id for no key update
  )
  select string_agg(id::text, ',') as held from batch`,
);

/**
 * Locks the rows of those jobs that their worker still holds, in the app's transaction.
 *
 * @returns Their ids. Until the transaction ends, nobody else can take these jobs, whatever becomes of their leases.
 */
export async function holdBatch(
  executor: Executor,
  tables: TableNames,
  items: readonly Attempt[],
): Promise<ReadonlySet<number>> {
  const [row] = await executor.run(HOLD_BATCH(tables, listValues("batch", items)));
  return new Set(readIntegers(row?.["held"]));
}

/** A job of a handler batch that is done. */
export interface CompletedItem extends Attempt {
  /** Whether the job may have an idempotency key to record. */
  readonly hasIdempotencyKey: boolean;
  /** The result as JSON text, or null. */
  readonly result: string | null;
  /** What its handler has reported last. */
  readonly progress?: StoredProgress | undefined;
}

/** Refuses with the ids of the jobs whose idempotency keys were recorded before. Null if there are none. */
const PROCESSED_VERDICT = `
  (select ${refusal(`${ALREADY_PROCESSED} `)} || string_agg(id::text, ',') from completed
    where idempotency_key is not null and id not in (select job_id from recorded))`;

const COUNT_VERDICT = `(select case count(*) when $count::int then ${ACCEPT} else ${refusal(LEASE_LOST)} end from completed)`;

const stored = `,
  result = coalesce((select $results::text::jsonb) -> id::text, result),
  progress = coalesce((select $progress::text::jsonb) -> id::text, progress)`;

/** The statement is *full* if there are idempotency keys to record, or results or reports of progress to store. */
const COMPLETE_BATCH = statementByShape(
  (isFull: boolean) => (isFull ? "complete_batch_fully" : "complete_batch"),
  (isFull) => `
  with completed as (
    update {jobs} as job
    set ${toDone()} ${isFull ? stored : ""}
    where ${IS_HELD}
    returning id${isFull ? `, ${KEY_COLUMNS}, result` : ""}
  )
  ${isFull ? `, recorded as (${recordProcessedKeys("completed")})` : ""}
  select where ${isAccepted(isFull ? `coalesce(${PROCESSED_VERDICT}, ${COUNT_VERDICT})` : COUNT_VERDICT)}`,
);

/** What became of a handler batch: all of it is completed, or the statement has errored and nothing can be committed. */
export interface BatchAnswer {
  readonly isComplete: boolean;
  /** The jobs whose idempotency keys were recorded before. */
  readonly processed: readonly number[];
}

/** Completes jobs whose rows {@link holdBatch} has locked in the same transaction, and records their idempotency keys. */
export async function completeBatch(
  executor: Executor,
  tables: TableNames,
  items: readonly CompletedItem[],
  processedKeysMs: number | null,
): Promise<BatchAnswer> {
  const reports = items.flatMap(({ id, progress }) => (progress ? [[id, progress]] : []));
  const results = items.flatMap(({ id, result }) => (result === null ? [] : `"${id}":${result}`));
  const isFull =
    reports.length + results.length > 0 || items.some(({ hasIdempotencyKey }) => hasIdempotencyKey);
  const values = {
    ...listValues("batch", items),
    count: items.length,
    results: `{${results.join(",")}}`,
    progress: JSON.stringify(Object.fromEntries(reports)),
    processed_keys_ms: processedKeysMs,
  };
  try {
    await executor.run(COMPLETE_BATCH(tables, isFull, values));
    return { isComplete: true, processed: [] };
  } catch (error) {
    const reason = reasonOfRefusal(error);
    if (reason === undefined) throw error;
    return { isComplete: false, processed: readIntegers(reason.split(`${ALREADY_PROCESSED} `)[1]) };
  }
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
