/**
 * Starts or unblocks the next job of an ordering key, by the first mechanism that applies:
 *
 * 1. The statement that completes a job also leases the next one (`successors.ts`).
 * 2. A background task unblocks the next job as soon as the previous one finishes in this worker.
 * 3. The same task periodically searches all ordering keys. This catches jobs that were committed
 *    too late for the first two mechanisms.
 */
import { sanitizeError } from "../../base/sanitize-error.js";
import { monotonicMs, withJitter } from "../../base/time.js";
import type { Executor } from "../../db/executor.js";
import { originalJobName } from "../../define/earlier-names.js";
import type { JobDefinition } from "../../define/job-definition.js";
import { usesCustomOrdering } from "../../define/order-rules.js";
import { KeyOrderQueryError } from "../../engine/claim/request.js";
import type { ClaimedJob } from "../../engine/claim/result.js";
import type { RejectedJobs, WorkerContext, WorkerFeature } from "../../engine/context.js";
import {
  JOB_REPLACED_NOTICE,
  type KeyRange,
  type OrderingKey,
  toRestartKey,
} from "../../row/heads.js";
import { checkOrder, createUnblocker, UNBLOCK_TASK, type WorkerScanState } from "./sql.js";
import { nextOrderedJobHooks, type ResultWithSuccessors } from "./successors.js";

interface OrderingWorker extends WorkerFeature {
  /** Unblocks the key's next job, unless an earlier job is still unfinished. */
  readonly unblock: (key: OrderingKey) => void;
}

/** Cancels the jobs in `keys` or `range` that a newer job with the same key has replaced. */
type CancelSuperseded = (
  executor: Executor,
  keys: readonly OrderingKey[],
  range?: KeyRange,
) => Promise<void>;

/**
 * A worker that uses ordering keys searches them all for jobs to unblock once per this many poll
 * intervals. With `cancelsRunning`, it searches every poll interval.
 */
const POLLS_BETWEEN_SEARCHES = 10;
/** Stands in for a drain's poll interval, since ten of its polls may outlast a call. */
const DRAIN_POLL_MS = 200;
/**
 * How often a worker whose jobs have no `orderingKey` searches for jobs to unblock. A deploy may
 * have removed that option while jobs were still blocked.
 */
const FALLBACK_SEARCH_INTERVAL_MS = 60_000;
const KEYS_PER_STATEMENT = 1_000;
/**
 * Delay before a second try at unblocking an ordering key, whose next job may not have been
 * committed at the first try.
 */
const UNBLOCK_RETRY_MS = 200;
/**
 * After skipping a locked key, search again after this fraction of the usual interval, because the
 * locking transaction may roll back.
 */
const RETRY_INTERVAL_FACTOR = 0.1;
/**
 * If a search of the ordering keys unblocks few jobs, the next one waits this many times as long as
 * it took.
 */
const SEARCH_COOLDOWN_FACTOR = 9;
const MIN_SEARCH_COOLDOWN_MS = 50;

/** The ordering keys for one statement: those whose job just finished, and those being retried. */
type KeysToUnblock = Readonly<Record<"finished" | "retried", readonly OrderingKey[]>>;

const NO_KEYS: KeysToUnblock = { finished: [], retried: [] };

/**
 * Registers the background task that unblocks ordering keys.
 *
 * @param cancelSuperseded Cancels jobs that a newer job with the same key has replaced. If set, it
 * runs before each unblock statement, and the task searches all keys once per poll interval.
 */
