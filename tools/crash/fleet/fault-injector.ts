import { once } from "node:events";
import type { PostgresServer } from "../../../test/support/postgres-server.js";
import type { Fault, FaultAction, FaultPlan } from "../plan/fault.js";
import type { Proxy } from "../proxy/proxy.js";
import type { Fleet } from "./fleet.js";
import {
  createNetworkFaultInjector,
  isNetworkAction,
  type NetworkAction,
} from "./network-faults.js";
import {
  applyHostileSettings,
  cancelOneJob,
  exhaustConnections,
  holdSnapshot,
  requeueOneJob,
  terminateSessions,
  turnReadOnly,
} from "./server-faults.js";

/** Injects the faults of a plan. */
export interface FaultInjector {
  /** Resolves when every fault has been injected or given up, and server restarts have finished. */
  run(): Promise<void>;
  /** Ends all faults that are still active. */
  heal(): Promise<void>;
  /** The faults injected so far. */
  log(): readonly InjectedFault[];
  /** When the server accepted connections again after each restart, in epoch milliseconds. */
  restarted(): readonly number[];
}

export interface InjectedFault extends Fault {
  /** Milliseconds since 1970. */
  readonly struckAtMs: number;
}

export interface FaultInjectorOptions {
  readonly plan: FaultPlan;
  readonly fleet: Fleet;
  readonly proxy: Proxy;
  readonly server: PostgresServer;
  readonly startedOnClock: number;
  /** Time after the start of the run at which pending faults are given up. */
  readonly untilMs: number;
  /** Gives up pending faults before `untilMs`. */
  readonly signal: AbortSignal;
}

/** Retry delay for a fault whose target process or connection does not exist at the moment. */
const RETRY_DELAY_MS = 100;
/** Pause between simulated operator calls (cancel, requeue), however many are pending. */
const OPERATOR_INTERVAL_MS = 250;

/** Faults that degrade the server for a period. */
const TIMED_SERVER_FAULTS = {
  "read-only": turnReadOnly,
  "role-settings": applyHostileSettings,
  "held-snapshot": holdSnapshot,
  crowd: exhaustConnections,
} as const;

type TimedServerFault = Extract<FaultAction, { kind: keyof typeof TIMED_SERVER_FAULTS }>;

const isTimedServerFault = (action: FaultAction): action is TimedServerFault =>
  action.kind in TIMED_SERVER_FAULTS;

type NonNetworkAction = Exclude<FaultAction, NetworkAction>;

export function createFaultInjector(options: FaultInjectorOptions): FaultInjector {
  const { plan, fleet, proxy, server } = options;
  const log: InjectedFault[] = [];
  const restartedAtMs: number[] = [];
  const healings = new Map<() => unknown, NodeJS.Timeout>();
  const healingsBegun: Promise<void>[] = [];
  let restarts: Promise<void> = Promise.resolve();
  let operator: Promise<unknown> = Promise.resolve();
  const elapsedMs = (): number => performance.now() - options.startedOnClock;
  const isOver = (): boolean => options.signal.aborted || elapsedMs() >= options.untilMs;
  const givenUp = once(options.signal, "abort");

  /** Calls `end` after `ms` or on `heal()`, whichever comes first. */
  const scheduleHeal = (ms: number, end: () => unknown): void => {
    const timer = setTimeout(() => {
      healings.delete(end);
      healingsBegun.push(retryUntilServerIsUp(end));
    }, ms);
    healings.set(end, timer);
  };

  const injectNetworkFault = createNetworkFaultInjector(proxy, scheduleHeal);

  const restart = (downMs: number): true => {
    restarts = restarts.then(async () => {
      await server.stop("immediate");
      await pauseFor(downMs);
      await server.start();
      restartedAtMs.push(Date.now());
    });
    return true;
  };

  const term = ({ slot, times, downMs }: Extract<FaultAction, { kind: "term" }>): boolean => {
    if (!fleet.signal(slot, "SIGTERM", downMs)) return false;
    if (times === 2) setTimeout(() => fleet.signal(slot, "SIGTERM"), 30);
    return true;
  };

  const pause = ({ slot, ms }: Extract<FaultAction, { kind: "pause" }>): boolean => {
    if (!fleet.signal(slot, "SIGSTOP")) return false;
    scheduleHeal(ms, () => fleet.signal(slot, "SIGCONT"));
    return true;
  };

  const onServer = async (
    ms: number,
    begin: (url: string) => Promise<() => Promise<void>>,
  ): Promise<boolean> => {
    const end = await begin(server.url);
    scheduleHeal(ms, end);
    return true;
  };

  const operate = (act: () => Promise<boolean>): Promise<boolean> => {
    const result = operator.then(() => !isOver() && act());
    operator = result
      .catch(() => false)
      .then(() => (isOver() ? undefined : pauseFor(OPERATOR_INTERVAL_MS)));
    return result;
  };

  const injectOtherFault = (action: NonNetworkAction): boolean | Promise<boolean> => {
    if (isTimedServerFault(action)) return onServer(action.ms, TIMED_SERVER_FAULTS[action.kind]);
    switch (action.kind) {
      case "kill":
        return fleet.signal(action.slot, "SIGKILL", action.downMs);
      case "term":
        return term(action);
      case "pause":
        return pause(action);
      case "restart":
        return restart(action.downMs);
      case "terminate":
        return terminateSessions(server.url, action.sessions);
      case "cancel":
        return operate(() => cancelOneJob(server.url, action));
      case "requeue":
        return operate(() => requeueOneJob(server.url));
    }
  };

  /** @returns Whether the fault was injected. */
  const tryInject = async (action: FaultAction): Promise<boolean> => {
    try {
      return await (isNetworkAction(action)
        ? injectNetworkFault(action)
        : injectOtherFault(action));
    } catch {
      // The server is down. The caller retries.
      return false;
    }
  };

  const injectWhenDue = async (fault: Fault): Promise<void> => {
    await Promise.race([pauseFor(fault.atMs - elapsedMs()), givenUp]);
    while (!isOver()) {
      if (await tryInject(fault.action)) {
        log.push({ ...fault, struckAtMs: Date.now() });
        return;
      }
      await pauseFor(RETRY_DELAY_MS);
    }
  };

  return {
    async run() {
      await Promise.all(plan.faults.map(injectWhenDue));
      await restarts;
    },
    async heal() {
      await restarts;
      for (const [end, timer] of healings) {
        clearTimeout(timer);
        await retryUntilServerIsUp(end);
      }
      healings.clear();
      await Promise.all(healingsBegun);
    },
    log: () => log,
    restarted: () => restartedAtMs,
  };
}

/** How long to retry ending a fault while the server is restarting or out of connections. */
const HEAL_TIMEOUT_MS = 30_000;

/** Ends a fault, with retries because another fault may have made the server unavailable. */
async function retryUntilServerIsUp(end: () => unknown): Promise<void> {
  for (const untilMs = performance.now() + HEAL_TIMEOUT_MS; ; await pauseFor(RETRY_DELAY_MS)) {
    try {
      await end();
      return;
    } catch (error) {
      if (performance.now() > untilMs) throw error;
    }
  }
}

const pauseFor = (ms: number): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve, Math.max(0, ms)));
