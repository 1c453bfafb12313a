import type { FaultPlan } from "../plan/fault.js";
import type { FaultInjector } from "./fault-injector.js";
import { connectDirectly } from "./server-faults.js";

export interface JobCounts {
  /** Ids taken from the job sequence, including those of rolled-back enqueues. */
  readonly drawn: number;
  /** Unfinished jobs. */
  readonly open: number;
}

export interface Progress extends JobCounts {
  readonly phase: "chaos" | "quiet";
  readonly elapsedMs: number;
  readonly struck: number;
  readonly planned: number;
}

const JOB_COUNTS_SQL = `
  select coalesce(pg_sequence_last_value(pg_get_serial_sequence('public.queue_jobs', 'id')::regclass), 0) as drawn,
    (select count(*) from public.queue_jobs where finished_at is null) as open`;

/** Counts jobs, bypassing the proxy. */
export async function countJobs(url: string): Promise<JobCounts> {
  const client = await connectDirectly(url, "crash watcher");
  try {
    const { rows } = await client.query<{ drawn: string; open: string }>(JOB_COUNTS_SQL);
    return { drawn: Number(rows[0]?.drawn), open: Number(rows[0]?.open) };
  } finally {
    await client.end();
  }
}

/** Returns a function that combines job counts with the run's elapsed time and fault counts. */
export function createProgressBuilder(
  phase: Progress["phase"],
  { plan }: { readonly plan: FaultPlan },
  injector: FaultInjector,
  startedOnClock: number,
): (jobs: JobCounts) => Progress {
  return (jobs) => ({
    phase,
    ...jobs,
    elapsedMs: performance.now() - startedOnClock,
    struck: injector.log().length,
    planned: plan.faults.length,
  });
}
