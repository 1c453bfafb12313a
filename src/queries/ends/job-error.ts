import { codeOf, type JobError, ofAnotherJob } from "../../errors.js";
import { hasStatus } from "../../row/states.js";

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
