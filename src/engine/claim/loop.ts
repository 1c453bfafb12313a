/**
 * The loop in which a worker claims jobs. A `ClaimStrategy` decides what to claim and when. Where
 * possible, the same statement also writes the outcomes of finished jobs.
 */

import type { EmitClaimTiming } from "../../base/instrumentation.js";
import { createRetryBackoff, monotonicMs, type WakeableTimer } from "../../base/time.js";
import type { Connection } from "../../db/connections/connection.js";
import { isServerError } from "../../db/errors/sql-errors.js";
import type { Executor } from "../../db/executor.js";
import { runFragments, type SqlFragment } from "../../db/statements/compose.js";
import type { TableNames } from "../../db/table-names.js";
import { BATCH_PREFETCH_RULE } from "../../features/batches/sql.js";
import type { StatementKind } from "../connections.js";
import type { NotifiedJob } from "../listen/arrivals.js";
import type { SendOutcomes } from "../settle/outcomes.js";
import {
  buildSettleFragment,
  type FeatureSql,
  readSettleResult,
  type SettleItem,
  type WriteOutcomes,
} from "../settle/sql.js";
import { createOrphanReleaser, type OrphanedLeaseDeps } from "./orphaned-leases.js";
import { pollQueues } from "./poll-sql.js";
import {
  CAPACITY_PARAMS_SQL,
  type CapacityOf,
  type ClaimKind,
  type ClaimRequest,
  type ClaimSqlParts,
  DEFAULT_PREFETCH_RULE,
  firstQueue,
  isResponseLost,
  toClaimError,
} from "./request.js";
import { type ClaimResult, parseClaimResult } from "./result.js";
import { RECOVERY_SCAN_CLAIM } from "./scan-sql.js";
import { BULK_CLAIM, claimById, claimValues, PLAIN_CLAIM } from "./sql.js";
import type { ClaimStrategies } from "./strategies.js";
import { getClaimStatement, timeClaim } from "./timing.js";

export interface ClaimLoopOptions {
  /** Woken when capacity may have become free, or there is a new reason to claim. */
  readonly timer: WakeableTimer;
  readonly strategy: Omit<ClaimStrategies, "getRequestQueues" | "onCapacityFreed" | "add">;
  readonly send: SendClaim;
  /** The worker's free capacity. Zero during shutdown. */
  readonly capacity: CapacityOf;
  /**
   * Returns a queue to claim from immediately, if a job with an ordering key has just finished in
   * it. One statement can then complete that job and claim the key's next job.
   */
  readonly queueToClaimNow: (nowMs: number) => string | undefined;
  /** Reserves capacity for this number of jobs, and returns a function that releases it. */
  readonly reserve: (jobs: number, queue: string | undefined) => () => void;
  /** Receives the jobs of a claim that was sent at `sentAtMs`. */
  readonly onClaimed: (result: ClaimResult, sentAtMs: number, request: ClaimRequest) => void;
  readonly orphanedLeases: OrphanedLeaseDeps;
  readonly onError: (statement: string, error: unknown, retryInMs: number) => void;
}

/**
 * Creates the loop that claims jobs for a worker.
 *
 * Invariant: each claim reserves capacity for every job it may return, until the worker has
 * received those jobs or the claim fails. Any number of claims can therefore be in flight without
 * coordination.
 *
 * Claims are sequential, with two exceptions. The loop does not wait for a slow search for expired
 * leases. And if more jobs are due, it sends the next claim before parsing the previous result.
 */
