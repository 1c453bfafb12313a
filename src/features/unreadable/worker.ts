import { attemptEventError } from "../../base/read-error.js";
import { monotonicMs } from "../../base/time.js";
import { type ClaimExtension, extended } from "../../engine/claim/request.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { eventAttempt, type HeldJob } from "../../engine/hold/held-job.js";
import { NOT_JUST_TRIED, STAYS_AWAY_MS } from "./sql.js";

/** Keeps a worker away from jobs that it cannot read, so that workers of another version find them. */
export interface UnreadableWorker extends WorkerFeature {
  /** Hears of such a job, and tells of it once. Undefined in a test, which has no other workers: there the job fails. */
  readonly met: ((held: HeldJob, error: unknown) => void) | undefined;
}

/** Has a claim pass over the jobs that this worker has just tried to read. */
export const AVOIDING: ClaimExtension = { name: "avoiding", filter: NOT_JUST_TRIED };

/** So many jobs are remembered, so that none of them is told of twice. */
const MOST_TOLD = 10_000;

/** Claims are unchanged until the worker meets such a job. */
export function unreadableWorker({ isAlone, emit }: WorkerContext): UnreadableWorker {
  if (isAlone) return { met: undefined };
  const told = new Set<number>();
  let avoidsUntilMs = 0;
  return {
    met(held, error) {
      avoidsUntilMs = monotonicMs() + STAYS_AWAY_MS;
      const { id } = held.job;
      if (told.has(id)) return;
      if (told.size >= MOST_TOLD) told.clear();
      told.add(id);
      emit?.({
        type: "job.unreadable",
        ...eventAttempt(held),
        error: attemptEventError(error),
      });
    },
    beforeClaim: (request) =>
      monotonicMs() < avoidsUntilMs ? extended(request, AVOIDING) : request,
  };
}
