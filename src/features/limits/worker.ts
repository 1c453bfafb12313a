/** The limits in a worker: the plan of each limited queue, and the duties that confirm its starts and survey its lines. */
import { jittered, monotonicMs, pause } from "../../base/time.js";
import { HIGHEST_LIMIT, limitsClaims, type QueueLimits } from "../../define/queue-limits.js";
import type { ClaimAnswer } from "../../engine/claim/answer.js";
import {
  type ClaimPlan,
  type ClaimPlanOptions,
  type ClaimPlans,
  createClaimPlan,
  type QueuePlan,
} from "../../engine/claim/plan.js";
import type { ClaimRoom } from "../../engine/claim/request.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import type { HeldJob } from "../../engine/hold/held-job.js";
import {
  CALL_WITHIN_MS,
  type ClaimLimit,
  type Confirmation,
  confirming,
  confirmStarts,
  type LimitAnswer,
  type LimitedAnswer,
  type LimitedRequest,
  storeKeyLimits,
  withinLimit,
} from "./sql.js";
import { surveyDuty } from "./survey-plan.js";
import { createTurnsPlan, createUncheckedJobs, type TurnsRequest } from "./turns-plan.js";

/** A claim within a rate limit whose starts are not confirmed yet. */
interface PendingClaim {
  readonly queue: string;
  /** The time of the claim on the server. */
  readonly claimUs: number;
  /** How many jobs the claim has brought. */
  readonly starts: number;
  /** The jobs that were offered a slot. */
  readonly jobs: readonly HeldJob[];
  /** When the starts are to be confirmed, on the local clock. */
  dueMs: number;
  /** No handler of these jobs is called later. */
  readonly callByMs: number;
}

/** How soon a confirmation is tried again if a job waits for a slot, or the queue's row is locked. In milliseconds. */
const AGAIN_MS = 10;
/** How long the duty leaves a confirmation to the claim that has taken it along, in milliseconds. */
const ALONG_MS = 100;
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
 * claim was within a rate limit, its starts are confirmed once none of its jobs waits for a slot (`sql.ts`). The queue's
 * next claim does that if it comes soon, and otherwise a duty.
 */
export function limitsWorker(
  context: WorkerContext,
  plan: ClaimPlans,
  planOptions: ClaimPlanOptions,
): WorkerFeature {
  const { tables, limits, duties, over, loops } = context;
  const sendSurveys = surveyDuty(context);
  let isStored = false;
  const pending = new Set<PendingClaim>();
  /** The confirmations that the last claim within a rate limit has taken along. Such claims follow each other. */
  let along: readonly PendingClaim[] = [];

  const store = async (): Promise<void> => {
    const stored = await storeKeyLimits(over("aside"), tables, limits);
    isStored = true;
    for (const inherited of inheritedPlans(planOptions, limits, stored)) plan.add(inherited);
  };

  // If the server was away at the start, this duty tries until the server answers.
  duties.add({
    name: "store limits",
    async run() {
      if (!isStored) await store().then(loops.notice);
      return Infinity;
    },
    hasWork: () => !isStored,
  });

  const send = async (): Promise<void> => {
    const decided = [...pending].filter(isDecided);
    for (const queue of new Set(decided.map((claim) => claim.queue))) {
      const claims = decided.filter((claim) => claim.queue === queue);
      const confirmations = claims.map(confirmationOf);
      const isConfirmed = await confirmStarts(over("short"), tables, queue, confirmations);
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
    beforeStart: store,
    beforeClaim(request: LimitedRequest) {
      const { limit } = request;
      if (!limit?.starts) return request;
      along = [...pending].filter((claim) => claim.queue === limit.queue && isDecided(claim));
      for (const claim of along) claim.dueMs = monotonicMs() + ALONG_MS;
      return confirming(request, along.map(confirmationOf));
    },
    afterClaim({ request, answer }) {
      const { surveys, limit }: TurnsRequest = request;
      if (surveys !== undefined) sendSurveys(surveys);
      if (!limit?.starts) return;
      for (const claim of along)
        if (answer.jobs.length > 0) pending.delete(claim);
        else claim.dueMs = monotonicMs();
      ring();
    },
    beforeRun(jobs, { request, answer, sentAtMs }) {
      const { limit }: LimitedRequest = request;
      if (!limit?.starts || answer.jobs.length === 0) return;
      const callByMs = sentAtMs + answer.tookMs + CALL_WITHIN_MS;
      for (const held of jobs) held.callByMs = callByMs;
      const dueMs = monotonicMs() + confirmsAfterMs(limit);
      const starts = answer.jobs.length;
      pending.add({ queue: limit.queue, claimUs: answer.nowUs, starts, jobs, dueMs, callByMs });
    },
    afterEnd: ({ queue }) => plan.freed(queue),
  };
}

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
    return createLimitedPlan(plan, limit, options);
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
      // Without a number for `running` the queue's row would not name the started jobs, and no limit key would ever be full.
      const running = own?.running ?? HIGHEST_LIMIT;
      const limit = { queue, starts: null, perMs: null, ...own, running, perKey };
      return createLimitedPlan(createTurnsPlan(rarely, queue), limit, rarely);
    });
}