export function createClaimLoop(options: ClaimLoopOptions) {
  const { timer, strategy } = options;
  const backoff = createRetryBackoff();
  /** Resolves once the worker has received the jobs of all claims that are now in flight. */
  const awaitInFlightClaims = async (): Promise<void> => void (await Promise.all(inFlight));
  const orphanedLeases = createOrphanReleaser({
    ...options.orphanedLeases,
    awaitInFlightClaims,
    onAllReleased: timer.wake,
    onError: (error, retryInMs) => options.onError("release strays", error, retryInMs),
  });
  /** Claims that have been sent, and whose jobs the worker has not yet received. */
  const inFlight = new Set<Promise<void>>();
  /**
   * Resolves once the worker has received the jobs of the latest claim. A search for expired leases
   * that runs in the background does not count as the latest claim.
   */
  let lastClaim = Promise.resolve();
  /**
   * A slow claim that is running in the background. It searches for expired leases, and for jobs
   * that were missed because their enqueue committed late. Set only if it left some free slots for
   * other claims.
   */
  let slowScan: Promise<void> | undefined;
  let notifiedJobs: NotifiedJob[] = [];
  let lastRequest: ClaimRequest | undefined;
  let claims = 0;
  let claimedJobs = 0;
  let isFinishing = false;
  let isStopped = false;

  /**
   * Returns how many jobs the next claim may take. While a slow claim (`slowScan`) is still in
   * flight, prefetching stops, to keep slots free for its jobs. Jobs suspected of crashing workers
   * are skipped too, because the slow claim may return one.
   */
  const capacity: CapacityOf = (queue) =>
    slowScan === undefined
      ? options.capacity(queue)
      : {
          ...options.capacity(queue),
          prefetch: 0,
          prefetchChoices: undefined,
          skipsPoisonJobs: true,
        };

  const handleError = (request: ClaimRequest, error: unknown, sentAtMs: number): void => {
    strategy.onError(request, toClaimError(error, sentAtMs, monotonicMs()));
    if (isResponseLost(error) && request.poll === undefined) orphanedLeases.add(request);
    options.onError("claim", error, backoff.recordError());
  };

  const handleResult = (request: ClaimRequest, result: ClaimResult, sentAtMs: number): void => {
    const nowMs = monotonicMs();
    // Cap the server-reported duration at the round-trip time, in case the server's clock jumped.
    // An inflated value would delay the next search for expired leases.
    const tookMs = Math.min(result.tookMs, nowMs - sentAtMs);
    strategy.onResult(request, { ...result, tookMs }, nowMs);
    claimedJobs += result.jobs.length + result.ended.length;
    options.onClaimed(result, sentAtMs, request);
  };

  /** Awaits the response to a claim that was just sent, and passes its jobs to the worker. */
  const awaitResult = async (request: ClaimRequest, response: ClaimResponse): Promise<void> => {
    const sentAtMs = monotonicMs();
    const releaseCapacity = options.reserve(request.free + request.prefetch, firstQueue(request));
    try {
      const read = await response;
      if (request.poll === undefined) backoff.reset();
      // Let the next claim be sent first: parsing takes a fifth of a claim's time (ADR 0011).
      if (defersResultParsing(request)) await nextImmediate();
      const result = read();
      releaseCapacity();
      handleResult(request, result, sentAtMs);
    } catch (error) {
      releaseCapacity();
      handleError(request, error, sentAtMs);
    }
  };

  const claim = (request: ClaimRequest) => {
    const response = options.send(request);
    lastRequest = request;
    // Pause for one event loop iteration after the response, so that short handlers can finish. The
    // next claim then refills their slots and writes their outcomes. The pause is scheduled before
    // the handlers start, so that this loop resumes before the loop that writes outcomes.
    const shouldYield = request.hasBacklog && request.blocksNextClaim === true;
    const yielded = shouldYield ? response.then(nextImmediate, () => undefined) : undefined;
    const registered = awaitResult(request, response).then(() => {
      inFlight.delete(registered);
      claims += 1;
      if (registered === slowScan) slowScan = undefined;
      timer.wake();
    });
    inFlight.add(registered);
    return { response, yielded, registered };
  };

  /**
   * Claims the jobs whose ids arrived by NOTIFY. It sends the claim directly, because waking the
   * claim loop would add half a millisecond (ADR 0007).
   */
  const claimNotifiedJobs = (): void => {
    const jobs = notifiedJobs;
    notifiedJobs = [];
    const nowMs = monotonicMs();
    const isIdle = inFlight.size === 0 && nowMs >= backoff.untilMs();
    const request = isIdle ? strategy.nextClaimById(jobs, nowMs, capacity) : undefined;
    if (request !== undefined) return void claim(request);
    for (const { queue } of jobs) strategy.wake(queue);
    timer.wake();
  };

  /** Sends one claim, or sleeps until one is due. */
  const iterate = async (): Promise<void> => {
    const nowMs = monotonicMs();
    if (nowMs < backoff.untilMs()) return timer.sleep(backoff.untilMs() - nowMs);
    const awaited = options.queueToClaimNow(nowMs);
    if (awaited !== undefined) strategy.claimAt(nowMs, awaited);
    const request = strategy.next(nowMs, capacity);
    if (request === undefined) return timer.sleep(strategy.nextMs(capacity) - nowMs);
    const available = capacity(firstQueue(request));
    // Before searching for expired leases, wait until the worker has received the previous claim's
    // jobs. Otherwise a delayed search could mistake them for abandoned jobs.
    if (request.scan !== undefined) await lastClaim;
    const { response, yielded, registered } = claim(request);
    if (request.scan?.isExpectedSlow === true) {
      // Setting `slowScan` stops other claims from prefetching. Leave it unset if this slow claim
      // reserved every free slot, because they could then take no jobs at all.
      if (request.free < available.free) slowScan = registered;
      return;
    }
    lastClaim = registered;
    await (defersResultParsing(request) ? response.catch(() => registered) : registered);
    if (yielded !== undefined) await yielded;
  };

  return {
    /** Runs until `finish` has been called and no claim is in flight, or until `end` is called. */
    async run(): Promise<void> {
      while (!isStopped && !(isFinishing && inFlight.size === 0 && orphanedLeases.isEmpty()))
        await iterate();
    },
    awaitInFlightClaims,
    /** Whether only a check for due jobs can be in flight, which returns none. */
    isPolling: (): boolean =>
      lastRequest?.poll !== undefined && inFlight.size <= 1 && slowScan === undefined,
    /**
     * Tells the loop that `job` was enqueued. Omit `job` if the ids of the new jobs are unknown.
     */
    wake(job?: NotifiedJob): void {
      if (job === undefined) {
        strategy.wake();
        return timer.wake();
      }
      notifiedJobs.push(job);
      // A transaction's notifications arrive in one socket read, so the microtask batches them into
      // one claim.
      if (notifiedJobs.length === 1) queueMicrotask(claimNotifiedJobs);
    },
    finish(): void {
      isFinishing = true;
      timer.wake();
    },
    /** Stops the loop after its current claim returns. */
    end(): void {
      isStopped = true;
      timer.wake();
    },
    /**
     * Returns how many claims have ended, successfully or not, and how many jobs they returned.
     * That includes jobs that a claim failed or cancelled because their lease had expired.
     */
    claimed: (): { claims: number; jobs: number } => ({ claims, jobs: claimedJobs }),
    /**
     * Returns the sequence number of the claim that is due or in flight, or undefined if there is
     * none. The health check uses it to notice that claiming is stuck.
     */
    pending: (): number | undefined =>
      inFlight.size > 0 || strategy.nextMs(capacity) <= monotonicMs() ? claims : undefined,
  };
}

