import type { ClaimLimit } from "../../queries/claim/claim-within-limit.js";
import { limitsClaims, MOST, type QueueLimits } from "../../registry/queue-limits.js";
import { type ClaimPlanOptions, createClaimPlan } from "./claim-plan.js";
import type { QueuePlan } from "./claim-plans.js";
import { createLimitedPlan } from "./limited-plan.js";
import { createTurnsPlan } from "./turns-plan.js";
import { createUncheckedJobs } from "./unchecked-jobs.js";

/** The limits of those queues that have one, as statements take them. */
export const claimLimits = (
  limits: QueueLimits,
  queues: readonly string[],
): readonly ClaimLimit[] =>
  Object.entries(limits)
    .filter(([queue, limit]) => queues.includes(queue) && limitsClaims(limit))
    .map(([queue, { running = null, starts, perKey }]) => ({
      queue,
      running,
      starts: starts?.count ?? null,
      perMs: starts?.perMs ?? null,
      perKey: perKey?.running,
    }));

/** No slow scan leaves beside the claims, since it would hold the queue's row. Close polls are left to the limited plan. */
const INNER = { hasOtherConnection: false, pollsClosely: () => false };

/** The plans of the worker's queues that have a limit: one for each queue. */
export const limitedPlans = (
  options: ClaimPlanOptions,
  limits: QueueLimits,
): readonly QueuePlan[] =>
  claimLimits(limits, options.queues).map((limit) => {
    const plan =
      limit.perKey === undefined
        ? createClaimPlan({ ...options, ...INNER, queues: [limit.queue] })
        : createTurnsPlan(options, limit.queue, createUncheckedJobs());
    return createLimitedPlan(plan, { ...options, limit });
  });

/** How often a worker polls for the jobs that another version of the app has left, in milliseconds. */
const INHERITED_POLL_MS = 60_000;

/**
 * The plans for the queues that have `perKey` only in another version of the app. The worker's other claims leave the jobs with
 * a limit key. These plans run them under the stored limit.
 *
 * @param stored How many jobs of each limit key may run, by queue.
 */
export function inheritedPlans(
  options: ClaimPlanOptions,
  limits: QueueLimits,
  stored: Readonly<Record<string, number>>,
): readonly QueuePlan[] {
  const rarely = { ...options, pollIntervalMs: INHERITED_POLL_MS };
  return Object.entries(stored)
    .filter(([queue]) => options.queues.includes(queue) && limits[queue]?.perKey === undefined)
    .map(([queue, perKey]) => {
      const [own] = claimLimits(limits, [queue]);
      // Without a number for `running` the queue's row would not name the started jobs, and no key would ever be full.
      const limit = {
        queue,
        starts: null,
        perMs: null,
        ...own,
        running: own?.running ?? MOST,
        perKey,
      };
      return createLimitedPlan(createTurnsPlan(rarely, queue), { ...rarely, limit });
    });
}
