/** The guard, which is the last statement in the transaction of a `commit`, and the record of idempotency keys. */
import type { Executor } from "../../db/executor.js";
import { ACCEPT, isAccepted, reasonOfRefusal, refusal } from "../../db/refusal.js";
import { statementByShape } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type Attempt, FENCE, fenceValues } from "../../row/fence.js";
import { FREED_KEY, RESULT_STAYS } from "../../row/how-it-ended.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { toDone } from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";

/** What {@link recordProcessedKeys} reads of a job, beside its id and its result. */
export const KEY_COLUMNS = "name, idempotency_key, input_hash, keep_key_ms";

/**
 * Records the keys of jobs that are done, out of `source`: a table expression
 * with id, {@link KEY_COLUMNS} and result of jobs that were completed under their guard in the same statement.
 * The key of a job with `keepKey` expires some time after it is free. Others expire after `$processed_keys_ms`, or never.
 *
 * A key whose time has run out is taken over. One that stands is not touched,
 * and has no row in the answer. Waits only for whoever is recording the same
 * key at this moment, which no two unfinished jobs can share.
 */
export const recordProcessedKeys = (source: string): string => `
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, result, processed_at, expires_at)
  select name, case when keep_key_ms = 0 then ${FREED_KEY} else idempotency_key end, id, input_hash, result, statement_timestamp(),
    statement_timestamp() + coalesce(
      keep_key_ms * interval '1 millisecond' + ${RESULT_STAYS}, $processed_keys_ms::float8 * interval '1 millisecond'
    )
  from ${source} where idempotency_key is not null
  on conflict (name, idempotency_key) do update
  set job_id = excluded.job_id, input_hash = excluded.input_hash, result = excluded.result,
    processed_at = excluded.processed_at, expires_at = excluded.expires_at
  where processed.expires_at <= statement_timestamp()
  returning job_id`;

/** The attempt that a commit completes. */
export interface GuardedAttempt extends Attempt {
  /** Whether the job may have an idempotency key to record. */
  readonly hasIdempotencyKey: boolean;
  /** The result as JSON text, or null. */
  readonly result: string | null;
  /** What its handler has reported last. */
  readonly progress?: StoredProgress | undefined;
}

/** Whether the attempt still held its job, and its key was not recorded before. */
export type GuardAnswer = "held" | "lost" | "already_processed";

/**
 * The guard of a commit. It completes a job inside the app's transaction if its lease still holds,
 * and records its key. Nothing but COMMIT comes after it.
 */
export interface Guard {
  /** With any answer but `held` its statement has errored, so the transaction cannot be committed. */
  run(executor: Executor, attempt: GuardedAttempt): Promise<GuardAnswer>;
}

/** The reasons for which a guard refuses. */
export const LEASE_LOST = "lease lost";
export const ALREADY_PROCESSED = "already processed";

/** What a guard does beside completing its job. Each part makes it dearer to plan and to run. */
interface GuardShape {
  readonly recordsKey: boolean;
  /** It stores a result or a report of progress. */
  readonly stores: boolean;
}

const STORED =
  ", result = coalesce($result::text::jsonb, result), progress = coalesce($progress::text::jsonb, progress)";

const KEY_VERDICT = `case when idempotency_key is null or exists (select from recorded) then ${ACCEPT} else ${refusal(ALREADY_PROCESSED)} end`;

const GUARD = statementByShape(
  ({ recordsKey, stores }: GuardShape) =>
    `guard${recordsKey ? "_with_key" : ""}${stores ? "_storing" : ""}`,
  ({ recordsKey, stores }) => `
  with done as (
    update {jobs} as job
    set ${toDone()}${stores ? STORED : ""}
    where id = $id::bigint and ${FENCE} and ${hasStatus("running")} and ${hasLiveLease()}
    returning id${recordsKey ? `, ${KEY_COLUMNS}, result` : ""}
  )
  -- The key comes second: an attempt that froze between key and job would hold all who settle this key.
  ${recordsKey ? `, recorded as (${recordProcessedKeys("done")})` : ""}
  select where ${isAccepted(`coalesce((select ${recordsKey ? KEY_VERDICT : ACCEPT} from done), ${refusal(LEASE_LOST)})`)}`,
);

/** Creates the guard for a set of tables. */
export function guardJob(tables: TableNames, processedKeysMs: number | null = null): Guard {
  return {
    async run(executor, attempt) {
      const { hasIdempotencyKey: recordsKey, result } = attempt;
      const progress = attempt.progress === undefined ? null : JSON.stringify(attempt.progress);
      const shape = { recordsKey, stores: result !== null || progress !== null };
      const values = {
        ...fenceValues(attempt),
        result,
        progress,
        processed_keys_ms: processedKeysMs,
      };
      try {
        await executor.run(GUARD(tables, shape, values));
        return "held";
      } catch (error) {
        const reason = reasonOfRefusal(error);
        if (reason === undefined) throw error;
        return reason === LEASE_LOST ? "lost" : "already_processed";
      }
    },
  };
}
