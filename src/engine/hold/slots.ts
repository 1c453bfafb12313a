import type { QueueEvent } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import type { Outcome } from "../attempt/outcome.js";
import type { ClaimedJob } from "../claim/answer.js";
import { eventAttempt, type HeldJob } from "./held-job.js";

/** How long a handler may go on after it was told to end before its slot is given to others, in milliseconds. */
const STUCK_AFTER_MS = 5_000;

/**
 * When the first in line has waited for this long, what was prefetched is given back, in milliseconds:
 * it was to start within a twentieth of it, after short handlers, and those that run now are not.
 */
const HELD_UP_MS = 1_000;

/**
 * How many handlers start in one turn of the event loop, or as many as there are slots. Short
 * ones follow each other without a turn in between: the whole line would be run before the next
 * statement leaves, and server and process would wait for each other by turns.
 */
const STARTS_PER_TURN = 50;

/** The places in which handlers run, and the jobs that wait for one. */
export interface Slots {
  /** Starts jobs as far as slots are free, and keeps the others in line; they were claimed for so many slots, and prefetched beyond them. */
  offer(jobs: readonly HeldJob[], claimedFor: number): void;
  /** Takes back every job that has not started and that is meant. */
  withdraw(isMeant: (held: HeldJob) => boolean): readonly HeldJob[];
  /** Takes back what was prefetched where it waits in vain: another worker may have room for it. */
  withdrawHeldUp(nowMs: number): readonly HeldJob[];
  /** How many handlers could start now. */
  free(): number;
  /** How many were prefetched and have not started. */
  waiting(): number;
  /** Whether any handler runs or waits to. */
  hasJobs(): boolean;
  running(): readonly HeldJob[];
  /** Frees the slots of handlers that ignore their abort. */
  freeStuck(nowMs: number): void;
  /** The handler of this job never returns, and its slot is free. */
  leave(held: HeldJob): void;
  /** Resolves when no handler runs any more. */
  idle(): Promise<void>;
}

export interface SlotsOptions {
  readonly concurrency: number;
  /** Runs a handler to its end; never rejects. With a batch, it runs all jobs of that. */
  readonly run: (held: HeldJob, batch?: Batch) => Promise<void>;
  /** How many jobs the handler of this one may take at once; undefined: it takes single jobs. */
  readonly mostTogether?: ((held: HeldJob) => number | undefined) | undefined;
  /** The priority of a job that was passed over, if any: what was prefetched and is not more urgent leaves free slots to it. */
  readonly yieldsTo: () => number | undefined;
  /** Called when a handler has gone on for long after its abort and lost its slot. */
  readonly onStuck: (held: HeldJob) => void;
  /** Called in place of the handler of a job whose `callByMs` has passed. */
  readonly onTooLate: (held: HeldJob) => void;
  /** Called when a slot has become free and nobody waits for it. */
  readonly onFree: () => void;
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

/** Creates `concurrency` free slots. */
export function createSlots(options: SlotsOptions): Slots {
  const { concurrency, run, onStuck, onFree, emit } = options;
  /** The jobs in slots; of a batch the first one. */
  const running = new Set<HeldJob>();
  /** The batches that run, by their first jobs. */
  const batches = new Map<HeldJob, Batch>();
  /** Handlers that still run but no longer count. */
  const stuck = new Set<HeldJob>();
  const abortedAtMs = new WeakMap<HeldJob, number>();
  /** Jobs that were claimed for a free slot: the next one is theirs. */
  const promised = createLine();
  /** Jobs that were prefetched. */
  const prefetched = createLine();
  let onIdle: (() => void)[] = [];
  const startsPerTurn = Math.max(concurrency, STARTS_PER_TURN);
  let startsInTurn = 0;

  const takeTurn = (): void => {
    startsInTurn = 0;
    fill();
  };

  /** Whether the first that was prefetched leaves a free slot to others. */
  const yields = (): boolean => {
    const first = prefetched.first();
    const passedPriority = options.yieldsTo();
    return (
      first !== undefined && passedPriority !== undefined && first.job.priority >= passedPriority
    );
  };

  const free = (): number => {
    const inLine = promised.length() + (yields() ? 0 : prefetched.length());
    return Math.max(0, concurrency - running.size - inLine);
  };

  const fill = (): void => {
    while (running.size < concurrency && startsInTurn < startsPerTurn) {
      const held = promised.next() ?? (yields() ? undefined : prefetched.next());
      if (held === undefined) return;
      if (isTooLate(held)) {
        options.onTooLate(held);
        continue;
      }
      if (startsInTurn === 0) setImmediate(takeTurn);
      startsInTurn += 1;
      running.add(held);
      void run(held, batchOf(held)).then(() => leave(held));
    }
  };

  /** Takes along the jobs in line that may run with this one. It does not wait for any to come. */
  const batchOf = (held: HeldJob): Batch | undefined => {
    const most = options.mostTogether?.(held);
    if (most === undefined) return undefined;
    const { name } = held.job;
    const mayJoin = (other: HeldJob): boolean =>
      other.job.name === name && !runsAlone(other.job) && !isTooLate(other);
    const jobs = [held];
    if (mayJoin(held))
      for (const line of [promised, prefetched])
        jobs.push(...line.take(most - jobs.length, mayJoin));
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
      // Those in line may have waited for this claim.
      fill();
    },
    withdraw: (isMeant) => [promised, prefetched].flatMap((line) => line.take(Infinity, isMeant)),
    withdrawHeldUp(nowMs) {
      const first = prefetched.first();
      if (first === undefined || nowMs - first.waitsSinceMs < HELD_UP_MS) return [];
      return prefetched.take(Infinity, () => true);
    },
    free,
    waiting: prefetched.length,
    hasJobs: () => running.size + promised.length() + prefetched.length() > 0,
    running: () => [...running, ...stuck].flatMap(jobsOf),
    leave,
    freeStuck(nowMs) {
      for (const held of running) {
        // A batch goes on while any of its jobs does.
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

/** So many places of a line that have been passed are given up together. */
const PASSED = 1_000;

/** Jobs in the order in which they are to start. */
function createLine() {
  let line: HeldJob[] = [];
  let position = 0;
  /** The first that is still to start: what was lost while it waited must not. */
  const first = (): HeldJob | undefined => {
    while (position < line.length && line[position]?.phase !== "waiting") position += 1;
    // A line that is always refilled never ends, and would keep all that has run.
    if (position >= PASSED || (position > 0 && position === line.length)) {
      line = line.slice(position);
      position = 0;
    }
    return line[position];
  };
  return {
    add: (held: HeldJob) => void line.push(held),
    first,
    next(): HeldJob | undefined {
      const held = first();
      if (held !== undefined) position += 1;
      return held;
    },
    length: () => line.length - position,
    take(most: number, isMeant: (held: HeldJob) => boolean): readonly HeldJob[] {
      const taken: HeldJob[] = [];
      const skipped: HeldJob[] = [];
      for (; position < line.length && taken.length < most; position += 1) {
        const held = line[position];
        if (held?.phase === "waiting") (isMeant(held) ? taken : skipped).push(held);
      }
      line = skipped.concat(line.slice(position));
      position = 0;
      return taken;
    },
  };
}

/** Jobs that one call of a handler runs. They take one slot. */
export interface Batch {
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
