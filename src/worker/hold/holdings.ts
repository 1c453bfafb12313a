import { captureContext } from "../../context/capture-context.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import type { ClaimAnswer, ClaimedJob, EndedJob } from "../../queries/claim/claimed-row.js";
import { monotonicMs } from "../../time/clock.js";
import { batchSizesOf } from "../attempt/check-handlers.js";
import { followUpOf } from "../attempt/follow-up.js";
import type { Outcome } from "../attempt/outcome.js";
import { type ClaimRoom, NO_ROOM } from "../claim/claim-room.js";
import { createOutcomes, type Outcomes } from "../settle/outcomes.js";
import type { Batch } from "./batch.js";
import { createBatchRoom } from "./batch-room.js";
import { runDeferred } from "./deferred.js";
import { createForcedEnds, type ForcedEnds } from "./forced-ends.js";
import { eventAttempt, type HeldJob } from "./held-job.js";
import { createHeldJobs, type HeldJobs } from "./held-jobs.js";
import type { HoldingsOptions } from "./holdings-options.js";
import { createPrefetch } from "./prefetch.js";
import { createSlots } from "./slots.js";

/**
 * What a worker does with the jobs that it holds: it starts them, and takes their outcomes.
 * A lease that runs out changes nothing of that: what has ended is still written.
 */
export interface Holdings
  extends Pick<HeldJobs, "all" | "ids" | "has">,
    Pick<ForcedEnds, "timeOut" | "cancel" | "abandon"> {
  readonly outcomes: Outcomes;
  /** Reserves places for so many jobs that a claim may bring; what it returns gives them back, once. */
  reserve(jobs: number): () => void;
  /**
   * Takes what a claim gave that was sent at `sentAtMs` for so many free slots, and prefetched beyond them.
   *
   * @param callByMs A job is given back if its handler cannot be called by then.
   * @returns The jobs whose handlers are called, now or when a slot is free.
   */
  take(
    answer: ClaimAnswer,
    sentAtMs: number,
    claimedFor: number,
    callByMs?: number,
  ): readonly HeldJob[];
  /** Neither a job is held nor does a handler run. */
  isEmpty(): boolean;
  /** Whether an outcome is to be written, or will be. A handler does not count once it has lost its job or its lease, nor does a job that is kept after its hand-over. */
  hasWork(): boolean;
  /** The places that nothing has reserved; none once `close` was called, or while too many outcomes wait. */
  room(): ClaimRoom;
  /** Whether a slot is free, reserved or not, and jobs are taken. */
  hasFreeSlot(): boolean;
  /** How many jobs one claim may ask for, at present. */
  mostClaimed(): number;
  /** Its lease has run out, or may have: its handler is told to end, and what has not started is given back. */
  expire(held: HeldJob, noticedBy: "renewal" | "deadline"): void;
  /** Its handler does nothing but wait, and never returns. */
  leave(held: HeldJob, outcome: Outcome): void;
  /** Frees the slots of handlers that ignore their abort, and gives back what waits in vain for a slot. */
  freeUp(nowMs: number): void;
  /** Gives back those of these queues that have not started. */
  withdraw(queues: ReadonlySet<string>): void;
  /** Takes no more jobs and gives back those that have not started, now or when they come in. */
  close(): void;
  /** Gives back the jobs that were handed over for a drain's deadline. `close` does that too. */
  releaseHandedOver(): void;
  /** How many jobs were given back since, without having started. */
  released(): number;
  /** Tells every handler that the worker stops. */
  abortAll(): void;
  /** Resolves when no handler runs. */
  idle(): Promise<void>;
  running(): readonly HeldJob[];
}

type Notice = Extract<QueueEvent, { readonly type: "lease.lost" }>["noticedBy"];

const LAST_LEASE_EXPIRED = {
  name: "AttemptError",
  message: "The lease of the last attempt ran out.",
  code: "LEASE_EXPIRED",
};

