import { hasStatus, isDueLater, NEVER } from "../../row/states.js";

/** A job that ends its run to wait is due when the first of its open waits is over. That wait also gives its `waits_for`. */

/** SQL for whether a step waits only for a time: it is a sleep, or the pause between two tries. */
export const IS_SLEEP = "kind in ('sleep', 'retry')";

/** A value of the open wait of `job` that is over first. Among waits without a time-out, that is the oldest. */
const ofFirstWait = (job: string, value: string): string =>
  `(select ${value} from {steps} where job_id = ${job}.id and ended_at is null order by due_at, id limit 1)`;

/** SQL for when the first open wait of `job` is over. Null if none has a time-out. */
export const firstWaitEnds = (job: string): string => ofFirstWait(job, "due_at");

/** SQL for the `waits_for` of `job`, by its first open wait. */
export const firstWaitIsFor = (job: string): string =>
  ofFirstWait(
    job,
    `case when kind = 'jobs' then 'children' when ${IS_SLEEP} or kind = 'message' then kind end`,
  );

/**
 * SQL for whether `job` is queued for its waits, and not due yet. A job that waits for a retry of its
 * attempt, or was snoozed, has a time of its own.
 */
export const isQueuedForWaits = (job: string): string => `
  ${hasStatus("queued", `${job}.`)} and ${isDueLater(`${job}.`)}
    and ${job}.available_at in (${NEVER}, ${firstWaitEnds(job)})`;

/** SQL that ends the sleeps and pauses of jobs that do not run. The jobs still have to be made due. */
export const sleepsEnded = (jobIds: string): string => `
  update {steps} as step set due_at = statement_timestamp()
  where job_id in (${jobIds}) and ${IS_SLEEP} and ended_at is null and due_at > statement_timestamp()`;
