import type { ClaimLimit, ClaimRequest } from "../../queries/claim/claim-request.js";
import { MOST, type QueueLimits } from "../../registry/queue-limits.js";
import { claimLimits } from "./claim-limits.js";
import { type ClaimPlan, type ClaimPlanOptions, createClaimPlan } from "./claim-plan.js";
import { createLimitedPlan, type LimitedPlan } from "./limited-plan.js";
import { createTurnsPlan } from "./turns-plan.js";

/** The plans of a worker as one: for all queues without a limit together, and for each that has one. */
export interface ClaimPlans extends ClaimPlan {
  /** Which queues a claim was to look at: of these its answer tells whether they are paused. */
  queuesOf(request: ClaimRequest): readonly string[];
  /** A job of this queue has left this worker's hands. */
  freed(queue: string): void;
  /**
   * Another version of the app has known limits for the keys of these queues. If this one knows none, its jobs have no
   * keys; those that are left run as before.
   */
  inherit(perKey: Readonly<Record<string, number>>): void;
}

export interface ClaimPlansOptions extends ClaimPlanOptions {
  /** How many slots the worker has. */
  readonly concurrency: number;
}

/** What is left by another version is looked for this often, in milliseconds. */
const INHERITED_POLL_MS = 60_000;

/** Creates them. */
export function createClaimPlans(options: ClaimPlansOptions, limits: QueueLimits): ClaimPlans {
  const served = claimLimits(limits, options.queues);
  const limited = new Map(
    served.map((limit) => [limit.queue, limitedPlan(options, limit)] as const),
  );
  /** For the jobs that have a limit key, by their queues: the other claims find none of them. */
  const inTurns = new Map<string, LimitedPlan>();
  for (const limit of served) {
    const perKey = limits[limit.queue]?.perKey?.running;
    if (perKey !== undefined) inTurns.set(limit.queue, turnsPlan(options, { ...limit, perKey }));
  }
  const queues = options.queues.filter((queue) => !limited.has(queue));
  const free = queues.length > 0 ? createClaimPlan({ ...options, queues }) : undefined;
  const plans: ClaimPlan[] = [free, ...limited.values(), ...inTurns.values()].filter(
    (plan) => plan !== undefined,
  );
  let next = 0;

  const planOf = ({ limit }: ClaimRequest): ClaimPlan | undefined => {
    if (limit === undefined) return free;
    return (limit.perKey === undefined ? limited : inTurns).get(limit.queue);
  };

  return {
    /** One after the other: a backlog of one is not to keep the others waiting. */
    next(nowMs, room) {
      for (const _ of plans) {
        const plan = plans[next];
        next = (next + 1) % plans.length;
        const request = plan?.next(nowMs, room);
        if (request !== undefined) return request;
      }
      return undefined;
    },
    nextById(jobs, nowMs, room) {
      // Within a limit, a claim looks at the queue's others first.
      if (jobs.some(({ queue }) => limited.has(queue) || inTurns.has(queue))) return undefined;
      return free?.nextById(jobs, nowMs, room);
    },
    nextMs: (room) => Math.min(...plans.map((plan) => plan.nextMs(room))),
    learn: (request, answer, nowMs) => planOf(request)?.learn(request, answer, nowMs),
    forget: (request, error) => planOf(request)?.forget(request, error),
    /** The other plans do not stir: with several limited queues, each job would wait for their claims. */
    wake(queue) {
      if (queue === undefined) return plans.forEach((plan) => plan.wake());
      inTurns.get(queue)?.wake();
      (limited.get(queue) ?? free)?.wake();
    },
    poll: () => plans.forEach((plan) => plan.poll()),
    scanFully: () => plans.forEach((plan) => plan.scanFully()),
    pairs: () => plans.flatMap((plan) => plan.pairs()),
    expect: (dueMs) => plans.forEach((plan) => plan.expect(dueMs)),
    yieldsTo() {
      let first: number | undefined;
      for (const plan of plans) {
        const priority = plan.yieldsTo();
        if (priority !== undefined && (first === undefined || priority < first)) first = priority;
      }
      return first;
    },
    queuesOf: ({ limit }) => (limit === undefined ? queues : [limit.queue]),
    freed(queue) {
      limited.get(queue)?.freed();
      inTurns.get(queue)?.freed();
    },
    inherit(perKey) {
      for (const [queue, running] of Object.entries(perKey)) {
        if (inTurns.has(queue) || !options.queues.includes(queue)) continue;
        const own = served.find((limit) => limit.queue === queue) ?? { starts: null, perMs: null };
        // Without such a number the queue's row would not name what runs, and no key would ever be full.
        const most = ("running" in own ? own.running : null) ?? MOST;
        const limit = { ...own, queue, running: most, perKey: running };
        const plan = turnsPlan({ ...options, pollIntervalMs: INHERITED_POLL_MS }, limit);
        inTurns.set(queue, plan);
        plans.push(plan);
      }
    },
  };
}

/** A long scan beside the claims would hold the queue's row for as long. */
const BY_ITSELF = { hasOtherConnection: false, pollsClosely: () => false };

const limitedPlan = (options: ClaimPlansOptions, limit: ClaimLimit): LimitedPlan =>
  createLimitedPlan(createClaimPlan({ ...options, ...BY_ITSELF, queues: [limit.queue] }), {
    ...options,
    limit,
  });

const turnsPlan = (options: ClaimPlansOptions, limit: ClaimLimit): LimitedPlan =>
  createLimitedPlan(createTurnsPlan({ ...options, ...BY_ITSELF, queue: limit.queue }), {
    ...options,
    limit,
  });
