import { setTimeout as sleep } from "node:timers/promises";
import type { Retention } from "drizzle-queue/worker";
import { setTiming } from "../support/timing.js";
import type { App } from "./app.js";
import { tenants } from "./observer.js";
import {
  formatJobs,
  readUnfinishedJobs,
  runnableJobs,
  type UnfinishedJob,
} from "./unfinished-jobs.js";

/** Runs a scenario's jobs with workers, drains or the test kit. */
export interface Runner {
  /** Runs jobs until the runner finds no more work, and returns the unfinished jobs. */
  runUntilIdle(): Promise<readonly UnfinishedJob[]>;
  /** Deletes rows that are past their retention. */
  prune(): Promise<void>;
  close(): Promise<void>;
}

const CONCURRENCY = 4;
/** Long enough that exceeding it indicates a bug. */
const IDLE_TIMEOUT_MS = 20_000;

const QUEUE_CONCURRENCY: Readonly<Record<string, number>> = { default: 2, payments: 1 };

/** The options of one worker or drain. Its handlers check its own `queueConcurrency`. */
function runnerOptions(app: App, retention: Retention, hasQueueConcurrency: boolean) {
  const { queue, db, handlers, hooks, ledger } = app;
  const options = { queue, db, handlers, ...hooks, retention, concurrency: CONCURRENCY };
  if (!hasQueueConcurrency) return options;
  const running = new Map<string, number>();
  const counted = Object.entries(handlers).map(([name, handler]) => {
    const queueName = queue.jobs[name as "order"].queue;
    const max = QUEUE_CONCURRENCY[queueName];
    if (max === undefined || typeof handler !== "function") return [name, handler];
    // A suspended function never returns, so only a pause at its start is counted.
    const count = async (context: never) => {
      const now = (running.get(queueName) ?? 0) + 1;
      running.set(queueName, now);
      ledger.check("queueConcurrency is never exceeded", now <= max, `${now} jobs of ${queueName}`);
      await sleep(2);
      running.set(queueName, (running.get(queueName) ?? 0) - 1);
      return handler(context);
    };
    return [name, count];
  });
  const countedHandlers = Object.fromEntries(counted) as App["handlers"];
  return { ...options, handlers: countedHandlers, queueConcurrency: QUEUE_CONCURRENCY };
}

function createAppDrain(app: App, retention: Retention, hasQueueConcurrency: boolean) {
  const options = runnerOptions(app, retention, hasQueueConcurrency);
  return app.library.drain.createDrain({ ...options, maxDuration: { minutes: 1 } });
}

/** Two workers that run continuously, concurrently with the operator's actions. */
async function workers(
  app: App,
  retention: Retention,
  hasQueueConcurrency: boolean,
): Promise<Runner> {
  const start = async () => {
    const options = runnerOptions(app, retention, hasQueueConcurrency);
    const worker = app.library.worker.createWorker({
      ...options,
      pollInterval: { milliseconds: 50 },
    });
    await worker.start();
    return worker;
  };
  setTiming({ wedgedMs: IDLE_TIMEOUT_MS / 2 });
  const fleet = [await start(), await start()];
  return {
    async runUntilIdle() {
      const deadline = performance.now() + IDLE_TIMEOUT_MS;
      for (let polls = 1; ; polls++) {
        await sleep(40);
        for (const health of fleet.map((worker) => worker.health()))
          app.ledger.check("a running worker reports isAlive", health.isAlive, `${health.problem}`);
        const unfinished = await readUnfinishedJobs(app);
        if (runnableJobs(unfinished).length === 0 || performance.now() > deadline)
          return unfinished;
        if (polls % 15 !== 0) continue;
        // Restart a worker to trigger its once-a-minute recovery scans, which also run at startup.
        app.ledger.note(`deploy, with ${formatJobs(runnableJobs(unfinished))}`);
        await fleet.shift()?.stop();
        fleet.push(await start());
      }
    },
    prune: async () => void (await createAppDrain(app, retention, hasQueueConcurrency).now()),
    close: async () => void (await Promise.all(fleet.map((worker) => worker.stop()))),
  };
}

/** A drain that is called after each request or action, and otherwise only at its `nextDueAt`. */
async function drains(
  app: App,
  retention: Retention,
  hasQueueConcurrency: boolean,
): Promise<Runner> {
  const { ledger } = app;
  let drain = createAppDrain(app, retention, hasQueueConcurrency);

  const checkNextDueAt = (unfinished: readonly UnfinishedJob[], nextDueMs: number): void => {
    const missed = unfinished.filter(
      ({ job, waitsFor }) =>
        waitsFor === "a long delay" && Number(job.availableAt) < nextDueMs - 1_000,
    );
    ledger.check("nextDueAt is right", missed.length === 0, `it is after ${formatJobs(missed)}`);
  };

  return {
    async runUntilIdle() {
      for (let calls = 1; ; calls++) {
        const { nextDueAt } = await tenants.run("a request", () => drain.now());
        ledger.note(`  nextDueAt ${nextDueAt?.toISOString()}`);
        const nextDueMs = nextDueAt?.getTime() ?? Number.POSITIVE_INFINITY;
        const isSoon = nextDueMs < Date.now() + 5_000;
        ledger.check("nextDueAt is right", calls < 100, "the drain never becomes idle");
        if (isSoon && calls < 100) await sleep(Math.max(0, nextDueMs - Date.now()));
        else {
          const unfinished = await readUnfinishedJobs(app);
          checkNextDueAt(unfinished, nextDueMs);
          return unfinished;
        }
      }
    },
    async prune() {
      // A new drain prunes on its first call.
      drain = createAppDrain(app, retention, hasQueueConcurrency);
    },
    close: async () => {},
  };
}

/** Uses `drainJobs`, calling it again only for jobs with a short delay. Never prunes. */
async function kit(app: App): Promise<Runner> {
  const { library, queue, db, handlers, hooks } = app;
  app.limits.areEnforced = false;
  return {
    async runUntilIdle() {
      for (let calls = 1; ; calls++) {
        const options = { queue, db, handlers, ...hooks, concurrency: CONCURRENCY };
        await library.testing.drainJobs({ ...options, timeout: { milliseconds: IDLE_TIMEOUT_MS } });
        const unfinished = await readUnfinishedJobs(app);
        if (calls === 100 || !unfinished.some(({ waitsFor }) => waitsFor === "a short delay"))
          return unfinished;
      }
    },
    prune: async () => {},
    close: async () => {},
  };
}

export const RUNNERS = { workers, drains, kit };
