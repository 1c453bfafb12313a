/** Tells an admin call in which job's handler it runs, so that a job cannot erase itself. */
import { createGlobalAsyncStore } from "../../base/async-context.js";
import type { JobContext } from "../../define/job-context.js";
import type { RunJob } from "../lease/lifecycle.js";

/** The ids of the running job or batch. Empty elsewhere in a worker of a queue with tenants. */
export const runningJobIds = createGlobalAsyncStore<readonly number[]>("running-job-ids");

/** Marks a worker's async context, which may still have the request that created the worker. */
export const runAsWorker = <T>(jobContext: JobContext | undefined, call: () => T): T =>
  jobContext?.tenant && jobContext.current ? runningJobIds.run([], call) : call();

/** Wraps `runJob`. Skips jobs that get no tenant, since an async context slows down promises. */
export const withRunningJobIds =
  (jobContext: JobContext | undefined, runJob: RunJob): RunJob =>
  (leased, batch, lifecycle) => {
    if (!jobContext?.tenant && leased.definition.tags === undefined)
      return runJob(leased, batch, lifecycle);
    const ids = (batch?.jobs ?? [leased]).map(({ job }) => job.id);
    return runningJobIds.run(ids, () => runJob(leased, batch, lifecycle));
  };
