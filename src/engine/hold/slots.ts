import type { QueueEvent } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import type { Outcome } from "../attempt/outcome.js";
import type { ClaimedJob } from "../claim/answer.js";
import { eventAttempt, type HeldJob } from "./held-job.js";

/** How long a handler may go on after it was told to end before its slot is given to others, in milliseconds. */
const STUCK_AFTER_MS = 5_000;

/**
 * When the first prefetched job has waited for so many milliseconds, all prefetched jobs are given back. That job was to
 * start within a twentieth of this time, after short handlers, and the handlers that run now are not short.
 */
const HELD_UP_MS = 1_000;

/**
 * How many handlers start in one iteration of the event loop, or as many as there are slots. Short handlers follow each other
 * at once: all prefetched jobs would run before the next statement leaves, and server and process would wait for each other.
 */
const STARTS_AT_ONCE = 50;

/** The slots in which handlers run, and the jobs that wait for one. */
export interface Slots {
  /** Starts jobs as far as slots are free, and lets the others wait. They were claimed for `claimedFor` slots, and prefetched beyond these. */
  offer(jobs: readonly HeldJob[], claimedFor: number): void;
  /** Takes back every job that has not started and that is meant. */
  withdraw(isMeant: (held: HeldJob) => boolean): readonly HeldJob[];
  /** Takes back the prefetched jobs if they wait in vain: another worker may have room for them. */
  withdrawHeldUp(nowMs: number): readonly HeldJob[];
  /** How many handlers could start now. */
  free(): number;
  /** How many jobs were prefetched and have not started. */
  waiting(): number;
  /** Whether any handler runs or waits to. */
  hasJobs(): boolean;
  running(): readonly HeldJob[];
  /** How many handlers run in a slot, and how many have lost theirs. */
  countHandlers(): { readonly runningHandlers: number; readonly stuckHandlers: number };
  /** Frees the slots of handlers that ignore their abort. */
  freeStuck(nowMs: number): void;
  /** The handler of this job never returns, and its slot is free. */
  leave(held: HeldJob): void;
  /** Resolves when no handler runs any more. */
  idle(): Promise<void>;
}