export function orderingWorker(
  context: WorkerContext,
  cancelSuperseded: CancelSuperseded | undefined,
  unblocker = createUnblocker(context.tables, usesCustomOrdering(context.jobs)),
): OrderingWorker {
  const { jobs, names, connectionFor, loops, capacity } = context;
  const served = names.map((name) => jobs[name]);
  const usesOrderingKeys = served.some(
    (job) => (job?.orderingKey ?? job?.debounce) !== undefined || job?.keepKeyMs === 0,
  );
  const pollMs = context.drain ? DRAIN_POLL_MS : context.settings.pollIntervalMs;
  const intervalMs = usesOrderingKeys
    ? pollMs * (cancelSuperseded ? 1 : POLLS_BETWEEN_SEARCHES)
    : FALLBACK_SEARCH_INTERVAL_MS;
  /**
   * The ordering keys to unblock now. The map's key is the id of the job that finished, if known.
   */
  let keys = new Map<number | string, OrderingKey>();
  /** The ordering keys to try unblocking a second time, sorted by `dueMs`. */
  const retries: { readonly key: OrderingKey; readonly dueMs: number }[] = [];
  /**
   * The last ordering key read by the paginated search for blocked jobs. Null on the first page.
   */
  let cursor: OrderingKey | null = null;
  const isIdle = context.drain?.isTaskIdle(UNBLOCK_TASK);
  let searchAtMs = isIdle ? monotonicMs() + intervalMs : 0;
  /** The minimum delay between this search for blocked jobs and the next. */
  let pauseMs = 0;
  let cooldownEndMs = 0;
  let hasJustSearched = false;
  /**
   * True during an on-demand search for blocked ordering keys, which does not pause between pages.
   */
  let isUrgent = false;

  const addKey = (key: OrderingKey): void => void keys.set(`${key.queue}\0${key.key}`, key);

  /**
   * Describes where in the queue to place unblocked jobs: two full claims past the position where
   * this worker resumes reading. One claim may be in flight, and another may be sent before the
   * jobs become visible.
   */
  const claimState = (): WorkerScanState => {
    const offsets = capacity.map((pool) => 2 * pool.maxClaimSize());
    const byQueue = context.settings.queues.map((queue) => [queue, offsets.of(queue)] as const);
    return {
      queueCursors: loops.pairs(),
      names,
      cursorOffset: Math.max(...offsets.all),
      cursorOffsetByQueue: Object.fromEntries(byQueue),
    };
  };

  const takeDueRetries = (nowMs: number): readonly OrderingKey[] => {
    const due = retries.findIndex(({ dueMs }) => dueMs > nowMs);
    const count = Math.min(KEYS_PER_STATEMENT, due < 0 ? retries.length : due);
    return retries.splice(0, count).map(({ key }) => key);
  };

  const takeKeys = (nowMs: number): KeysToUnblock => {
    const retried = takeDueRetries(nowMs);
    const finished = [...keys.values()].slice(0, KEYS_PER_STATEMENT - retried.length);
    keys = new Map([...keys].slice(finished.length));
    return { finished, retried };
  };

  /**
   * Unblocks each key's next job. A key that has none yet is retried once, in case an enqueue is
   * about to commit. After that, the periodic search finds the job.
   */
  const unblockBatch = async ({ finished, retried }: KeysToUnblock): Promise<void> => {
    const batch = [...finished, ...retried];
    if (cancelSuperseded) await cancelSuperseded(connectionFor("slow"), batch);
    const result = await unblocker.unblockKeys(connectionFor("slow"), batch, claimState());
    if (result.unblocked > 0) loops.claimAt(monotonicMs());
    const firstTries = new Set(finished);
    const dueMs = monotonicMs() + UNBLOCK_RETRY_MS;
    for (const key of result.retryKeys) if (firstTries.has(key)) retries.push({ key, dueMs });
  };

  /**
   * The pause after searching one page of ordering keys for jobs to unblock. There is none if most
   * keys needed unblocking, as after a bulk import.
   */
  const cooldownMs = (scanned: number, unblocked: number, tookMs: number): number =>
    unblocked > scanned / 2 || isUrgent
      ? 0
      : Math.max(MIN_SEARCH_COOLDOWN_MS, tookMs * SEARCH_COOLDOWN_FACTOR);

  const search = async (): Promise<void> => {
    const sentAtMs = monotonicMs();
    // Reset before the query, so that a wake-up during this search triggers another one.
    if (cursor === null) pauseMs = withJitter(intervalMs);
    const range = { after: cursor, limit: KEYS_PER_STATEMENT };
    if (cancelSuperseded) await cancelSuperseded(connectionFor("slow"), [], range);
    const page = await unblocker.search(connectionFor("slow"), range, claimState());
    const { scannedKeys, unblocked, lockedKeys, next } = page;
    const nowMs = monotonicMs();
    cursor = next;
    if (next === null) isUrgent = false;
    if (lockedKeys > 0) pauseMs = Math.min(pauseMs, withJitter(intervalMs * RETRY_INTERVAL_FACTOR));
    cooldownEndMs = nowMs + cooldownMs(scannedKeys, unblocked, nowMs - sentAtMs);
    searchAtMs = next === null ? Math.max(cooldownEndMs, nowMs + pauseMs) : cooldownEndMs;
    if (unblocked > 0) loops.claimAt(monotonicMs());
  };

  /**
   * Runs one statement that unblocks ordering keys, if one is due. Returns the milliseconds until
   * it should be called again.
   */
  const sendNext = async (markBusy: () => void): Promise<number> => {
    const nowMs = monotonicMs();
    const isSearchDue = nowMs >= searchAtMs || isUrgent;
    // Alternate between two kinds of work, so that neither starves: searching all ordering keys,
    // and unblocking the keys whose jobs are known to have finished.
    const { finished, retried } = isSearchDue && !hasJustSearched ? NO_KEYS : takeKeys(nowMs);
    if (finished.length > 0) markBusy();
    const hasKeys = finished.length + retried.length > 0;
    hasJustSearched = isSearchDue && !hasKeys;
    if (hasJustSearched) await search();
    else if (!hasKeys) return Math.min(searchAtMs, retries[0]?.dueMs ?? Infinity) - nowMs;
    else
      await unblockBatch({ finished, retried }).catch((error: unknown) => {
        [...finished, ...retried].forEach(addKey);
        throw error;
      });
    return 0;
  };

  const { wake } = context.tasks.add({
    name: UNBLOCK_TASK,
    pollsForWork: true,
    run({ isRequested, markBusy }) {
      if (isRequested) {
        isUrgent = true;
        cursor = null;
      }
      return sendNext(markBusy);
    },
    hasWork: () => keys.size > 0 || isUrgent,
    async flush() {
      // Unblock the pending keys now, or their jobs would wait for another worker's search.
      if (keys.size > 0) await unblockBatch(takeKeys(monotonicMs()));
    },
  });

  /**
   * Requests an early search for ordering keys to unblock, because a job may have finished in
   * another process. The minimum pause between searches still applies.
   */
  const searchSoon = (): void => {
    if (!usesOrderingKeys) return;
    pauseMs = 0;
    searchAtMs = Math.min(searchAtMs, cooldownEndMs);
    wake();
  };

  return {
    ...(usesOrderingKeys && nextOrderedJobHooks(context, (id) => keys.delete(id))),
    unblock(key) {
      addKey(key);
      wake();
    },
    ...(usesCustomOrdering(jobs) && { checkClaim: (result) => checkClaim(context, result) }),
    afterJobEnd(job) {
      const { id, queue } = job;
      const key = job.orderingKey ?? findRestartKey(jobs[job.name], job);
      if (key === null) return;
      keys.set(id, { queue, key });
      wake();
    },
    onWake: searchSoon,
    onNotification(payload) {
      if (cancelSuperseded && payload === JOB_REPLACED_NOTICE) searchSoon();
    },
  };
}

