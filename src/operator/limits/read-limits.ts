/** Reads the limits, overrides, throttles and pauses, with the jobs that each holds back. */
import { type Count, exactly } from "../../admin/counts/count.js";
import { countJobs } from "../../admin/counts/count-jobs-sql.js";
import { drizzleExecutor } from "../../db/executor.js";
import { hasClaimLimit, type StoredLimit } from "../../define/queue-limits.js";
import type { LimitTarget } from "../../features/limits/admin.js";
import type { StoredOverride, Subject } from "../../features/limits/overrides-sql.js";
import {
  countWaitingJobs,
  type FullKey,
  MAX_COUNTED_JOBS,
  readQueueLimits,
} from "../../features/limits/state-sql.js";
import { readQueueCounts } from "../diagnosis/queue-counts.js";
import type { ActingScope } from "../seen/read-facts.js";

/** The state of one limit key, or of a whole queue. */
export interface LimitEntry extends Subject {
  /** The limit, after its override. */
  readonly current?: StoredLimit;
  /** The override. */
  readonly limit?: StoredLimit;
  /** The end of the throttle. */
  readonly until?: Date;
  readonly pausedAt?: Date;
  readonly saturated?: FullKey;
}

export type CountedLimitEntry = LimitEntry & { readonly running?: Count; readonly waiting: Count };

export interface LimitsReading {
  /** The queues that the app defines, or that have jobs. */
  readonly queues: readonly string[];
  /** All queues that have an entry, and the limit keys with the most waiting jobs. */
  readonly entries: readonly CountedLimitEntry[];
  readonly hasMore: boolean;
}

const MAX_KEYS_LISTED = 30;
/** How many waiting jobs are counted in all limit keys together. */
const KEY_BUDGET = MAX_KEYS_LISTED * MAX_COUNTED_JOBS;

/** Prefers the app's limits to the stored ones, which workers write only when they claim. */
async function readCurrentLimits(
  { appQueue, db, tables }: ActingScope,
  queues: readonly string[],
  overrides: readonly StoredOverride[],
): Promise<readonly LimitEntry[]> {
  const inApp = Object.values(appQueue.limits ? appQueue.jobs : {}).map(({ queue }) => queue);
  const others = queues.filter((queue) => !inApp.includes(queue));
  const stored = await readQueueLimits(drizzleExecutor(db), tables, others);
  return queues.flatMap((queue) => {
    const code = appQueue.limits?.[queue];
    const set = overrides.find((each) => each.queue === queue && each.limitKey === null)?.limit;
    const perKey = code?.perKey && { ...code.perKey, ...set?.perKey };
    const current = code && hasClaimLimit(code) ? { ...code, ...set, perKey } : stored.get(queue);
    return current ? [{ queue, limitKey: null, current }] : [];
  });
}

/** Reads one entry, which {@link readLimits} may leave out. A key's `current` is its own limit. */
export async function readLimitEntry(scope: ActingScope, target: LimitTarget): Promise<LimitEntry> {
  const { admin, db } = scope;
  const { queue } = target;
  const limitKey = target.limitKey === undefined ? null : String(target.limitKey);
  // The queue's own row is listed before those of its keys.
  const overrides = await admin.listOverrides(db, { queue, limit: 1 });
  const [ofQueue] = await readCurrentLimits(scope, [queue], overrides);
  const [throttle] = await admin.listThrottles(db, { ...target, limit: 1 });
  const entry = { queue, limitKey, ...(throttle?.limitKey === limitKey && throttle) };
  if (limitKey === null)
    return { ...entry, ...ofQueue, ...overrides.find((each) => each.limitKey === null) };
  const [own] = await admin.listOverrides(db, target);
  return { ...entry, ...own, current: { ...ofQueue?.current?.perKey, ...own?.limit } };
}

export async function readLimits(scope: ActingScope): Promise<LimitsReading> {
  const { admin, appQueue, db, tables } = scope;
  const executor = drizzleExecutor(db);
  const { counts } = await countJobs(executor, tables, { limit: 1, failedLimit: 1 });
  const known = [...Object.values(appQueue.jobs), ...counts].map(({ queue }) => queue);
  const queues = [...new Set(known)].toSorted();
  const overrides = await admin.listOverrides(db);
  const saturated = await admin.listSaturatedKeys(db, { limit: 1_000 });
  const merged = new Map<string, LimitEntry>();
  for (const entry of [
    ...(await readCurrentLimits(scope, queues, overrides)),
    ...(await admin.listPausedQueues(db)).map((each) => ({ ...each, limitKey: null })),
    ...saturated.map((each) => ({ queue: each.queue, limitKey: each.key, saturated: each })),
    ...(await admin.listThrottles(db)),
    ...overrides,
  ]) {
    const target = JSON.stringify([entry.queue, entry.limitKey]);
    merged.set(target, { ...merged.get(target), ...entry });
  }
  const keys = [...merged.values()].filter(({ limitKey }) => limitKey !== null);
  const cap = Math.min(MAX_COUNTED_JOBS, Math.ceil(KEY_BUDGET / keys.length));
  const waiting = await countWaitingJobs(executor, tables, keys, cap);
  const ofKeys = keys
    .map((entry, index) => {
      const jobs = waiting[index] ?? 0;
      return { ...entry, waiting: { jobs, isAtLeast: jobs >= cap } };
    })
    .toSorted((a, b) => b.waiting.jobs - a.waiting.jobs);
  const wholeQueues = [...merged.values()].filter(({ limitKey }) => limitKey === null);
  const counted = await readQueueCounts(executor, tables, {
    queues: wholeQueues.map(({ queue }) => queue),
  });
  const ofQueues = wholeQueues.map((entry) => {
    const total = counted.queues.find(({ queue }) => queue === entry.queue);
    return { ...entry, running: total?.running ?? exactly(0), waiting: total?.due ?? exactly(0) };
  });
  const entries = [...ofQueues, ...ofKeys.slice(0, MAX_KEYS_LISTED)];
  return {
    queues,
    entries: entries.toSorted((a, b) => a.queue.localeCompare(b.queue)),
    hasMore: keys.length > MAX_KEYS_LISTED,
  };
}
