import { join } from "node:path";
import process from "node:process";
import type { Instrumentation } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import { timing } from "../../../src/base/time.js";
import type { AttemptEntry } from "../ledger/entries.js";
import { openJsonLog } from "../ledger/json-log.js";
import { getDoneRetention } from "../plan/retention.js";
import { createHandlers } from "./handlers.js";
import { createCrashQueue } from "./jobs.js";
import { heapBytes, measureMemoryUsage, saveHeapIfTooMany } from "./memory-usage.js";
import { runNaiveQueue } from "./naive-queue.js";
import {
  isStatementInFlight,
  openPool,
  openPostgresJs,
  POSTGRES_JS_SLOT,
  type ProcessConfig,
} from "./process-setup.js";

/** Events that are too frequent to log. */
const FREQUENT_EVENTS = new Set(["job.claimed", "job.started", "job.done", "leases.renewed"]);

/** Runs a worker until the process is stopped or killed. */
export async function runWorker(config: ProcessConfig): Promise<void> {
  const { level, folder, who, index, contender } = config;
  const journal = openJsonLog<AttemptEntry>(join(folder, `attempts-w${index}.jsonl`));
  const pools = openPools(config);
  const queue = createCrashQueue(level);
  const versions = new Map<number, number>();
  let starts = 0;
  let stuck = 0;
  const handlers = createHandlers({
    queue,
    outside: pools.outside,
    journal,
    who,
    leaseMs: level.leaseMs,
    getLeaseVersion(jobId) {
      starts += 1;
      const version = versions.get(jobId) ?? -1;
      // Otherwise the harness itself would leak memory per job.
      versions.delete(jobId);
      return version;
    },
  });
  const firstHeapBytes = heapBytes();
  // The harness requests a memory report after observing the idle worker.
  process.on("SIGUSR2", function reportMemoryUsage(): void {
    // An in-flight statement retains 20 to 40 promises, which would look like a leak.
    if (isStatementInFlight()) return void setTimeout(reportMemoryUsage, 5);
    const usage = measureMemoryUsage();
    // The naive queue leaks on purpose.
    if (contender !== "naive") saveHeapIfTooMany(usage, stuck, join(folder, `${who}.heapsnapshot`));
    journal.write({ what: "rest", who, starts, firstHeapBytes, ...usage });
  });
  if (contender === "naive") {
    // The naive queue has no graceful shutdown.
    process.on("SIGTERM", () => process.exit(0));
    journal.write({ what: "ready", who });
    // The naive queue retries poison jobs forever, which would randomly kill workers in the idle
    // check.
    const { poison: _, ...safeHandlers } = handlers;
    // The naive queue does not support batches.
    const naive = { ...safeHandlers, batched: handlers.effect };
    return runNaiveQueue(pools, { who, slots: level.concurrency, handlers: naive, versions });
  }
  const instrumentation: Instrumentation = {
    event(event) {
      if (event.type === "job.started") versions.set(event.jobId, event.leaseVersion);
      if (event.type === "handler.stuck") stuck = event.stuck;
      if (!FREQUENT_EVENTS.has(event.type)) journal.write({ what: "event", who, event });
    },
  };
  if (level.name === "point") {
    // Force cursor scans, as an old snapshot would, so that their crash point is reached.
    timing.slowCursorScanMs = 0;
    // On a busy machine a claim may exceed the default 100 ms, and would then never start the next
    // job of an ordering key.
    timing.successorMs = level.leaseMs / 2;
  }
  const isOnPostgresJs = level.name === "point" && `w${index}` === POSTGRES_JS_SLOT;
  const worker = createWorker({
    queue,
    db: isOnPostgresJs ? await openPostgresJs(config) : pools.db,
    concurrency: level.concurrency,
    retention: { done: getDoneRetention(index) },
    // A fault makes SERIALIZABLE the default. Crash points have no such fault, and must reach the
    // statement that checks the default.
    isolationLevel: level.name === "point" ? undefined : "read committed",
    instrumentation,
    handlers,
  });
  const stop = (): void => void stopWorker(worker, [pools.pool, pools.outside]);
  process.on("SIGTERM", stop);
  journal.write({ what: "ready", who });
  await worker.start();
}

/** Opens the app's pool and a second pool for the handlers' external effects. */
function openPools(config: ProcessConfig) {
  const { pool, db } = openPool(config, {
    name: "app",
    max: config.level.concurrency,
    // No timeout: the library itself must recover from a `commit` that gets no response.
    queryTimeoutMs: 0,
  });
  const { pool: outside } = openPool(config, {
    name: "app outside",
    max: 3,
    queryTimeoutMs: 5_000,
  });
  // The library does not manage this pool, so handle errors on checked-out clients here.
  outside.on("connect", (client) => client.on("error", () => undefined));
  return { pool, db, outside };
}

/** Stops the worker, closes the pools and exits. A second call waits for the same shutdown. */
async function stopWorker(
  worker: Pick<Worker, "stop">,
  pools: readonly { end(): Promise<void>; readonly ending: boolean }[],
): Promise<void> {
  await worker.stop({ gracePeriod: { seconds: 1 } });
  const ended = Promise.all(pools.filter((pool) => !pool.ending).map((pool) => pool.end()));
  // An app connection may hang on a network fault, which must not count as a slow shutdown.
  await Promise.race([ended, new Promise((resolve) => setTimeout(resolve, 500))]);
  process.exit(0);
}
