import {
  type Alarm,
  createAlarm,
  createRetryPause,
  monotonicMs,
  untilNextMark,
  watchSuspensions,
} from "../../base/time.js";
import { watchUse } from "../../db/destination.js";
import type { Executor } from "../../db/executor.js";
import { isPermissionDenied } from "../../db/sql-errors.js";
import type { WorkerContext, WorkerFeature, WorkerSetup } from "../../engine/context.js";
import type { WakeUp } from "../../engine/listen/wake-up.js";
import type { Workload } from "../../engine/workload.js";
import { findNextDue } from "../../worker/find-next-due.js";
import { nextDueOptions } from "../../worker/served-jobs.js";
import { nextOccurrence, openTransactions } from "./sql.js";

/** The rest of a worker. It is made before all other parts, and gets those that it asks when it starts. */
export interface RestWorker
  extends WorkerFeature,
    Pick<Rest, "isResting" | "createAlarm" | "stop"> {
  start(context: WorkerContext, workload: Workload, wakeUp: WakeUp | undefined): void;
}

/** That of a worker which never rests. */
const NO_REST: RestWorker = {
  isResting: () => false,
  createAlarm,
  start: () => undefined,
  stop: () => undefined,
};

const NEVER = Number.POSITIVE_INFINITY;

/** Lets a worker rest if the app lets its database sleep. */
export function restWorker({ workerId, db, driver, settings, emit }: WorkerSetup): RestWorker {
  const pollMs = settings.databaseSleepMs;
  // PGlite is a part of this process.
  if (pollMs === undefined || !driver.hasOwnConnections) return NO_REST;
  const rest = createRest(pollMs);
  let unwatch = (): void => {};
  return {
    isResting: rest.isResting,
    createAlarm: rest.createAlarm,
    afterClaim({ answer }) {
      if (answer.jobs.length > 0) rest.stir();
    },
    start(context, workload, wakeUp) {
      const { main, listen, renewal, access } = context.connections;
      unwatch = watchUse(db, rest.stir);
      rest.start({
        hasWork: workload.hasWork,
        isReady: () => !access.isReadOnly() && wakeUp?.mayAnnounceRest() !== false,
        prepare: createPrepareRest(context, workload, wakeUp, pollMs),
        onResting(forMs) {
          // Some databases stay awake as long as somebody is connected.
          if (!listen.isListening())
            for (const connection of [main, listen, renewal]) connection.renew();
          emit?.({ type: "worker.resting", workerId, forMs: Math.round(forMs) });
        },
        onAwake: (by) => emit?.({ type: "worker.awake", workerId, by }),
        onError: (error, retryInMs) => context.report("rest", error, retryInMs),
      });
    },
    stop() {
      unwatch();
      rest.stop();
    },
  };
}

/**
 * Creates the function that prepares a worker's rest, so that nothing is missed:
 *
 * - Enqueues go on notifying the worker, if it listens.
 * - Every transaction has ended that may have enqueued a job before it could know of this worker.
 * - Nothing is left to do, and the worker learns when the next job or schedule is due.
 *
 * It takes the time since when the worker was not used, and tells how long it may rest, in milliseconds.
 */
function createPrepareRest(
  context: WorkerContext,
  workload: Workload,
  wakeUp: WakeUp | undefined,
  pollMs: number,
): (stirredAtMs: number) => Promise<number> {
  const { tables, names, settings } = context;
  const { main, listen } = context.connections;
  const connection = (): Executor => (listen.isListening() ? listen : main);
  const findDue = findNextDue(tables, nextDueOptions(context, { queues: settings.queues, names }));
  const findOccurrence = nextOccurrence(tables, names);
  let mayReadSchedules = true;
  /** A transaction that began after enqueues could know of this worker, and since when they could. */
  let mark: { readonly transaction: bigint; readonly knownSinceMs: number } | undefined;

  const jobInMs = async (): Promise<number> => {
    const found = await workload.whatIsLeft(() => findDue(connection(), "full"));
    if (found === undefined) return 0;
    return found.jobsMs === null ? NEVER : found.jobsMs - found.nowMs;
  };

  /** The role of a worker need not be able to read schedules. */
  const occurrenceInMs = async (): Promise<number> => {
    if (!mayReadSchedules) return NEVER;
    try {
      return (await findOccurrence(connection())) ?? NEVER;
    } catch (error) {
      if (!isPermissionDenied(error)) throw error;
      mayReadSchedules = false;
      return NEVER;
    }
  };

  return async (stirredAtMs) => {
    await context.duties.flush();
    const knownSinceMs = (await wakeUp?.announceRest(pollMs)) ?? stirredAtMs;
    if (knownSinceMs === NEVER) return 0;
    // Before the look at the jobs, which then sees all that these transactions have enqueued.
    const { first, next } = await openTransactions(connection());
    if (mark?.knownSinceMs !== knownSinceMs) mark = { transaction: next, knownSinceMs };
    if (first < mark.transaction) return 0;
    return Math.min(await jobInMs(), await occurrenceInMs());
  };
}

