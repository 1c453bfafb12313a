import { isPermissionDenied } from "../drizzle/sql-errors.js";
import type { PgDatabase } from "../drizzle/transaction.js";
import { emitter } from "../instrumentation/emitter.js";
import type { Instrumentation, Listeners } from "../instrumentation/listener.js";
import { consoleWarnings } from "../logging/console-warnings.js";
import { driverOf } from "../postgres/drivers/driver-of.js";
import { liveExecutor } from "../postgres/live-executor.js";
import { findNextDue } from "../queries/operate/find-next-due.js";
import { jobsByAllNames } from "../registry/earlier-names.js";
import type { JobMap } from "../registry/job-definition.js";
import type { MessageMap } from "../registry/messages.js";
import { requireInstalled } from "../row/installed.js";
import { createScheduler } from "../scheduler/create-scheduler.js";
import { createAlarm } from "../time/alarm.js";
import { createDrainWorker } from "../worker/create-worker.js";
import { nextDueOptions } from "../worker/served-jobs.js";
import { servedBy } from "../worker/worker-options.js";
import type { CreateDrainOptions } from "./drain-options.js";
import { createDrainRun, type DrainRun } from "./drain-run.js";
import { createTally, type Tally } from "./tally.js";

/** The parts of a drain that its calls use. */
export interface WiredDrain {
  readonly run: DrainRun;
  readonly tally: Tally;
}

/** How often the worker looks for new jobs while others run, in milliseconds. */
const POLL_INTERVAL_MS = 250;
/** In this share of a call, running handlers may end by themselves; never longer than this, in milliseconds. */
const GRACE_SHARE = 0.05;
const MOST_GRACE_MS = 2_000;

/** Wires a drain together. Opens no connection. */
export function wireDrain<
  M extends JobMap,
  DB extends PgDatabase,
  N extends keyof M & string,
  S extends MessageMap,
>(options: CreateDrainOptions<M, DB, N, S>): WiredDrain {
  const { queue, db, schedules, userSchedules = false, maxDurationMs } = options;
  const alarm = createAlarm();
  const tally = createTally(alarm.ring);
  const listeners = listenersOf(options);
  const instrumentation = [tally, ...listeners];
  const driver = driverOf("createDrain()", db);
  const worker = createDrainWorker(
    {
      queue,
      db,
      handlers: options.handlers,
      only: options.only,
      queues: options.queues,
      concurrency: options.concurrency,
      retention: options.retention,
      pollIntervalMs: POLL_INTERVAL_MS,
      // Any connection string works then, and a short drain opens one connection.
      throughPooler: driver.hasOwnConnections ? true : undefined,
      instrumentation,
    },
    () => run.abortsAtMs(),
  );
  const scheduleNames = Object.keys(schedules ?? {});
  const find = findNextDue(queue.tables, {
    ...nextDueOptions(queue, servedBy(options)),
    schedules: scheduleNames,
    userSchedulesOf: userSchedules ? Object.keys(jobsByAllNames(queue.jobs)) : undefined,
  });
  const executor = liveExecutor(db, driver);
  const run: DrainRun = createDrainRun({
    look: (look) =>
      find(executor, look).catch(async (error: unknown) => {
        // The server names one table only, and the worker that would name all has not started yet.
        if (isPermissionDenied(error)) await requireInstalled(executor, queue.tables, ["run jobs"]);
        throw error;
      }),
    worker,
    scheduler:
      schedules || userSchedules
        ? createScheduler({ queue, db, schedules: schedules ?? {}, userSchedules, instrumentation })
        : undefined,
    schedules: scheduleNames.length,
    tally,
    alarm,
    maxDurationMs,
    graceMs: Math.round(Math.min(MOST_GRACE_MS, maxDurationMs * GRACE_SHARE)),
    emit: emitter(listeners),
  });
  return { run, tally };
}

/** Who hears the events of a drain. */
export const listenersOf = (options: {
  readonly instrumentation?: Listeners | undefined;
  readonly queue: { readonly instrumentation: Listeners | undefined };
}): readonly Instrumentation[] =>
  [options.instrumentation ?? options.queue.instrumentation ?? consoleWarnings].flat();
