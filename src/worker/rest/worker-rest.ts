import { watchUse } from "../../drizzle/database-use.js";
import { createAlarm } from "../../time/alarm.js";
import type { WorkerSetup } from "../context.js";
import type { Duties } from "../duties.js";
import type { WakeUp } from "../listen/wake-up.js";
import type { WorkerConnections } from "../worker-connections.js";
import { nextDueOptions, type Workload } from "../workload.js";
import { createPrepareRest } from "./prepare-rest.js";
import { createRest, type Rest } from "./rest.js";

/** The parts of a worker that a rest has to ask. */
interface RestParts {
  readonly workload: Workload;
  readonly duties: Pick<Duties, "flush">;
  /** Undefined behind a pooler. */
  readonly wakeUp: WakeUp | undefined;
}

export interface WorkerRestOptions extends WorkerSetup {
  readonly connections: Pick<WorkerConnections, "main" | "listen" | "renewal" | "access">;
  /** They are made later than the rest. */
  readonly parts: () => RestParts;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** That of a worker which never rests. */
const NO_REST: Rest = {
  isResting: () => false,
  createAlarm,
  stir: () => undefined,
  start: () => undefined,
  stop: () => undefined,
};

/** Wires the rest of a worker to its parts. */
export function createWorkerRest(options: WorkerRestOptions): Rest {
  const { workerId, settings, parts, emit } = options;
  const pollMs = settings.databaseSleepMs;
  // PGlite is a part of this process.
  if (pollMs === undefined || !options.driver.hasOwnConnections) return NO_REST;
  const { main, listen, renewal, access } = options.connections;
  let unwatch = (): void => {};
  const prepare = createPrepareRest({
    ...options,
    pollMs,
    served: nextDueOptions(options, { queues: settings.queues, names: options.names }),
    workload: () => parts().workload,
    connection: () => (listen.isListening() ? listen : main),
    wakeUp: () => parts().wakeUp,
  });
  const rest = createRest({
    pollMs,
    hasWork: () => parts().workload.hasWork(),
    isReady: () => !access.isReadOnly() && parts().wakeUp?.mayAnnounceRest() !== false,
    async prepare(stirredAtMs) {
      await parts().duties.flush();
      return prepare(stirredAtMs);
    },
    onResting(forMs) {
      // Some databases stay awake as long as somebody is connected.
      if (!listen.isListening())
        for (const connection of [main, listen, renewal]) connection.renew();
      emit?.({ type: "worker.resting", workerId, forMs: Math.round(forMs) });
    },
    onAwake(by) {
      emit?.({ type: "worker.awake", workerId, by });
      options.inContext(() => parts().wakeUp?.look());
    },
    onError: options.onError,
  });
  return {
    ...rest,
    start() {
      unwatch = watchUse(options.db, rest.stir);
      rest.start();
    },
    stop() {
      unwatch();
      rest.stop();
    },
  };
}
