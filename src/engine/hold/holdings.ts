/** The jobs that a worker holds, from their claim to `afterEnd`, where everything begins that follows the end of an attempt. */
import type { QueueEvent } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import type { Outcome } from "../attempt/outcome.js";
import type { ClaimAnswer, ClaimedJob, EndedJob } from "../claim/answer.js";
import { type ClaimRoom, NO_ROOM } from "../claim/request.js";
import type { RefusedJobs, WorkerContext, WorkerFeature } from "../context.js";
import { type DoneRetention, ENDINGS, type SettleRules, settledEvent } from "../settle/endings.js";
import { createOutcomes, type Outcomes } from "../settle/outcomes.js";
import { createForcedEnds, type ForcedEnds, runDeferred } from "./forced-ends.js";
import { eventAttempt, type HeldJob } from "./held-job.js";
import { createSlots, type HandlerBatch, type Slots } from "./slots.js";

/**
 * The way of a job through a worker: `hold`, a slot, `run`, `end`. Its outcome then waits in `outcomes` for the settle loop.
 * Once the outcome is written, `afterEnd` tells the listeners and the features. That holds even if the lease has run out.
 */
export interface Holdings
  extends Pick<Slots, "offer" | "countHandlers">,
    Pick<ForcedEnds, "timeOut" | "cancel" | "abandon"> {
  readonly outcomes: Outcomes;
  /** Ends the jobs of a claim that a feature has refused. @returns The answer without them. */
  leaveOut(answer: ClaimAnswer, refused: RefusedJobs): ClaimAnswer;
  /** Takes the jobs of a claim that was sent at `sentAtMs`. @returns The jobs that are to be offered a slot. */
  hold(answer: ClaimAnswer, sentAtMs: number): readonly HeldJob[];
  /** Takes a job that was claimed only to be ended. It needs no slot, and its outcome is settled like any other. */
  settleUnrun(job: ClaimedJob, sentAtMs: number, outcome: Outcome): void;
  /** Neither a job is held nor does a handler run. */
  isEmpty(): boolean;
  /** Whether an outcome is to be written, or will be. A handler does not count once it has lost its job or its lease, nor does a job that is kept after its hand-over. */
  hasWork(): boolean;
  /** The room that no claim has reserved; none once `close` was called, or while too many outcomes wait. */
  room(): ClaimRoom;
  /** Whether a slot is free, reserved or not, and jobs are taken. */
  hasFreeSlot(): boolean;
  /** The job's lease has run out, or may have. Its handler is told to end; a job that has not started is given back. */
  expire(held: HeldJob, noticedBy: "renewal" | "deadline"): void;
  /** Ends the run of a handler that does nothing but wait, and never returns. The outcome is settled like any other. */
  leave(held: HeldJob, outcome: Outcome): void;
  /** Frees the slots of handlers that ignore their abort, and gives back jobs that wait in vain for a slot. */
  freeUp(nowMs: number): void;
  /** Gives back the jobs of these queues that have not started. */
  withdraw(queues: ReadonlySet<string>): void;
  /** Takes no more jobs and gives back those that have not started, now or when they come in. */
  close(): void;
  /** Gives back the jobs that were handed over for a drain's deadline. `close` does that too. */
  releaseHandedOver(): void;
  /** How many jobs were given back since `close`, without having started. */
  released(): number;
  /** Tells every handler that the worker stops. */
  abortAll(): void;
  /** Resolves when no handler runs. */
  idle(): Promise<void>;
  /** Resolves when no outcome is held back for the output of its run. */
  outputStored(): Promise<unknown>;
  running(): readonly HeldJob[];
}

/**
 * Runs one attempt, and tells how it ended. Never rejects. Called for each job of a handler batch, which share one call
 * of their handler. If the handler waits in a step, this never resolves, and the step calls `holdings.leave`.
 */
export type RunJob = (
  held: HeldJob,
  batch: HandlerBatch | undefined,
  holdings: Holdings,
) => Promise<Outcome>;

/** The part of a worker's context that needs no database, so that `runHandler` can make it too. */
export interface HoldingsContext
  extends Pick<
    WorkerContext,
    "workerId" | "limits" | "held" | "capacity" | "emit" | "hearsEachJob" | "inContext"
  > {
  readonly settings: { readonly retention: { readonly onDone: DoneRetention } };
  readonly connections: Pick<WorkerContext["connections"], "canWrite">;
  readonly loops: Pick<WorkerContext["loops"], "notice" | "yieldsTo">;
  readonly pauses: Pick<WorkerContext["pauses"], "isPaused">;
}

type Notice = Extract<QueueEvent, { readonly type: "lease.lost" }>["noticedBy"];

const LAST_LEASE_EXPIRED = {
  name: "AttemptError",
  message: "The lease of the last attempt ran out.",
  code: "LEASE_EXPIRED",
};

