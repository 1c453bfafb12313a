import type { IdleWorker } from "../../fleet/watch-idle.js";
import type { AttemptEntry, IdleUsageEntry } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { maxObjectCounts } from "../../programs/memory-usage.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

/**
 * An idle worker polls once a second for jobs, for each of the two queues with per-key limits, and
 * for messages. It polls for user schedules every five seconds.
 */
const MAX_STATEMENTS_PER_MINUTE = 267;

/** Pruning and wake-up statements sent once a minute. All may fall within a short observation. */
const MAINTENANCE_STATEMENTS = 13;
const MAINTENANCE_PATTERN =
  /^(find_old_|find_unserved_jobs|read_key_limits|read_retention|prune_|expire_deleted_keys|recover_lost_wake_ups)/;

/**
 * Tolerance for a short observation: a poll on its boundary, and infrequent statements such as the
 * worker's heartbeat. A worker in a busy loop would send hundreds.
 */
const STATEMENT_TOLERANCE = 6;

/**
 * An idle worker has 3 sockets and up to 9 timers. The limits allow for a reconnect in progress.
 */
const MAX_RESOURCES: Readonly<Record<string, number>> = { TCPSocketWrap: 6, Timeout: 10 };

/**
 * One-time heap growth, excluding code: pools, lazily loaded modules and V8's type feedback.
 * Measured at 2.4 to 3.2 MB at level T0. This is too coarse to detect a leak from a few hundred
 * jobs, so objects are counted too.
 */
const WARM_UP_BYTES = 4_000_000;
/** Allows 1 MB of heap growth per 100,000 jobs. A leaked job would retain at least 1 kB. */
const BYTES_PER_JOB = 10;

/** Invariant I15: an idle worker sends few statements and has leaked no memory. */
export function checkIdleWorkers({ facts, attempts }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "I15",
    `an idle worker sends at most ${MAX_STATEMENTS_PER_MINUTE} statements a minute, and retains no memory for finished jobs`,
  );
  const usageByProcess = new Map(
    attempts.flatMap((entry) => (entry.what === "rest" ? [[entry.who, entry] as const] : [])),
  );
  const stuck = new Map(attempts.flatMap(stuckHandlers));
  for (const worker of facts.idle) {
    const { who } = worker;
    for (const violation of [
      ...findExcessStatements(worker, attempts.filter((entry) => hasPruned(who, entry)).length),
      ...findLeaks(who, usageByProcess.get(who), stuck.get(who) ?? 0),
    ])
      check.record(violation);
  }
  return check.verdict();
}

/** Reads from a `handler.stuck` event how many handlers kept running after their abort. */
function stuckHandlers(entry: AttemptEntry): (readonly [string, number])[] {
  if (entry.what !== "event") return [];
  const { type, stuck } = entry.event as { readonly type?: unknown; readonly stuck?: unknown };
  return type === "handler.stuck" ? [[entry.who, Number(stuck)]] : [];
}

const hasPruned = (who: string, entry: AttemptEntry): boolean =>
  entry.what === "event" &&
  entry.who === who &&
  (entry.event as { readonly type?: unknown }).type === "jobs.pruned";

type Violations = readonly (string | false)[];

/** @param batches Number of batches that the worker pruned. Each allows two extra statements. */
function findExcessStatements(
  { who, spanMs, statements, onJobs, byLabel }: IdleWorker,
  batches: number,
): Violations {
  const maintenanceCount = Object.entries(byLabel)
    .filter(([label]) => MAINTENANCE_PATTERN.test(label))
    .reduce((sum, [, count]) => sum + count, 0);
  const max =
    (spanMs / 60_000) * (MAX_STATEMENTS_PER_MINUTE - MAINTENANCE_STATEMENTS) +
    STATEMENT_TOLERANCE +
    Math.min(maintenanceCount, MAINTENANCE_STATEMENTS + 2 * batches);
  const details = `in ${(spanMs / 1_000).toFixed(1)} s while idle: ${JSON.stringify(byLabel)}`;
  return [
    statements > max && `${who} sent ${statements} statements ${details}`,
    onJobs > max && `${who} queried the jobs table ${onJobs} times ${details}`,
    // A worker always polls, so a count of zero means that the observation failed.
    onJobs === 0 && `${who} did not poll for jobs ${details}`,
  ];
}

function findLeaks(who: string, usage: IdleUsageEntry | undefined, stuck: number): Violations {
  if (usage === undefined) return [`${who} did not report its memory usage`];
  const { starts, heapBytes, firstHeapBytes, resources, objects } = usage;
  const after = `after ${starts} attempts`;
  const tooMany = (
    found: Readonly<Record<string, number>>,
    max: Readonly<Record<string, number>>,
  ) =>
    Object.entries(max).map(([name, bound]): string | false => {
      const count = found[name] ?? 0;
      return count > bound && `${who} retains ${count} instances of ${name} ${after}`;
    });
  const gained = heapBytes - firstHeapBytes;
  return [
    ...tooMany(resources, MAX_RESOURCES),
    ...tooMany(objects, maxObjectCounts(stuck)),
    gained > WARM_UP_BYTES + starts * BYTES_PER_JOB &&
      `${who} grew its heap by ${gained} bytes ${after}`,
  ];
}