/** If another worker's claim holds the queue's row, the next claim leaves 10 to 25 ms later. */
const BUSY_MS = 10;
/**
 * When the window of starts is full, the next claim waits for this share of the window at least, up to `MOST_GATHERED_MS`.
 * Otherwise each worker would send a claim for each single start.
 */
const SHARE_OF_WINDOW = 0.05;
const MOST_GATHERED_MS = 50;
/** No plan waits longer for a start, since an operator may have cleared the window. */
const MOST_HELD_MS = 60_000;
/** Where polls replace notifications, they are this far apart. Each worker sends them for each limited queue. */
const CLOSE_POLL_MS = 100;

/** Creates the plan of a limited queue: it holds `plan` back while no job may start. `plan` is for this queue alone, and does not poll closely. */
function createLimitedPlan(
  plan: ClaimPlan & { readonly freed?: () => void },
  limit: ClaimLimit,
  { pollIntervalMs, pollsClosely }: ClaimPlanOptions,
): QueuePlan {
  /** Until when no job may start, or another claim holds the queue's row. */
  let heldUntilMs = 0;
  /** Until when the queue counts as full, unless a job of this worker ends or a job is enqueued. Nobody tells of the ends in other workers. */
  let fullUntilMs = 0;
  /** Whether the last claim has set one of these two times. A free slot is of no use to the queue then. */
  let isHeld = false;
  /** Whether a job has left the worker since the last claim was sent. That claim may have counted the job as running. */
  let hasFreed = false;

  const limitedRoom = createLimitedRoom(limit);
  const gatheredMs = Math.min(MOST_GATHERED_MS, (limit.perMs ?? 0) * SHARE_OF_WINDOW);

  const heldMs = ({ isBusy, waitUs }: LimitAnswer): number => {
    if (isBusy) return jittered(BUSY_MS, 1.5);
    if (waitUs === null) return 0;
    // Pending starts count from their confirmation. A claim before the end of that delay would start nothing.
    const waitMs = waitUs / 1_000 + 1.5 * confirmsAfterMs(limit);
    return Math.min(Math.max(waitMs, jittered(gatheredMs)), MOST_HELD_MS);
  };

  const openAtMs = (): number => Math.max(heldUntilMs, fullUntilMs);

  const learnOfJobs: ClaimPlan["learn"] = (request, answer, nowMs) => {
    plan.learn(request, answer, nowMs);
    limitedRoom.learn(answer);
    // The claim has left jobs that fit no handler batch. The next claim may prefetch them.
    if (request.batchSizes !== undefined && answer.leavesDue) plan.expect(nowMs);
  };

  return {
    ...plan,
    queue: limit.queue,
    next(nowMs, room) {
      if (nowMs < openAtMs()) return undefined;
      const request = plan.next(nowMs, limitedRoom.of(room));
      if (request === undefined) return undefined;
      hasFreed = false;
      return withinLimit(request, limit);
    },
    nextMs: (room) => Math.max(openAtMs(), plan.nextMs(limitedRoom.of(room))),
    learn(request, answer: LimitedAnswer, nowMs) {
      const told = answer.limit;
      if (told?.room !== 0) learnOfJobs(request, answer, nowMs);
      else {
        // The claim has not looked for jobs. The next claim does so as soon as the limit allows.
        plan.expect(nowMs);
        if (request.scan?.reachMs === null) plan.scanFully();
      }
      if (pollsClosely()) plan.expect(nowMs + jittered(CLOSE_POLL_MS));
      if (told === undefined) return;
      heldUntilMs = nowMs + heldMs(told);
      fullUntilMs = told.isFull && !hasFreed ? nowMs + jittered(pollIntervalMs) : 0;
      isHeld = openAtMs() > nowMs;
    },
    wake() {
      // Jobs in other workers may have ended, and the new job should not wait for a poll.
      fullUntilMs = 0;
      plan.wake();
    },
    poll() {
      // Starts that were not used may have left the window.
      heldUntilMs = 0;
      fullUntilMs = 0;
      plan.poll();
    },
    yieldsTo: () => (isHeld ? undefined : plan.yieldsTo()),
    freed() {
      plan.freed?.();
      hasFreed = true;
      fullUntilMs = 0;
    },
  };
}