/** What has ended a rest: its time, a notification, or this process, which uses the database. */
export type Awakening = "time" | "notification" | "use";

/**
 * Lets a worker rest that has nothing to do, so that a database can sleep that is billed by the hour.
 *
 * While it rests, none of its loops begins anything. What has become due meanwhile is done when it wakes.
 */
export interface Rest {
  isResting(): boolean;
  /** An alarm for a loop: its sleep does not end by time while the worker rests. Whoever rings it ends the rest. */
  createAlarm(): Alarm;
  /** There was something to do, or there will be: the worker stays awake for a while. */
  stir(): void;
  start(options: RestOptions): void;
  stop(): void;
}

export interface RestOptions {
  /** Whether the worker has work in this process. */
  readonly hasWork: () => boolean;
  /** Whether the server takes writes, and whoever enqueues a job can tell. */
  readonly isReady: () => boolean;
  /**
   * Prepares for a rest. Takes the time since when the worker has had nothing to do.
   *
   * @returns How long until there is something to do, in milliseconds; 0 or less: it cannot rest now.
   */
  readonly prepare: (stirredAtMs: number) => Promise<number>;
  readonly onResting: (forMs: number) => void;
  readonly onAwake: (by: Awakening) => void;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** A worker rests when it has had nothing to do for a tenth of its polls' distance, but for no longer than this, in milliseconds. */
const MOST_QUIET_MS = 30_000;
const QUIET_SHARE = 0.1;
/** How often it looks whether it has something to do; that is no statement. */
const LOOK_MS = 250;

/**
 * Creates the rest of one worker, which begins awake.
 *
 * @param pollMs How far apart the polls of a resting worker are, in milliseconds.
 */
export function createRest(pollMs: number): Rest {
  const quietMs = Math.min(MOST_QUIET_MS, pollMs * QUIET_SHARE);
  const pause = createRetryPause({ firstMs: Math.min(1_000, quietMs), maxMs: MOST_QUIET_MS });
  const looks = createAlarm();
  let end = createAlarm();
  const loops = new Set<{ isAsleep: boolean; readonly ring: () => void }>();
  let isResting = false;
  /** Tells that the rest is over. Undefined until its beginning was told: it may not come about. */
  let onAwake: RestOptions["onAwake"] | undefined;
  let isStopped = false;
  let unwatch = (): void => {};
  let stirredAtMs = monotonicMs();

  /** Ends the rest and rings every loop, if it rests. */
  const wake = (by: Awakening): boolean => {
    if (!isResting || isStopped) return false;
    isResting = false;
    onAwake?.(by);
    onAwake = undefined;
    for (const { ring } of loops) ring();
    end.ring();
    return true;
  };

  const rest = async (options: RestOptions): Promise<void> => {
    // From here on no loop begins anything: what comes now is seen by `prepare`, or rings.
    isResting = true;
    const dueInMs = await options.prepare(stirredAtMs).catch((error: unknown) => {
      if (!isStopped) options.onError(error, pause.errored());
      return undefined;
    });
    if (dueInMs === undefined || dueInMs <= 0) {
      if (dueInMs !== undefined) pause.errored();
      wake("time");
      return;
    }
    if (!isResting || isStopped) return;
    pause.succeeded();
    const nextPollMs = untilNextMark(pollMs);
    const restMs = Math.min(dueInMs, nextPollMs);
    onAwake = options.onAwake;
    end = createAlarm();
    options.onResting(restMs);
    await end.sleep(restMs);
    // What is due may take a moment: a scheduler has to enqueue its job first.
    if (isResting && dueInMs <= nextPollMs) stirredAtMs = monotonicMs();
    wake("time");
  };

  const run = async (options: RestOptions): Promise<void> => {
    while (!isStopped) {
      // After an awakening, the loops are at work by then.
      await looks.sleep(LOOK_MS);
      if (options.hasWork()) stirredAtMs = monotonicMs();
      const hasWaited = monotonicMs() >= Math.max(stirredAtMs + quietMs, pause.untilMs());
      const isAsleep = [...loops].every((loop) => loop.isAsleep);
      if (!isStopped && hasWaited && isAsleep && options.isReady()) await rest(options);
    }
  };

  return {
    isResting: () => isResting,
    createAlarm() {
      const alarm = createAlarm();
      const loop = { isAsleep: false, ring: alarm.ring };
      loops.add(loop);
      let hasRung = false;
      return {
        ring() {
          hasRung = true;
          if (!wake("notification")) alarm.ring();
        },
        async sleep(delayMs) {
          loop.isAsleep = true;
          await alarm.sleep(delayMs);
          while (isResting && !hasRung) await alarm.sleep(Number.POSITIVE_INFINITY);
          loop.isAsleep = false;
          hasRung = false;
        },
      };
    },
    stir() {
      stirredAtMs = monotonicMs();
      wake("use");
    },
    start(options) {
      unwatch = watchSuspensions(() => void wake("time"));
      void run(options);
    },
    stop() {
      isStopped = true;
      unwatch();
      looks.ring();
      end.ring();
    },
  };
}
