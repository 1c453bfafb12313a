/** SQL that tells how a job has ended: by its error, or by what is left once its row is gone. */
import { codeOf, type JobError, ofAnotherJob } from "../errors.js";
import { hasStatus } from "./states.js";

/** The error with which a job has failed, followed by its causes. None of them has a `cause`. */
export type ErrorChain = readonly JobError[];

/**
 * SQL for the {@link ErrorChain} of the job at hand, as json. Null unless the job has failed. Stacks are left out, since
 * they are most of a stored error.
 *
 * @param maxLength SQL: after how many characters a message is cut.
 */
export const errorChain = (maxLength = "2000"): string => `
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

/** Why a job has failed. Empty if it has not, or if its row is gone. */
interface JobFailure {
  /** The code of its error, or of the first cause that has one. */
  readonly code?: string;
  /** Its error, as plain JSON. */
  readonly cause?: JobError;
}

/** Links each error of a chain to its cause. */
export function failureOf(chain: ErrorChain | null | undefined): JobFailure {
  const cause = chain?.reduceRight<JobError | undefined>(
    (inner, error) => ofAnotherJob({ ...error, ...(inner && { cause: inner }) }),
    undefined,
  );
  const code = codeOf(cause);
  return { ...(code !== undefined && { code }), ...(cause && { cause }) };
}

const FREED = "' freed '";

/** SQL for what a processed key is called once its idempotency key is free. No job has this key, and its result can still be found. */
export const FREED_KEY = `idempotency_key || ${FREED} || pg_catalog.gen_random_uuid()`;

/** SQL for how long a processed key stays once its idempotency key is free, for whoever waits for its result. */
export const RESULT_STAYS = "interval '24 hours'";

/** SQL for whether the processed key at hand was recorded under this idempotency key. */
export const wasRecordedAs = (key: string): string =>
  `(idempotency_key = ${key} or pg_catalog.starts_with(idempotency_key, (${key}) || ${FREED}))`;

/** Which job to look for, as SQL. */
export interface WantedJob {
  readonly id: string;
  /** A condition on `name` and `idempotency_key` of a processed key. Ids come again if their sequence was set back. */
  readonly isItsProcessedKey: string;
  /** The same for an entry of the journal, which may have no key. */
  readonly isItsEntry: string;
}

/**
 * How a job ended whose row is gone from the jobs table: `name`, `status`, `result`, `has_result` and `created_at`.
 * No row means that nobody knows.
 *
 * | table | knows |
 * |---|---|
 * | processed keys | that a job with an idempotency key was done, and its result |
 * | journal | when any job was enqueued and how it ended, without result and error |
 *
 * If several processed keys fit, none of them counts: the result of another job must never be handed out.
 *
 * @param readsJournal A statement that names the journal is refused to a role without a grant on it.
 * @param extra SQL for one more column, `extra`, from each table.
 */
export function deletedJob(
  { id, isItsProcessedKey, isItsEntry }: WantedJob,
  readsJournal: boolean,
  extra?: { readonly ofProcessedKey: string; readonly ofEntry: string },
): string {
  const processed = `
    select name, 'done' as status, result, true as has_result, null::timestamptz as created_at${extra ? ", extra" : ""}
    from (
      select name, result, count(*) over () as fitting${extra ? `, ${extra.ofProcessedKey} as extra` : ""}
      -- The scan sees only the id. Otherwise it may go by the index of names, and read all keys of the name for each job.
      from (select name, idempotency_key, result from {processedKeys} where job_id = ${id} offset 0) as of_id
      where ${isItsProcessedKey}
    ) as processed
    where fitting = 1`;
  const journaled = `select name, outcome, null, false, created_at${extra ? `, ${extra.ofEntry}` : ""} from {journal} where id = ${id} and ${isItsEntry}`;
  return `${processed} ${readsJournal ? `union all ${journaled}` : ""} limit 1`;
}
