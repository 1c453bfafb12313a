import { destinationOf } from "../db/destination.js";
import type { PgExecutor } from "../db/executor.js";
import { limitsClaims, type QueueLimits } from "../define/queue-limits.js";
import type { NewJob } from "../row/insert.js";
import { LOOK_HOLDS_MS } from "./new-job.js";

/**
 * Remembers for a tenth of a second that no worker was idle, so that enqueues need not look for one
 * to wake.
 *
 * To look costs a quarter of an enqueue without a key. While jobs come often, all workers are busy
 * (ADR 0007).
 */
export interface IdleWorkerCache {
  /** Whether another enqueue of a job like this one has just found no idle worker. */
  foundNone(job: NewJob): boolean;
  /** Notes that an enqueue that was called at that time found no idle worker. */
  rememberNone(job: NewJob, calledAt: Instant): void;
}

/**
 * A moment on two clocks: the first one stands still while the machine sleeps, the second one can
 * be set.
 */
export interface Instant {
  readonly monotonicMs: number;
  readonly dateMs: number;
}

export const instant = (): Instant => ({ monotonicMs: performance.now(), dateMs: Date.now() });

/** Whether that moment was less than a tenth of a second ago. */
export function isRecent({ monotonicMs, dateMs }: Instant): boolean {
  const now = instant();
  return isShort(now.monotonicMs - monotonicMs) && isShort(now.dateMs - dateMs);
}

const isShort = (ms: number): boolean => ms >= 0 && ms < LOOK_HOLDS_MS;

/** The cache is emptied when it reaches this size: an app may have a queue for each customer. */
const MOST_ENTRIES = 1_000;

/**
 * Creates a cache for each database of an app.
 *
 * If it is not known which database an enqueue reaches, its cache is empty.
 *
 * @param limits The queues that have a limit.
 */
export function createIdleWorkerCaches(limits: QueueLimits): (db: PgExecutor) => IdleWorkerCache {
  const caches = new WeakMap<object, IdleWorkerCache>();
  return (db) => {
    const database = destinationOf(db);
    if (database === undefined) return createCache(limits);
    const cache = caches.get(database) ?? createCache(limits);
    caches.set(database, cache);
    return cache;
  };
}

function createCache(limits: QueueLimits): IdleWorkerCache {
  const foundNoneAt = new Map<string, Instant>();
  const keyOf = ({ queue, name }: NewJob): string => `${queue}\0${name}`;
  /**
   * Jobs for which the cache does not count. A job that may have to wait for another job is not
   * found by a frequent poll. A job that is due later has other workers to wake.
   */
  const isSpecial = ({ orderingKey, runAt, delayMs, queue }: NewJob): boolean =>
    orderingKey !== null || runAt !== null || delayMs > 0 || limitsClaims(limits[queue]);
  return {
    foundNone(job) {
      const at = foundNoneAt.get(keyOf(job));
      return at !== undefined && isRecent(at) && !isSpecial(job);
    },
    rememberNone(job, calledAt) {
      if (foundNoneAt.size >= MOST_ENTRIES) foundNoneAt.clear();
      foundNoneAt.set(keyOf(job), calledAt);
    },
  };
}
