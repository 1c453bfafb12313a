import { type ClaimedJob, isSuspectedCrasher } from "../../queries/claim/claimed-row.js";
import type { Attempt } from "../../queries/fence.js";
import type { JobMap } from "../../registry/job-definition.js";
import { monotonicMs } from "../../time/clock.js";
import { HeldJob } from "./held-job.js";

/** The jobs that a worker holds: each is here from its claim until it is settled, or another's. */
export interface HeldJobs {
  /**
   * Takes hold of a claimed job; undefined where this worker does not know its name.
   *
   * @param onReplaced Hears of an earlier attempt at the job, which this worker has lost by that claim.
   */
  add(job: ClaimedJob, sentAtMs: number, onReplaced: (held: HeldJob) => void): HeldJob | undefined;
  remove(held: HeldJob): void;
  all(): Iterable<HeldJob>;
  ids(): readonly number[];
  /** Whether this attempt at a job is held. */
  has(attempt: Attempt): boolean;
  isEmpty(): boolean;
  /** Whether a suspected crasher is held that has not proved harmless yet. */
  hasSuspectedCrasher(): boolean;
}

/**
 * A suspected crasher that has run for this long is no longer taken to kill its process, and another may
 * follow: if long jobs are what was lost, one at a time to its end would take for ever.
 */
const TRIAL_MS = 2_000;

/**
 * Whether the outcome of a held job is written, and only the answer is still on its way: the same job has been
 * claimed once more, and nobody had lost it. After a restore, a claim may bring another job of that id, or the
 * same job at a version that it has had before.
 */
const isWritten = ({ phase, job }: HeldJob, claimed: ClaimedJob): boolean =>
  phase === "ending" &&
  !claimed.isRecovered &&
  claimed.createdMs === job.createdMs &&
  claimed.leaseVersion > job.leaseVersion;

/** Starts with none. */
export function createHeldJobs(jobs: JobMap): HeldJobs {
  const byId = new Map<number, HeldJob>();
  /** Those that may kill their process: mostly none. */
  const suspectedCrashers = new Set<HeldJob>();
  return {
    add(job, sentAtMs, onReplaced) {
      const definition = jobs[job.name];
      if (definition === undefined) return undefined;
      const former = byId.get(job.id);
      if (former !== undefined && !isWritten(former, job)) onReplaced(former);
      const held = new HeldJob(job, definition, sentAtMs);
      byId.set(job.id, held);
      if (isSuspectedCrasher(job)) suspectedCrashers.add(held);
      return held;
    },
    remove(held) {
      suspectedCrashers.delete(held);
      // A lost job may have come back to this very worker, under another version.
      if (byId.get(held.job.id) === held) byId.delete(held.job.id);
    },
    all: () => byId.values(),
    ids: () => [...byId.keys()],
    has({ id, leaseVersion, claimedUs }) {
      const job = byId.get(id)?.job;
      return job?.leaseVersion === leaseVersion && job.claimedUs === claimedUs;
    },
    isEmpty: () => byId.size === 0,
    hasSuspectedCrasher() {
      const nowMs = monotonicMs();
      for (const { job, phase, startedAtMs } of suspectedCrashers) {
        const isOnTrial = phase !== "running" || nowMs - startedAtMs < TRIAL_MS;
        // Asked again, since storing a step resets `expiredLeases`.
        if (isSuspectedCrasher(job) && isOnTrial) return true;
      }
      return false;
    },
  };
}
