/** The error for which a job is retrying, in SQL. */
import { STEP_NAME_MARKER } from "../../row/error-fingerprint.js";
import { hasErrorSql } from "../../row/error-patterns.js";

/** SQL for the error of a retrying job. A step with its own retries keeps it in the step's row. */
export const retryErrorSql = (job: string): string => `coalesce((
      select concat(coalesce(value #>> '{error,code}', value #>> '{error,name}'), ': ',
        split_part(left(value #>> '{error,message}', 500), chr(10), 1), '${STEP_NAME_MARKER}', name, '")')
      from {steps} where job_id = ${job}.id and ended_at is null and kind = 'retry' order by due_at, id limit 1
    ), ${job}.last_error, '')`;

/** SQL condition: `$errorHash` selects the error of a retrying job. */
export const hasRetryErrorSql = (job: string): string =>
  `(select ${hasErrorSql()} from (select ${retryErrorSql(job)} as last_error offset 0) as retry)`;
