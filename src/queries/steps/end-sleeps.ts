/** SQL for whether a step waits only for a time: it is a sleep, or the pause between two tries. */
export const IS_SLEEP = "kind in ('sleep', 'retry')";

/** SQL that ends the sleeps and pauses of jobs that do not run. The jobs still have to be made due. */
export const sleepsEnded = (jobIds: string): string => `
  update {steps} as step set due_at = statement_timestamp()
  where job_id in (${jobIds}) and ${IS_SLEEP} and ended_at is null and due_at > statement_timestamp()`;
