import { watchUse } from "../../drizzle/database-use.js";
import type { Executor } from "../../drizzle/executor.js";
import { isPermissionDenied } from "../../drizzle/sql-errors.js";
import { findNextDue } from "../../queries/operate/find-next-due.js";
import { nextOccurrence } from "../../queries/schedules/next-occurrence.js";
import { openTransactions } from "../../queries/server/open-transactions.js";
import { createAlarm } from "../../time/alarm.js";
import type { WorkerContext, WorkerFeature, WorkerSetup } from "../context.js";
import type { WakeUp } from "../listen/wake-up.js";
import { nextDueOptions } from "../served-jobs.js";
import type { Workload } from "../workload.js";
import { createRest, type Rest } from "./rest.js";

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
