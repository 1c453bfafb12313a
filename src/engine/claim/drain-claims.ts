import { monotonicMs } from "../../base/time.js";
import type { WorkerContext, WorkerFeature } from "../context.js";

/** Long enough for the parent of a finished job to be woken. */
const CLAIM_AFTER_JOB_MS = 200;

/**
 * Keeps a drain's worker from claiming jobs that would not finish in time, and makes up for the
 * notifications that it does not get (ADR 0029).
 */
export function drainClaims({ drain, names, loops, leasedJobs }: WorkerContext): WorkerFeature {
  if (drain === undefined) return {};
  let skipped: readonly string[] = [];
  return {
    beforeClaim(request) {
      // Another call has moved the deadline, and the scan cursors have passed the skipped jobs.
      if (skipped.some(drain.hasTimeFor)) loops.requestFullScan();
      skipped = names.filter((name) => !drain.hasTimeFor(name));
      if (skipped.length === 0) return request;
      return { ...request, names: request.names.filter((name) => !skipped.includes(name)) };
    },
    afterJobEnd() {
      // The job may have enqueued others, and no check finds them while the worker is busy.
      if (!leasedJobs.isEmpty()) loops.claimAt(monotonicMs() + CLAIM_AFTER_JOB_MS);
    },
  };
}