export function createHoldings(
  context: HoldingsContext,
  features: readonly WorkerFeature[],
  runJob: RunJob,
): Holdings {
  const { held: heldJobs, capacity, loops, emit, hearsEachJob, inContext } = context;
  const { batchSizes, prefetch } = capacity;
  const endHooks = features.flatMap(({ afterEnd }) => afterEnd ?? []);
  const beforeOutcome = features.find((feature) => feature.beforeOutcome)?.beforeOutcome;
  const heldBack = new Set<Promise<void>>();
  let isClosed = false;
  // By id, since a claim that is under way at `close` may bring a job that has just been given back.
  const released = new Set<number>();
  const runningAtClose = new Set<number>();
  /** Jobs for whose next step a drain has no time. It keeps them while it claims, or it would take them again. */
  const handedOver = new Map<HeldJob, Outcome>();

  /**
   * The one way by which a claimed job leaves this worker. The hooks are in the `worker.ts` of these features: `ordering`
   * frees the job's ordering key, `limits` claims for the room that is free now, `steps` wakes the job's parent, `activity`
   * counts the job, and `follow-ups` looks for the follow-up of a cancelled job. The follow-up of a failed job is enqueued
   * earlier, by the statement that settles. `prune/maintenance.ts` deletes kept rows later.
   */
  const afterEnd = (
    job: ClaimedJob,
    kind: Outcome["kind"],
    event: QueueEvent | undefined,
    held?: HeldJob,
  ): void => {
    if (event !== undefined) emit?.(event);
    if (held !== undefined) {
      held.drop();
      heldJobs.remove(held);
    }
    for (const hook of endHooks) hook(job, kind, held);
  };

  const settled = (held: HeldJob, outcome: Outcome): void => {
    const isDone = ENDINGS[outcome.kind].countsAs === "done";
    held.isDone ||= isDone;
    const isHeard = emit !== undefined && (hearsEachJob || !isDone);
    afterEnd(held.job, outcome.kind, isHeard ? settledEvent(held, outcome) : undefined, held);
  };

  const tellLost = (held: HeldJob, noticedBy: Notice): void => {
    if (held.loseLease()) emit?.({ type: "lease.lost", ...eventAttempt(held), noticedBy });
  };

  /** The job is another's: nothing of this attempt can be written any more. */
  const lose = (held: HeldJob, noticedBy: Notice): void => {
    if (held.phase === "over") return;
    afterEnd(held.job, "lost", undefined, held);
    tellLost(held, noticedBy);
    loops.notice();
  };

  const replaced = (held: HeldJob): void => lose(held, "deadline");

  const rules = features.reduce<SettleRules>(
    (others, { settleRules }) => ({ ...others, ...settleRules }),
    { retention: context.settings.retention.onDone },
  );
  const outcomes = createOutcomes({
    ...rules,
    hasJobs: () => slots.hasJobs(),
    hasFreeSlot: () => holdings.hasFreeSlot(),
    onSettled: settled,
    onLost: (held) => lose(held, "settle"),
    emit,
  });

  const end = (held: HeldJob, outcome: Outcome): void => {
    if (!held.end(outcome.kind === "committed")) return;
    if (outcome.kind === "lost") tellLost(held, "commit");
    if (outcome.kind === "snooze" && outcome.holds !== undefined)
      for (const feature of features) feature.onHold?.(held, outcome);
    if (held.output === undefined) passOn(held, outcome);
    else holdBack(held, outcome);
  };

  const holdBack = (held: HeldJob, outcome: Outcome): void => {
    const storing = beforeOutcome?.(held, outcome);
    if (storing === undefined) return passOn(held, outcome);
    const passing = storing.then((last) => {
      heldBack.delete(passing);
      passOn(held, last);
    });
    heldBack.add(passing);
  };

  const passOn = (held: HeldJob, outcome: Outcome): void => {
    if (outcome.kind === "release" && outcome.handOver === "deadline" && !isClosed)
      handedOver.set(held, outcome);
    else outcomes.add(held, outcome);
    loops.notice();
  };

  const releaseHandedOver = (): void => {
    if (handedOver.size === 0) return;
    for (const [held, outcome] of handedOver) outcomes.add(held, outcome);
    handedOver.clear();
    loops.notice();
  };

  /** Ends a run whose handler has ended or waits, after its deferred functions. */
  const endRun = (held: HeldJob, outcome: Outcome): Promise<void> | undefined => {
    held.hasRunEnded = true;
    if (held.deferred !== undefined)
      return runDeferred(held, outcome).then((first) => end(held, first));
    end(held, outcome);
    return undefined;
  };

  // Not "async": that would keep a frame for each job, and these are many.
  const run = (held: HeldJob, batch?: HandlerBatch): Promise<void> =>
    inContext(() => runJob(held, batch, holdings)).then((outcome) => {
      prefetch.observe(held.returned(monotonicMs()), held.job.length, batch?.jobs.length);
      return endRun(held, outcome);
    });

  const runBatch = async (batch: HandlerBatch): Promise<void> => {
    await Promise.all(batch.jobs.map((held) => run(held, batch)));
  };

  const forced = createForcedEnds({
    end,
    isBounded: (queue) => context.limits[queue]?.running !== undefined,
    canSettle: context.connections.canWrite,
  });

  const giveBack = (held: HeldJob): void => {
    if (isClosed && !runningAtClose.has(held.job.id)) released.add(held.job.id);
    end(held, { kind: "release" });
  };

  const slots = createSlots({
    concurrency: capacity.concurrency,
    run: (held, batch) => (batch === undefined ? run(held) : runBatch(batch)),
    mostTogether: batchSizes.size > 0 ? ({ job }) => batchSizes.get(job.name) : undefined,
    yieldsTo: loops.yieldsTo,
    onStuck: forced.giveUp,
    onTooLate: giveBack,
    onFree: loops.notice,
    emit,
  });

  const hold = (job: ClaimedJob, sentAtMs: number): HeldJob | undefined => {
    const held = heldJobs.add(job, sentAtMs, replaced);
    if (held === undefined) return undefined;
    if (job.isRecovered) emit?.({ type: "lease.expired", ...eventAttempt(held), retried: true });
    if (hearsEachJob)
      emit?.({ type: "job.claimed", ...eventAttempt(held), workerId: context.workerId });
    if (isClosed || context.pauses.isPaused(job.queue)) giveBack(held);
    else if (job.isProcessed) end(held, { kind: "done", result: null, by: "already_processed" });
    return held.phase === "waiting" ? held : undefined;
  };

  const settleUnrun: Holdings["settleUnrun"] = (job, sentAtMs, outcome) => {
    const held = heldJobs.add(job, sentAtMs, replaced);
    if (held !== undefined) end(held, outcome);
  };

  /** A scan has found a lost job that was in its last attempt, or that somebody had asked to cancel. */
  const endLost = (job: EndedJob, sentAtMs: number): void => {
    const attempt = eventAttempt({ job });
    const error = LAST_LEASE_EXPIRED;
    emit?.({ type: "lease.expired", ...attempt, retried: false });
    if (job.outcome === "cancelled") afterEnd(job, "cancel", cancelledEvent(job));
    else if (job.outcome === "failed")
      afterEnd(job, "fail", { type: "job.failed", ...attempt, error });
    else settleUnrun(job, sentAtMs, { kind: "fail", error, isWritten: true });
  };

  const holdings: Holdings = {
    outcomes,
    leaveOut(answer, refused) {
      for (const [job, kind] of refused)
        afterEnd(job, kind, kind === "cancel" ? cancelledEvent(job) : undefined);
      return { ...answer, jobs: answer.jobs.filter((job) => !refused.has(job)) };
    },
    hold(answer, sentAtMs) {
      capacity.batchRoom.learn(answer);
      for (const job of answer.ended) endLost(job, sentAtMs);
      return answer.jobs.map((job) => hold(job, sentAtMs)).filter((held) => held !== undefined);
    },
    settleUnrun,
    offer: slots.offer,
    countHandlers: slots.countHandlers,
    isEmpty: () => heldJobs.isEmpty() && slots.running().length === 0,
    hasWork() {
      for (const held of heldJobs.all())
        if (!held.hasLostLease && !handedOver.has(held)) return true;
      return outcomes.size() > 0;
    },
    room: () =>
      isClosed || outcomes.isFull()
        ? NO_ROOM
        : capacity.room(slots.free(), slots.waiting(), heldJobs.crasherLimits()),
    hasFreeSlot: () => !isClosed && !outcomes.isFull() && slots.free() > 0,
    expire(held, noticedBy) {
      if (held.phase === "waiting") end(held, { kind: "release" });
      else if (held.phase === "running") tellLost(held, noticedBy);
    },
    leave: (held, outcome) =>
      inContext(() => {
        const ending = endRun(held, outcome);
        if (ending === undefined) slots.leave(held);
        else void ending.then(() => slots.leave(held));
      }),
    timeOut: forced.timeOut,
    cancel: forced.cancel,
    abandon: forced.abandon,
    freeUp(nowMs) {
      slots.freeStuck(nowMs);
      forced.goOn();
      const heldUp = slots.withdrawHeldUp(nowMs);
      if (heldUp.length > 0) prefetch.startOver();
      heldUp.forEach(giveBack);
    },
    withdraw: (queues) => slots.withdraw(({ job }) => queues.has(job.queue)).forEach(giveBack),
    close() {
      isClosed = true;
      for (const { job } of slots.running()) runningAtClose.add(job.id);
      slots.withdraw(() => true).forEach(giveBack);
      releaseHandedOver();
    },
    releaseHandedOver,
    released: () => released.size,
    abortAll() {
      for (const held of slots.running()) held.abort("WORKER_STOPPING", "the worker is stopping.");
    },
    idle: slots.idle,
    outputStored: () => Promise.all(heldBack),
    running: slots.running,
  };
  return holdings;
}

const cancelledEvent = (job: ClaimedJob): QueueEvent => ({
  type: "job.cancelled",
  ...eventAttempt({ job }),
});
