/**
 * SQL for reading the error of a finished job, and the outcome of a job whose row has been deleted.
 */
import { firstErrorCode, type JobError, markAsFromOtherJob } from "../errors.js";
import { hasStatus } from "./states.js";

/** A failed job's error followed by its causes, as a flat array without `cause` links. */
export type ErrorChain = readonly JobError[];

/**
 * SQL for a job's {@link ErrorChain} as JSON, or null unless the job has failed. Stacks are omitted
 * because of their size.
 *
 * @param maxLength SQL for the length to which messages are truncated.
 */
export const errorChainSql = (maxLength = "2000"): string => `
  case when ${hasStatus("failed")} and error_history is not null then (
    with recursive chain as (
      select error_history -> -1 as error, 0 as depth
      union all
      select error -> 'cause', depth + 1 from chain where error -> 'cause' is not null and depth < 5
    )
    select json_strip_nulls(json_agg(json_build_object(
      'name', coalesce(left(error ->> 'name', 100), 'Error'), 'message', left(error ->> 'message', ${maxLength}),
      'code', left(error ->> 'code', 100), 'step', left(error ->> 'step', 1024)
    ) order by depth))
    from chain where error ->> 'message' is not null
  ) end`;

/** Why a job failed. Empty if it did not fail or its row was deleted. */
interface JobFailure {
  /** The code of the job's error, or of the first cause that has one. */
  readonly code?: string;
  /** The job's error, as plain JSON. */
  readonly cause?: JobError;
}

/** Links each error of a chain to its cause. */
export function toJobFailure(chain: ErrorChain | null | undefined): JobFailure {
  const cause = chain?.reduceRight<JobError | undefined>(
    (inner, error) => markAsFromOtherJob({ ...error, ...(inner && { cause: inner }) }),
    undefined,
  );
  const code = firstErrorCode(cause);
  return { ...(code !== undefined && { code }), ...(cause && { cause }) };
}

export const RELEASED_KEY_MARKER = "' freed '";

/**
 * SQL that appends a random suffix to a done job's idempotency key, once its `keepKey` period is
 * over. A new job can then use the key, and the done job's result stays readable.
 */
export const RELEASED_KEY_SQL = `idempotency_key || ${RELEASED_KEY_MARKER} || pg_catalog.gen_random_uuid()`;

/** How long a job's result stays readable after a newer job has reused its idempotency key. */
export const RELEASED_KEY_RETENTION = "interval '24 hours'";

/**
 * SQL condition: the row has this idempotency key. It also matches if the key was given a suffix
 * ({@link RELEASED_KEY_SQL}) so that another job could reuse it.
 */
export const processedKeyMatchesSql = (key: string): string =>
  `(idempotency_key = ${key} or pg_catalog.starts_with(idempotency_key, (${key}) || ${RELEASED_KEY_MARKER}))`;

/** SQL fragments that identify a deleted job. */
export interface DeletedJobLookup {
  readonly id: string;
  /**
   * SQL condition that finds the job by `name` and `idempotency_key` in the processed keys table.
   * The job id alone is not enough, since ids are reused if the sequence is reset.
   */
  readonly processedKeyCondition: string;
  /** SQL condition that identifies the job's journal entry, which may have no idempotency key. */
  readonly journalCondition: string;
  /** SQL for a processed key's deleted outcome, naming only columns that the role may read. */
  readonly deletedOutcome: string;
}

/**
 * SQL for the outcome of a job that was deleted from the jobs table. Returns `name`, `status`,
 * `result`, `has_result` and `created_at`, or no row if there is no record. The sources are:
 *
 * - Processed keys, which record the result of a done job that had an idempotency key. After
 *   `deleteJob`, they record only the outcome.
 * - The journal, which records any job's enqueue time and outcome, but no result or error.
 *
 * If several processed keys match, all are ignored, so that another job's result is never returned.
 *
 * @param readsJournal Must be false if the role has no grant on the journal, or the statement
 * fails.
 * @param extra SQL for an additional `extra` column from each source.
 */
export function deletedJobOutcomeSql(
  { id, processedKeyCondition, journalCondition, deletedOutcome }: DeletedJobLookup,
  readsJournal: boolean,
  extra?: { readonly fromProcessedKey: string; readonly fromJournal: string },
): string {
  const processed = `
    select name, coalesce(deleted_as, 'done') as status,
      case when deleted_as is null then result end as result, deleted_as is null as has_result, null::timestamptz as created_at${extra ? ", extra" : ""}
    from (
      select name, result, deleted_as, count(*) over () as match_count${extra ? `, ${extra.fromProcessedKey} as extra` : ""}
      -- "offset 0" keeps the planner off the name index, which would read every key of the job name.
      from (select name, idempotency_key, result, ${deletedOutcome} as deleted_as from {processedKeys} where job_id = ${id} offset 0) as by_id
      where ${processedKeyCondition}
    ) as processed
    where match_count = 1`;
  const journaled = `select name, outcome, null, false, created_at${extra ? `, ${extra.fromJournal}` : ""} from {journal} where id = ${id} and ${journalCondition}`;
  return `${processed} ${readsJournal ? `union all ${journaled}` : ""} limit 1`;
}
