import { announceRest } from "../../queries/server/announce-rest.js";
import { workerRow } from "../../queries/server/register-worker.js";
import { namesWithWhenCancelled } from "../attempt/follow-up.js";
import type { WorkerSetup } from "../context.js";
import type { Arrivals } from "./arrivals.js";
import type { PausedQueues } from "./paused-queues.js";
import { createWakeUp, type WakeUp, type WakeUpOptions } from "./wake-up.js";

export interface WorkerWakeUpOptions
  extends Pick<WorkerSetup, "workerId" | "tables" | "jobs" | "names" | "settings">,
    Pick<
      WakeUpOptions,
      | "connection"
      | "isResting"
      | "onWake"
      | "onMessage"
      | "onChildCancelled"
      | "onCancelled"
      | "onPoll"
      | "onError"
    > {
  readonly pauses: PausedQueues;
  readonly arrivals: Arrivals;
  readonly hasFreeSlot: () => boolean;
}

/** Creates the wake-up of a worker; undefined behind a pooler, where nobody would hear anything. */
export function createWorkerWakeUp(options: WorkerWakeUpOptions): WakeUp | undefined {
  const { workerId, tables, names, settings, pauses, arrivals, hasFreeSlot } = options;
  if (settings.throughPooler === true) return undefined;
  return createWakeUp({
    ...options,
    ...workerRow(tables),
    announceRest: announceRest(tables),
    channel: tables.channel,
    registration: {
      workerId,
      served: settings.queues,
      names,
      cancelNames: namesWithWhenCancelled(options.jobs, names),
      // Enqueues of jobs that are due before its next poll notify a worker.
      pollIntervalMs: settings.databaseSleepMs ?? settings.pollIntervalMs,
    },
    openQueues: pauses.open,
    onPaused: pauses.learn,
    wantsNotifications: () => !arrivals.isFrequent() && hasFreeSlot(),
    arrivalsAreFrequent: arrivals.isFrequent,
  });
}