export interface SlotsOptions {
  readonly concurrency: number;
  /** Runs a handler to its end, for one job or all jobs of a handler batch. Never rejects. */
  readonly run: (held: HeldJob, batch?: HandlerBatch) => Promise<void>;
  /** How many jobs the handler of this job may take at once. Undefined if it takes single jobs. */
  readonly mostTogether?: ((held: HeldJob) => number | undefined) | undefined;
  /** The priority of a job that was passed over, if any. Prefetched jobs that are not more urgent leave free slots to that job. */
  readonly yieldsTo: () => number | undefined;
  /** Called when a handler has gone on for long after its abort and lost its slot. */
  readonly onStuck: (held: HeldJob) => void;
  /** Called in place of the handler of a job whose `callByMs` has passed. */
  readonly onTooLate: (held: HeldJob) => void;
  /** Called when a slot has become free and nobody waits for it. */
  readonly onFree: () => void;
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

export function createSlots(options: SlotsOptions): Slots {
  const { concurrency, run, onStuck, onFree, emit } = options;
  /** The jobs in slots. The first job of a handler batch stands for all. */
  const running = new Set<HeldJob>();
  /** The handler batches that run, by their first jobs. */
  const batches = new Map<HeldJob, HandlerBatch>();
  /** Handlers that still run but no longer count. */
  const stuck = new Set<HeldJob>();
  const abortedAtMs = new WeakMap<HeldJob, number>();
  /** Jobs that were claimed for a free slot: the next slot is theirs. */
  const promised = createWaitingList();
  const prefetched = createWaitingList();
  let onIdle: (() => void)[] = [];
  const startsAtOnce = Math.max(concurrency, STARTS_AT_ONCE);
  let starts = 0;

  const goOn = (): void => {
    starts = 0;
    fill();
  };

  /** Whether the first prefetched job leaves a free slot to a job that was passed over. */
  const yields = (): boolean => {
    const first = prefetched.first();
    const passedPriority = options.yieldsTo();
    return (
      first !== undefined && passedPriority !== undefined && first.job.priority >= passedPriority
    );
  };

  const free = (): number => {
    const waiting = promised.length() + (yields() ? 0 : prefetched.length());
    return Math.max(0, concurrency - running.size - waiting);
  };

  const fill = (): void => {
    while (running.size < concurrency && starts < startsAtOnce) {
      const held = promised.next() ?? (yields() ? undefined : prefetched.next());
      if (held === undefined) return;
      if (isTooLate(held)) {
        options.onTooLate(held);
        continue;
      }
      if (starts === 0) setImmediate(goOn);
      starts += 1;
      running.add(held);
      void run(held, batchOf(held)).then(() => leave(held));
    }
  };

  /** Takes along the waiting jobs that may run with this one. It does not wait for more to come. */
  const batchOf = (held: HeldJob): HandlerBatch | undefined => {
    const most = options.mostTogether?.(held);
    if (most === undefined) return undefined;
    const { name } = held.job;
    const mayJoin = (other: HeldJob): boolean =>
      other.job.name === name &&
      other.sharedContext === held.sharedContext &&
      !runsAlone(other.job) &&
      !isTooLate(other);
    const jobs = [held];
    if (mayJoin(held))
      for (const list of [promised, prefetched])
        jobs.push(...list.take(most - jobs.length, mayJoin));
    const batch = { jobs };
    batches.set(held, batch);
    return batch;
  };

  const jobsOf = (held: HeldJob): readonly HeldJob[] => batches.get(held)?.jobs ?? [held];

  const leave = (held: HeldJob): void => {
    const wasCounted = running.delete(held);
    if (batches.size > 0) batches.delete(held);
    if (wasCounted) fill();
    else stuck.delete(held);
    if (free() > 0) onFree();
    if (running.size + stuck.size === 0) {
      for (const resolve of onIdle) resolve();
      onIdle = [];
    }
  };

  return {
    offer(jobs, claimedFor) {
      const nowMs = monotonicMs();
      let left = claimedFor - jobs.filter(needsSlot).length;
      for (const held of jobs) {
        const isPromised = needsSlot(held) || left > 0;
        if (!needsSlot(held)) left -= 1;
        if (!isPromised) held.waitsSinceMs = nowMs;
        (isPromised ? promised : prefetched).add(held);
      }
      // Prefetched jobs may have yielded to this claim.
      fill();
    },
    withdraw: (isMeant) => [promised, prefetched].flatMap((list) => list.take(Infinity, isMeant)),
    withdrawHeldUp(nowMs) {
      const first = prefetched.first();
      if (first === undefined || nowMs - first.waitsSinceMs < HELD_UP_MS) return [];
      return prefetched.take(Infinity, () => true);
    },
    free,
    waiting: prefetched.length,
    hasJobs: () => running.size + promised.length() + prefetched.length() > 0,
    running: () => [...running, ...stuck].flatMap(jobsOf),
    countHandlers: () => ({ runningHandlers: running.size, stuckHandlers: stuck.size }),
    leave,
    freeStuck(nowMs) {
      for (const held of running) {
        // A handler batch goes on while any of its jobs does.
        if (jobsOf(held).some(({ abortReason }) => abortReason === undefined)) continue;
        const sinceMs = abortedAtMs.get(held);
        if (sinceMs === undefined) abortedAtMs.set(held, nowMs);
        else if (nowMs - sinceMs >= STUCK_AFTER_MS) {
          running.delete(held);
          stuck.add(held);
          emit?.({ type: "handler.stuck", ...eventAttempt(held), stuck: stuck.size });
          jobsOf(held).forEach(onStuck);
          fill();
          onFree();
        }
      }
    },
    idle() {
      if (running.size + stuck.size === 0) return Promise.resolve();
      return new Promise((resolve) => onIdle.push(resolve));
    },
  };
}

const isTooLate = ({ callByMs }: HeldJob): boolean =>
  callByMs !== undefined && monotonicMs() > callByMs;

/** A claim takes such jobs for a free slot only. */
const needsSlot = ({ job }: HeldJob): boolean => job.attempts > 1 || job.maxAttempts === 1;

/** A waiting list drops the jobs that have left it when they are so many. */
const PASSED = 1_000;

/** Jobs in the order in which they are to start. */
function createWaitingList() {
  let list: HeldJob[] = [];
  let position = 0;
  /** The first job that is still to start. A job that was lost while it waited must not. */
  const first = (): HeldJob | undefined => {
    while (position < list.length && list[position]?.phase !== "waiting") position += 1;
    // A list that is always refilled never ends, and would keep every job that has run.
    if (position >= PASSED || (position > 0 && position === list.length)) {
      list = list.slice(position);
      position = 0;
    }
    return list[position];
  };
  return {
    add: (held: HeldJob) => void list.push(held),
    first,
    next(): HeldJob | undefined {
      const held = first();
      if (held !== undefined) position += 1;
      return held;
    },
    length: () => list.length - position,
    take(most: number, isMeant: (held: HeldJob) => boolean): readonly HeldJob[] {
      const taken: HeldJob[] = [];
      const skipped: HeldJob[] = [];
      for (; position < list.length && taken.length < most; position += 1) {
        const held = list[position];
        if (held?.phase === "waiting") (isMeant(held) ? taken : skipped).push(held);
      }
      list = skipped.concat(list.slice(position));
      position = 0;
      return taken;
    },
  };
}

/** Jobs that one call of a handler runs. They take one slot. */
export interface HandlerBatch {
  readonly jobs: readonly HeldJob[];
  /** How each of them ends; set when the handler is called. */
  ends?: Promise<ReadonlyMap<HeldJob, Outcome>>;
}

/**
 * Whether a job runs by itself, though its handler takes many: it has errored, or its lease has run
 * out. So a bad job takes others with it only once. One with a single attempt would lose that to a
 * fault of others.
 */
const runsAlone = ({ attempts, maxAttempts, expiredLeases, hasErrored }: ClaimedJob): boolean =>
  attempts > 1 || maxAttempts === 1 || expiredLeases > 0 || hasErrored;
