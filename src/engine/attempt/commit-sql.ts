/** The guard, which is the last statement in the transaction of a `commit`, and the record of idempotency keys. */
import type { Executor, Statement } from "../../db/executor.js";
import { OWN_REFUSAL, serverMessage } from "../../db/sql-errors.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type Attempt, FENCE, fenceValues } from "../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { toDone } from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";

/**
 * Records the keys of jobs that are done, out of `source`: a table expression
 * with id, name, idempotency_key, input_hash and result of jobs that were
 * completed under their guard in the same statement. They expire after `$processed_keys_ms`, or never.
 *
 * A key whose time has run out is taken over. One that stands is not touched,
 * and has no row in the answer. Waits only for whoever is recording the same
 * key at this moment, which no two unfinished jobs can share.
 */
export const recordProcessedKeys = (source: string): string => `
  insert into {processedKeys} as processed (name, idempotency_key, job_id, input_hash, result, processed_at, expires_at)
  select name, idempotency_key, id, input_hash, result, statement_timestamp(),
    statement_timestamp() + $processed_keys_ms::float8 * interval '1 millisecond'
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
  /** Sends it as a statement of its own. */
  run(executor: Executor, attempt: GuardedAttempt): Promise<GuardAnswer>;
  /**
   * Gives it as a statement to be sent together with COMMIT. If the job is not held, or was
   * processed already, that statement errors, and nothing is committed. {@link refusedBy} reads the
   * error.
   *
   * Undefined for a job with a result or a report of progress, which are texts of the app's.
   */
  withCommit(attempt: GuardedAttempt): Statement | undefined;
}

const completeWith = (values: string): string => `
  update {jobs} as job
  set ${toDone()}${values}
  where id = $id::bigint and ${FENCE} and ${hasStatus("running")}
    and ${hasLiveLease()}`;
const complete = completeWith(
  ", result = coalesce($result::text::jsonb, result), progress = coalesce($progress::text::jsonb, progress)",
);
const completeOnly = completeWith("");

/**
 * On the app's connection it is planned at each call: 0.1 ms of the server's time
 * where the text that also records a key takes 0.3 (PostgreSQL 18.4, 2 cores).
 */
const withoutKey = `${complete} returning true as recorded`;

const recording = (guarded: string, completed: string): string => `
  with ${guarded} as (${completed} returning id, name, idempotency_key, input_hash, result),
  -- After the guard: an attempt that froze between key and guard would hold all who settle this key.
  recorded as (${recordProcessedKeys(guarded)})`;
const isRecorded = `(idempotency_key is null or exists (select from recorded))`;
const withKey = `${recording("guarded", complete)} select ${isRecorded} as recorded from guarded`;

/** What PostgreSQL says of a text that is no number holds the text, in every language. */
const LOST = `${OWN_REFUSAL}lease lost`;
const PROCESSED = `${OWN_REFUSAL}already processed`;
/** Answers no row, which the driver would have to read. */
const orError = (held: string): string => `select where coalesce((${held}), '${LOST}')::int = 0`;

const withoutKeyOrError = `with done as (${completeOnly} returning id) ${orError("select '1' from done")}`;
const withKeyOrError = `${recording("done", completeOnly)}
  ${orError(`select case when ${isRecorded} then '1' else '${PROCESSED}' end from done`)}`;

const ALONE = {
  withKey: statement("guard_with_key", withKey),
  withoutKey: statement("guard", withoutKey),
};
const OR_ERROR = {
  withKey: statement("guard_with_key_or_error", withKeyOrError),
  withoutKey: statement("guard_or_error", withoutKeyOrError),
};

/** Creates the guard for a set of tables. */
export function guardJob(tables: TableNames, processedKeysMs: number | null = null): Guard {
  const bound = (statements: typeof ALONE, attempt: GuardedAttempt): Statement =>
    statements[attempt.hasIdempotencyKey ? "withKey" : "withoutKey"](tables, {
      ...fenceValues(attempt),
      result: attempt.result,
      progress: attempt.progress === undefined ? null : JSON.stringify(attempt.progress),
      processed_keys_ms: processedKeysMs,
    });
  return {
    async run(executor, attempt) {
      const [row] = await executor.run(bound(ALONE, attempt));
      if (row === undefined) return "lost";
      if (row["recorded"] === false) return "already_processed";
      // Neither yes nor no: a driver that renames or parses differently must not pass for an answer.
      if (row["recorded"] !== true)
        throw new TypeError("The guard of commit gave an answer that cannot be read.");
      return "held";
    },
    withCommit: (attempt) =>
      attempt.result === null && attempt.progress === undefined
        ? bound(OR_ERROR, attempt)
        : undefined,
  };
}

/** Tells whether the guard has refused a commit with which it travelled, and why. */
export function refusedBy(error: unknown): Exclude<GuardAnswer, "held"> | undefined {
  const message = serverMessage(error);
  if (message.includes(LOST)) return "lost";
  return message.includes(PROCESSED) ? "already_processed" : undefined;
}
