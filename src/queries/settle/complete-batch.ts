import type { Executor } from "../../drizzle/executor.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { toDone } from "../../row/transitions.js";
import type { StoredProgress } from "../../tables/progress.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, listValues } from "../fence.js";
import { readIntegers } from "../list-literals.js";
import { template } from "../template.js";
import { IN_BATCH } from "./hold-batch.js";
import { recordProcessedKeys } from "./record-processed-keys.js";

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