const nextImmediate = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve));

/** Whether the next claim is sent before this claim's result is parsed. */
const defersResultParsing = ({ hasBacklog, scan, blocksNextClaim }: ClaimRequest): boolean =>
  hasBacklog && scan === undefined && blocksNextClaim !== true;

interface ClaimSenderOptions {
  readonly tables: TableNames;
  readonly featureSql: FeatureSql;
  readonly processedKeysMs: number | null;
  readonly settle: WriteOutcomes;
  readonly emitTiming?: EmitClaimTiming;
  /** Chooses the connection for a statement. */
  readonly connectionFor: (kind: StatementKind) => Connection;
  /**
   * Passes any unwritten outcomes of finished jobs to `send`, so that they can be written in the
   * same statement as a claim.
   */
  readonly piggybackOutcomes: (send: SendOutcomes) => void;
  /**
   * Adjusts a claim that is sent in the same statement as these job outcomes, for example to also
   * claim the next job of a completed job's ordering key. If the statement fails, the original
   * claim is resent.
   */
  readonly adjustForOutcomes: (request: ClaimRequest, items: readonly SettleItem[]) => ClaimRequest;
  readonly onError: (statement: string, error: unknown, retryInMs: number) => void;
}

/** Resolves to a function that parses the result, which is slow for large claims. */
export type ClaimResponse = Promise<() => ClaimResult>;

export type SendClaim = (request: ClaimRequest) => ClaimResponse;

/**
 * Creates the function that sends claims, piggybacking pending outcomes on them. Statement count
 * dominates the cost: a statement costs the server as much as many jobs do (ADR 0011).
 *
 * If the server rejects the combined statement, the claim and the outcomes are resent separately,
 * so that they fail independently.
 */
