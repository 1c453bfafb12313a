import type { LimitedRequest } from "../../queries/claim/claim-within-limit.js";
import {
  CALL_WITHIN_MS,
  type Confirmation,
  confirmStarts,
} from "../../queries/claim/pending-starts.js";
import { storeKeyLimits } from "../../queries/claim/store-key-limits.js";
import { monotonicMs, pause } from "../../time/clock.js";
import type { WorkerContext, WorkerFeature } from "../context.js";
import type { HeldJob } from "../hold/held-job.js";
import { inheritedPlans } from "./claim-limits.js";
import type { ClaimPlanOptions } from "./claim-plan.js";
import type { ClaimPlans } from "./claim-plans.js";
import { confirmsAfterMs } from "./limited-plan.js";

interface PendingClaim {
  readonly queue: string;
  /** The time of the claim on the server. */
  readonly claimUs: number;
  /** How many jobs the claim has brought. */
  readonly starts: number;
  /** The jobs that were offered a slot. */
  readonly jobs: readonly HeldJob[];
  /** When the starts are to be confirmed, on the local clock. */
  readonly dueMs: number;
  /** No handler of these jobs is called later. */
  readonly callByMs: number;
}

/** How soon a confirmation is tried again if a job waits for a slot, or the queue's row is locked. In milliseconds. */
const AGAIN_MS = 10;
/** How long after it was due a confirmation is given up, since the queue's row is gone or stays locked, in milliseconds. */
const GIVE_UP_MS = 2 * CALL_WITHIN_MS;
/** How often a locked row is tried when the worker stops or rests. Otherwise the starts stay pending until their time is over. */
const LAST_TRIES = 10;

const isDecided = ({ jobs, callByMs }: PendingClaim): boolean =>
  monotonicMs() > callByMs || jobs.every(({ phase }) => phase !== "waiting");

const confirmationOf = ({ claimUs, starts, jobs }: PendingClaim): Confirmation => ({
  claimUs,
  unused: starts - jobs.filter(({ startedAtMs }) => startedAtMs > 0).length,
});

/**
 * Stores the limits of limit keys at the start, and tells the claim plan when a job has freed its room in a limit. If a
 * claim was within a rate limit, a duty confirms its starts once none of its jobs waits for a slot (`pending-starts.ts`).
 */
export function limitsWorker(
  { tables, limits, connections, duties, over, loops }: WorkerContext,
  plan: ClaimPlans,
  planOptions: ClaimPlanOptions,
): WorkerFeature {
  const confirm = confirmStarts(tables);
  const pending = new Set<PendingClaim>();

  const send = async (): Promise<void> => {
    const decided = [...pending].filter(isDecided);
    for (const queue of new Set(decided.map((claim) => claim.queue))) {
      const claims = decided.filter((claim) => claim.queue === queue);
      const confirmations = claims.map(confirmationOf);
      const isConfirmed = await confirm(over("short"), queue, confirmations);
      for (const claim of claims)
        if (isConfirmed || monotonicMs() > claim.dueMs + GIVE_UP_MS) pending.delete(claim);
      // Without the unused starts, jobs may start earlier than the last claim has told.
      if (isConfirmed && confirmations.some(({ unused }) => unused > 0)) loops.poll();
    }
  };

  const dueInMs = (): number =>
    [...pending].reduce((first, { dueMs }) => Math.min(first, dueMs), Infinity) - monotonicMs();

  const ring = duties.add({
    name: "confirm starts",
    async run() {
      if (dueInMs() <= 0) await send();
      const inMs = dueInMs();
      return inMs > 0 ? inMs : AGAIN_MS;
    },
    hasWork: () => pending.size > 0,
    async flush() {
      for (let tries = 0; tries < LAST_TRIES && pending.size > 0; tries += 1) {
        if (tries > 0) await pause(AGAIN_MS);
        await send();
      }
    },
  });

  return {
    async beforeStart() {
      const stored = await storeKeyLimits(tables, limits)(connections.main);
      for (const inherited of inheritedPlans(planOptions, limits, stored)) plan.add(inherited);
    },
    beforeRun(jobs, { request, answer, sentAtMs }) {
      const { limit }: LimitedRequest = request;
      if (!limit?.starts || answer.jobs.length === 0) return;
      const callByMs = sentAtMs + answer.tookMs + CALL_WITHIN_MS;
      for (const held of jobs) held.callByMs = callByMs;
      const dueMs = monotonicMs() + confirmsAfterMs(limit);
      const starts = answer.jobs.length;
      pending.add({ queue: limit.queue, claimUs: answer.nowUs, starts, jobs, dueMs, callByMs });
      ring();
    },
    afterEnd: ({ queue }) => plan.freed(queue),
  };
}