/**
 * How long a confirmation waits for further claims, so that they share its statement: a hundredth of
 * the window, 50 ms at most. The window is longer by as much.
 */
const confirmsAfterMs = ({ perMs }: ClaimLimit): number => Math.min((perMs ?? 0) / 100, 50);

/** Sizes the claims of a queue that has a limit. A prefetched job counts as running, and so keeps other jobs from starting. */
interface LimitedRoom {
  /** What a claim of this queue may use of the worker's room. */
  of(room: ClaimRoom): ClaimRoom;
  /** Learns from a claim that has looked for jobs. */
  learn(answer: ClaimAnswer): void;
}

/** A claim in turns prefetches this share of the queue's `running` at most. */
const SHARE_OF_RUNNING = 0.1;

/** Creates the room of one queue. */
export function createLimitedRoom({ running, starts, perKey }: ClaimLimit): LimitedRoom {
  // Where starts are limited nothing is prefetched: a job that waits for a slot keeps its start from all other workers.
  const share =
    perKey === undefined || starts !== null ? 0 : Math.floor((running ?? 0) * SHARE_OF_RUNNING);
  /** What the last claim has found. */
  let names: readonly string[] = [];
  let isFull = false;
  let leavesDue = false;

  /** In a backlog of single jobs, a claim does not search for jobs that fill handler batches. */
  const fillsBatches = ({ batchSizes }: ClaimRoom): boolean =>
    !(isFull || leavesDue) || names.some((name) => batchSizes?.has(name));

  return {
    of(given) {
      const { choices } = given;
      if (choices !== undefined && fillsBatches(choices.forBatches)) return choices.forBatches;
      const room = choices?.forAny ?? given;
      // If no slot is ever free, this queue would wait for the end of the other queues' backlog, unless it prefetches one job.
      const least = room.free > 0 ? 0 : 1;
      // After a full claim there are limit keys with room left for other workers.
      return { ...room, prefetch: Math.min(room.prefetch, Math.max(least, isFull ? share : 0)) };
    },
    learn(answer) {
      ({ isFull, leavesDue } = answer);
      names = [...new Set(answer.jobs.map(({ name }) => name))];
    },
  };
}