export function createClaimSender(options: ClaimSenderOptions): SendClaim {
  const { tables, featureSql, processedKeysMs, settle, connectionFor, piggybackOutcomes } = options;
  /** While this is false, job outcomes are not combined with a claim, which might fail again. */
  let lastClaimSucceeded = true;

  const sendAlone = (connection: Connection, request: ClaimRequest): ClaimResponse =>
    timeClaim(
      options.emitTiming,
      getClaimStatement(request),
      claimJobs(connection, tables, request),
    );

  const sendCombined = async (
    connection: Connection,
    items: readonly SettleItem[],
    request: ClaimRequest,
  ) => {
    try {
      const extendedRequest = options.adjustForOutcomes(request, items);
      const settleSql = buildSettleFragment(items, featureSql, processedKeysMs);
      const claimSql = buildClaimFragment(extendedRequest, tables);
      const response = runFragments(connection, tables, [settleSql, claimSql]);
      const readRows = await timeClaim(options.emitTiming, "settle_and_claim", response);
      // Defer parsing until the next claim has been sent.
      const settled = nextImmediate().then(() => readSettleResult(readRows()));
      const claimed = (): ClaimResult => parseClaimResult(readRows(), request);
      if (extendedRequest === request) return { settled, claimed };
      // Delay the claim's result, so that `job.done` is emitted before the next job with the same
      // ordering key starts.
      return { settled, claimed: nextImmediate().then(() => claimed) };
    } catch (error) {
      if (!isServerError(error)) throw error;
      const settled = settle(connection, items).then((result) => {
        // Writing the job outcomes without the claim succeeded. Report the error of the statement
        // that combined the two, since it is not thrown to any caller.
        options.onError("settle", error, 0);
        return result;
      });
      return { settled, claimed: sendAlone(connection, request) };
    }
  };

  return async (request) => {
    const connection = connectionFor(getStatementKind(request));
    let claimed: ClaimResponse | undefined;
    if (lastClaimSucceeded && canAlsoWriteOutcomes(request))
      piggybackOutcomes((items) => {
        const result = sendCombined(connection, items, request);
        claimed = result.then((results) => results.claimed);
        return result.then((results) => results.settled);
      });
    try {
      const read = await (claimed ?? sendAlone(connection, request));
      lastClaimSucceeded = true;
      return read;
    } catch (error) {
      lastClaimSucceeded = false;
      throw error;
    }
  };
}

function getStatementKind({ scan, ids }: ClaimRequest): StatementKind {
  if (scan?.isExpectedSlow === true) return "slow";
  return ids.length > 0 ? "background" : "short";
}

/**
 * Whether this claim's statement may also write the outcomes of finished jobs. False if it reads
 * the whole queue, which can be slow. Also false if it claims by id, only checks for due jobs, or
 * sets `skipsOutcomeWrites`.
 */
const canAlsoWriteOutcomes = ({ scan, ids, poll, skipsOutcomeWrites }: ClaimRequest): boolean =>
  scan?.lookbackMs !== null &&
  ids.length === 0 &&
  poll === undefined &&
  skipsOutcomeWrites !== true;

/**
 * Sends the statement for a request. A poll only checks for due jobs, a request with `ids` claims
 * those jobs, and any other request claims the next due jobs.
 */
export async function claimJobs(
  executor: Executor,
  tables: TableNames,
  request: ClaimRequest,
): Promise<() => ClaimResult> {
  if (request.poll !== undefined) return pollQueues(executor, tables, request.poll, request.names);
  if (request.ids.length > 0) return claimById(executor, tables, request);
  const readRows = await runFragments(executor, tables, [buildClaimFragment(request, tables)]);
  return () => parseClaimResult(readRows(), request);
}

/** Builds the claim's CTEs and parameters, which can share a statement with other fragments. */
export function buildClaimFragment(request: ClaimRequest, tables: TableNames): SqlFragment {
  const all = [chooseClaimKind(request), ...(request.extensions ?? [])];
  return {
    name: all.map(({ name }) => name).join("_") + (request.batchSizes ? "_batched" : ""),
    label: request.scan === undefined ? "claim" : "scan",
    text: () => all.flatMap(({ ctes }) => ctes?.(buildClaimShape(request)) ?? []).join(", "),
    results: () => all.flatMap(({ results = [] }) => results),
    values: Object.assign(claimValues(request, tables), ...all.map(({ values }) => values)),
  };
}

/**
 * The minimum number of jobs to prefetch for which `BULK_CLAIM` is used. That statement saves time
 * by not cleaning up dead index entries. Small claims gain nothing: at 24 jobs per claim it was no
 * faster, and the indexes grew to 6.2 MB instead of 3.7 MB.
 */
const MIN_BULK_PREFETCH = 100;

function chooseClaimKind({ kind, scan, free, prefetch, hasBacklog }: ClaimRequest): ClaimKind {
  if (kind !== undefined) return kind;
  if (scan !== undefined) return RECOVERY_SCAN_CLAIM;
  // A bulk claim returns all jobs in one string, which must not get too large. The payload budget
  // ignores small payloads and contexts, and `free` can be 10,000, so require `free <= prefetch`.
  return hasBacklog && prefetch >= MIN_BULK_PREFETCH && free <= prefetch ? BULK_CLAIM : PLAIN_CLAIM;
}

const buildClaimShape = ({ extensions = [], batchSizes }: ClaimRequest): ClaimSqlParts => ({
  capacity: CAPACITY_PARAMS_SQL,
  filter: extensions.map(({ filter = "" }) => filter).join(""),
  recoveryFilter: extensions.map(({ recoveryFilter = "" }) => recoveryFilter).join(""),
  prefetch: batchSizes
    ? BATCH_PREFETCH_RULE
    : (extensions.find(({ prefetch }) => prefetch)?.prefetch ?? DEFAULT_PREFETCH_RULE),
  extraReturning: "",
});