/**
 * The ordering key that a restart may have given a job since its claim. The outcome cannot rule that
 * out, since a job can finish before its worker learns of the cancel.
 */
const findRestartKey = (
  definition: JobDefinition | undefined,
  { name, idempotencyKey }: ClaimedJob,
): string | null =>
  definition?.keepKeyMs === 0 && idempotencyKey !== null
    ? toRestartKey(idempotencyKey, originalJobName(definition, name))
    : null;

/**
 * Finds claimed jobs that would overtake an earlier or failed job of their ordering key. They are
 * blocked again, or cancelled if that was requested (ADR 0020).
 */
async function checkClaim(
  { tables, connectionFor }: WorkerContext,
  { jobs, successors }: ResultWithSuccessors,
): Promise<RejectedJobs> {
  // Skip jobs that were leased by the statement that completed the previous job of their ordering
  // key. That statement has already checked their order.
  const chosen = new Set(successors?.map(({ id }) => id));
  const ordered = jobs.filter(({ id, orderingKey }) => orderingKey !== null && !chosen.has(id));
  if (ordered.length === 0) return new Map();
  const checked = checkOrder(connectionFor("short"), tables, ordered);
  const { mayStart, cancelled } = await checked.catch((cause: unknown) => {
    const message = `The order of claimed jobs could not be checked: ${sanitizeError(cause).message}`;
    throw new KeyOrderQueryError(message, { cause });
  });
  const rejected = ordered.filter(({ id }) => !mayStart.has(id));
  return new Map(rejected.map((job) => [job, cancelled.has(job.id) ? "cancel" : "release"]));
}
