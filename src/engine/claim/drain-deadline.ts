import type { WorkerContext, WorkerFeature } from "../context.js";

/** Keeps a drain's worker from claiming jobs that would not finish in time (ADR 0029). */
export function claimOnlyWhatFits({ drain, names, loops }: WorkerContext): WorkerFeature {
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
  };
}
