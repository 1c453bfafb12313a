/** Lets an enqueue inside a handler detect that it uses the running job's own idempotency key. */
import { originalJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import type { LeasedJob } from "../../engine/lease/leased-job.js";
import type { RunJob } from "../../engine/lease/lifecycle.js";
import { runWithOwnKeys } from "../../enqueue/own-key-guard.js";
import type { NewJob } from "../../row/insert.js";

/** Wraps `runJob` to track the running jobs' idempotency keys. A no-op if no job has `keepKey`. */
export function withRunningKeyTracking(jobs: JobMap, runJob: RunJob): RunJob {
  if (Object.values(jobs).every(({ keepKeyMs }) => keepKeyMs === null)) return runJob;
  return (leased, batch, lifecycle) => {
    if (leased.definition.keepKeyMs === null) return runJob(leased, batch, lifecycle);
    const running = batch?.jobs ?? [leased];
    return runWithOwnKeys(
      running,
      (job) => running.some((each) => isRunningWithKey(each, job)),
      () => runJob(leased, batch, lifecycle),
    );
  };
}

/**
 * Whether the leased job is still running and has the name and idempotency key of `newJob`. It
 * stops counting as running once its handler has committed.
 */
const isRunningWithKey = ({ job, definition, phase, commit }: LeasedJob, newJob: NewJob): boolean =>
  job.idempotencyKey === newJob.idempotencyKey &&
  originalJobName(definition, job.name) === newJob.name &&
  phase === "running" &&
  commit !== "committed";
