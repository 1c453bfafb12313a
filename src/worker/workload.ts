import type { ClaimPlan } from "./claim/claim-plan.js";
import type { Holdings } from "./hold/holdings.js";
import type { JobLoops } from "./job-loops.js";
import type { Maintenance } from "./maintenance/maintenance.js";
import type { Ordering } from "./maintenance/ordering.js";
import type { WaitingJobs } from "./steps/waiting-jobs.js";

/** What a worker has left to do. A drain asks, to find out when it may stop its worker. */
export interface Workload {
  /** Whether it holds a job, checks the order of one, or still sees to what its jobs have freed or woken. */
  isBusy(): boolean;
  /** How many claims are over, whatever they brought, also those that errored. */
  claims(): number;
  /** How many claims have brought jobs whose order had to be checked. No event tells of those that are put back. */
  orderChecks(): number;
  /** Looks at once for jobs that nobody tells of. */
  poll(): void;
  /** Looks at once for jobs that may lie anywhere before the scan positions. */
  scanFully(): void;
  /** Sees at once to what nobody tells of. Otherwise it takes its time with that. */
  hurry(): void;
  /**
   * Whether it has seen once to everything that nobody tells of: old rows, ordering keys whose first
   * job is gone, and jobs whose wait is over.
   */
  hasSeenToAll(): boolean;
}

export interface WorkloadParts {
  readonly holdings: Holdings;
  readonly plan: ClaimPlan;
  readonly loops: JobLoops;
  readonly ordering: Ordering;
  readonly waiting: WaitingJobs;
  readonly maintenance: Maintenance;
}

/** Reads it from the parts of the worker. */
export function createWorkload(parts: WorkloadParts): Workload {
  const { holdings, plan, loops, ordering, waiting, maintenance } = parts;
  return {
    isBusy: () =>
      !holdings.isEmpty() ||
      loops.orderChecks.underWay.size > 0 ||
      ordering.isBusy() ||
      waiting.isBusy(),
    claims: loops.claims,
    orderChecks: () => loops.orderChecks.begun,
    poll() {
      plan.poll();
      loops.notice();
      ordering.searchSoon();
    },
    scanFully() {
      plan.scanFully();
      loops.notice();
    },
    hurry() {
      maintenance.hurry();
      ordering.hurry();
    },
    hasSeenToAll: () => maintenance.hasMadeRound() && ordering.hasSearched() && waiting.hasLooked(),
  };
}
