import type { ClaimRequest } from "../../queries/claim/claim-request.js";
import { type ClaimPlan, type ClaimPlanOptions, createClaimPlan } from "./claim-plan.js";

/** A feature's plan for the claims from one queue. */
export interface QueuePlan extends ClaimPlan {
  readonly queue: string;
  /** A job of the queue has left this worker. */
  freed(): void;
}

/** All plans of a worker as one plan. */
export interface ClaimPlans extends ClaimPlan {
  /** The queues that a claim was to look at. Its answer tells of these queues whether they are paused. */
  queuesOf(request: ClaimRequest): readonly string[];
  /** A job of this queue has left this worker. */
  freed(queue: string): void;
  /** Adds a plan beside the one that its queue has already. */
  add(plan: QueuePlan): void;
}

/** @param own The plans of the queues that have their own. All other queues share one plan. */
export function createClaimPlans(options: ClaimPlanOptions, own: readonly QueuePlan[]): ClaimPlans {
  const queues = options.queues.filter((queue) => !own.some((plan) => plan.queue === queue));
  const shared = queues.length > 0 ? createClaimPlan({ ...options, queues }) : undefined;
  const ofQueues = [...own];
  const plans: ClaimPlan[] = shared === undefined ? [...own] : [shared, ...own];
  /** The plan of each request, unless that is the shared plan. */
  const senders = new WeakMap<ClaimRequest, ClaimPlan>();
  let next = 0;

  const plansOf = (queue: string): readonly QueuePlan[] =>
    ofQueues.filter((plan) => plan.queue === queue);

  return {
    /** The plans claim in rotation, so that the backlog of one does not keep the others waiting. */
    next(nowMs, room) {
      for (const _ of plans) {
        const plan = plans[next];
        next = (next + 1) % plans.length;
        const request = plan?.next(nowMs, room);
        if (plan === undefined || request === undefined) continue;
        if (plan !== shared) senders.set(request, plan);
        return request;
      }
      return undefined;
    },
    nextById(jobs, nowMs, room) {
      // A queue's own plan decides which of its jobs start next.
      if (jobs.some(({ queue }) => plansOf(queue).length > 0)) return undefined;
      return shared?.nextById(jobs, nowMs, room);
    },
    nextMs: (room) => Math.min(...plans.map((plan) => plan.nextMs(room))),
    learn: (request, answer, nowMs) =>
      (senders.get(request) ?? shared)?.learn(request, answer, nowMs),
    forget: (request, error) => (senders.get(request) ?? shared)?.forget(request, error),
    /** Only the plans of the queue wake. Otherwise each job would wait for the claims of all plans. */
    wake(queue) {
      if (queue === undefined) return plans.forEach((plan) => plan.wake());
      for (const plan of plansOf(queue)) plan.wake();
      if (!own.some((plan) => plan.queue === queue)) shared?.wake();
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
    queuesOf: (request) =>
      senders.has(request) ? [...new Set(request.pairs.map(({ queue }) => queue))] : queues,
    freed(queue) {
      for (const plan of ofQueues) if (plan.queue === queue) plan.freed();
    },
    add(plan) {
      ofQueues.push(plan);
      plans.push(plan);
    },
  };
}