/** Creates empty holdings. */
export function createHoldings(options: HoldingsOptions): Holdings {
  const {
    concurrency,
    jobs,
    emit,
    onChange,
    hearsSteps = true,
    inContext = captureContext(),
  } = options;
  const batchSizes = batchSizesOf(options.handlers ?? {});
  const prefetch = createPrefetch(options);
  const batchRoom = createBatchRoom(batchSizes, prefetch.most);
  let reserved = 0;
  let isClosed = false;
  // By id, since a claim that is under way at `close` may bring a job that has just been given back.
  const released = new Set<number>();
  const runningAtClose = new Set<number>();
  /** Jobs for whose next step a drain has no time. It keeps them while it claims, or it would take them again. */
  const handedOver = new Map<HeldJob, Outcome>();

  const unblock = ({ queue, orderingKey: key }: ClaimedJob): void => {
    if (key !== null) options.onOrderedEnd({ queue, key });
  };

  const drop = (held: HeldJob): void => {
    held.drop();
    heldJobs.remove(held);
    unblock(held.job);
    options.onLeft(held.job);
  };

  const tellLost = (held: HeldJob, noticedBy: Notice): void => {
    if (held.loseLease()) emit?.({ type: "lease.lost", ...eventAttempt(held), noticedBy });
  };

  /** The job is another's: nothing of this attempt can be written any more. */
  const lose = (held: HeldJob, noticedBy: Notice): void => {
    if (held.phase === "over") return;
    drop(held);
    tellLost(held, noticedBy);
    onChange();
  };

  const heldJobs = createHeldJobs(jobs, (held) => lose(held, "deadline"));
  const outcomes = createOutcomes({
    ...options,
    followUpOf: (held, error) => inContext(() => followUpOf(options, held, error)),
    hasJobs: () => slots.hasJobs(),
    onSettled: drop,
    onLost: (held) => lose(held, "settle"),
  });

  const end = (held: HeldJob, outcome: Outcome): void => {
    if (!held.end(outcome.kind === "committed")) return;
    if (outcome.kind === "lost") tellLost(held, "commit");
    if (outcome.kind === "release" && outcome.handOver === "deadline" && !isClosed)
      handedOver.set(held, outcome);
    else outcomes.add(held, outcome);
    onChange();
  };

  const releaseHandedOver = (): void => {
    if (handedOver.size === 0) return;
    for (const [held, outcome] of handedOver) outcomes.add(held, outcome);
    handedOver.clear();
    onChange();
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
  const run = (held: HeldJob, batch?: Batch): Promise<void> =>
    inContext(() => options.runJob(held, batch)).then((outcome) => {
      prefetch.observe(held.returned(monotonicMs()), held.job.length, batch?.jobs.length);
      return endRun(held, outcome);
    });

  const runBatch = async (batch: Batch): Promise<void> => {
    await Promise.all(batch.jobs.map((held) => run(held, batch)));
  };

  const forced = createForcedEnds({ ...options, end });

  const giveBack = (held: HeldJob): void => {
    if (isClosed && !runningAtClose.has(held.job.id)) released.add(held.job.id);
    end(held, { kind: "release" });
  };

  const slots = createSlots({
    concurrency,
    run: (held, batch) => (batch === undefined ? run(held) : runBatch(batch)),
    mostTogether: batchSizes.size > 0 ? ({ job }) => batchSizes.get(job.name) : undefined,
    yieldsTo: options.yieldsTo,
    onStuck: forced.giveUp,
    onTooLate: giveBack,
    onFree: onChange,
    emit,
  });

  const hold = (job: ClaimedJob, sentAtMs: number): HeldJob | undefined => {
    const held = heldJobs.add(job, sentAtMs);
    if (held === undefined) return undefined;
    if (job.isRecovered) emit?.({ type: "lease.expired", ...eventAttempt(held), retried: true });
    if (hearsSteps)
      emit?.({ type: "job.claimed", ...eventAttempt(held), workerId: options.workerId });
    if (isClosed || options.isPaused(job.queue)) giveBack(held);
    else if (job.isProcessed) end(held, { kind: "done", result: null, by: "already_processed" });
    return held.phase === "waiting" ? held : undefined;
  };

  const tellEnded = (job: EndedJob, sentAtMs: number): void => {
    const attempt = eventAttempt({ job });
    emit?.({ type: "lease.expired", ...attempt, retried: false });
    if (job.outcome === "failing") {
      const held = heldJobs.add(job, sentAtMs);
      if (held !== undefined)
        end(held, { kind: "fail", error: LAST_LEASE_EXPIRED, isWritten: true });
      return;
    }
    if (job.outcome === "cancelled") {
      emit?.({ type: "job.cancelled", ...attempt });
      options.onCancelled?.();
    } else emit?.({ type: "job.failed", ...attempt, error: LAST_LEASE_EXPIRED });
    unblock(job);
    options.onLeft(job);
  };

  return {
    ...heldJobs,
    outcomes,
    reserve(count) {
      let held = count;
      reserved += held;
      return () => {
        reserved -= held;
        held = 0;
      };
    },
    take(answer, sentAtMs, claimedFor, callByMs) {
      const { jobs: claimed, ended } = answer;
      options.onClaimed(claimed.length);
      batchRoom.learn(answer);
      for (const job of ended) tellEnded(job, sentAtMs);
      const taken = claimed.map((job) => hold(job, sentAtMs)).filter((held) => held !== undefined);
      if (callByMs !== undefined) for (const held of taken) held.callByMs = callByMs;
      slots.offer(taken, claimedFor);
      return taken;
    },
    isEmpty: () => heldJobs.isEmpty() && slots.running().length === 0,
    hasWork() {
      for (const held of heldJobs.all())
        if (!held.hasLostLease && !handedOver.has(held)) return true;
      return outcomes.size() > 0;
    },
    room() {
      if (isClosed || outcomes.isFull()) return NO_ROOM;
      const free = slots.free();
      return batchRoom.with({
        free: Math.max(0, free - reserved),
        prefetch: prefetch.room(slots.waiting() + Math.max(0, reserved - free)),
        holdsSuspectedCrasher: heldJobs.hasSuspectedCrasher(),
      });
    },
    hasFreeSlot: () => !isClosed && !outcomes.isFull() && slots.free() > 0,
    mostClaimed() {
      const empty = { ...NO_ROOM, free: concurrency, prefetch: prefetch.room(0) };
      return concurrency + batchRoom.with(empty).prefetch;
    },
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
    running: slots.running,
  };
}
