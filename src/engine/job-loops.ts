/**
 * Connects a worker's claim loop and settle loop to the attempt lifecycle and the feature hooks.
 */
import { monotonicMs } from "../base/time.js";
import { createClaimLoop, createClaimSender } from "./claim/loop.js";
import { findOrphanedLeases } from "./claim/orphaned-leases.js";
import { type ClaimRequest, firstQueue } from "./claim/request.js";
import type { ClaimResult } from "./claim/result.js";
import type { ClaimStrategies } from "./claim/strategies.js";
import type { LoopTimers, RejectedJobs, WorkerContext, WorkerFeature } from "./context.js";
import type { AttemptLifecycle } from "./lease/lifecycle.js";
import type { LeaseRenewer } from "./lease/renewal.js";
import type { PausedQueues } from "./listen/arrivals.js";
import { isRelease, minRequeueDelayMs, RELEASE_SETTLEMENT } from "./settle/outcome-mapping.js";
import { createSettleLoop } from "./settle/outcomes.js";
import { createOutcomeWriter, type FeatureSql } from "./settle/sql.js";

/**
 * The claim loop and the settle loop. They are independent, except that the outcome of a job with
 * an ordering key waits to be sent with the next claim.
 */
export type JobLoops = ReturnType<typeof createJobLoops>;

interface JobLoopsDeps {
  readonly strategies: ClaimStrategies;
  readonly timers: LoopTimers;
  readonly lifecycle: AttemptLifecycle;
  readonly leaseKeeper: LeaseRenewer;
  readonly featureSql: FeatureSql;
}

export function createJobLoops(
  context: WorkerContext,
  features: readonly WorkerFeature[],
  { strategies, timers, lifecycle, leaseKeeper, featureSql }: JobLoopsDeps,
) {
  const { workerId, tables, connectionFor, leasedJobs, loops } = context;
  const { processedKeysMs } = context.settings.retention;
  const settle = createOutcomeWriter(tables, featureSql, processedKeysMs);
  let running: Promise<unknown> = Promise.resolve();
  let hasEnded = false;
  let lastClaimMs: number | undefined;
  /** The names of the statements whose latest execution failed. */
  const failingStatements = new Set<string>();
  // Errors after shutdown are not reported, because `worker.stopped` must be the last event.
  const onError = (statement: string, error: unknown, retryInMs: number): void => {
    failingStatements.add(statement);
    if (!hasEnded) context.connections.reportError(statement, error, retryInMs);
  };

  /** Releases the unstarted jobs that are newly paused, and claims the resumed ones. */
  const updatePauses = (...args: Parameters<PausedQueues["update"]>): void => {
    const { hasPaused, hasResumed } = context.pauses.update(...args);
    if (hasPaused) lifecycle.releasePaused();
    // Claims have already read past the jobs of a paused name, and past the prefetched jobs that a
    // pause has returned to their queue. So search the queues from their start.
    if (hasResumed) loops.requestFullScan();
  };

  const settleLoop = createSettleLoop({
    timer: timers.settle,
    outcomes: lifecycle.outcomes,
    send: (items) => settle(connectionFor("short"), items),
    onSettled(items, settled) {
      failingStatements.delete("settle");
      for (const feature of features) feature.afterSettle?.(settled);
      const settlements = items.map(({ settlement }) => settlement);
      if (settlements.some(isRelease)) strategies.requestFullScan();
      // Schedule a claim for when a sleeping or retried job is due again. Other workers get that
      // time from their claim results.
      loops.claimAt(monotonicMs() + minRequeueDelayMs(settlements));
    },
    onError: (error, retryInMs) => onError("settle", error, retryInMs),
  });

  const sendClaim = createClaimSender({
    tables,
    featureSql,
    processedKeysMs,
    connectionFor,
    settle,
    piggybackOutcomes: settleLoop.piggybackOutcomes,
    emitTiming: context.emitClaimTiming,
    adjustForOutcomes: (request, items) =>
      features.reduce((claim, hooks) => hooks.claimWithOutcomes?.(claim, items) ?? claim, request),
    onError,
  });
  const send = (request: ClaimRequest): Promise<() => ClaimResult> =>
    sendClaim(features.reduce((claim, hooks) => hooks.beforeClaim?.(claim) ?? claim, request));

  const checks = features.flatMap(({ checkClaim }) => checkClaim ?? []);
  /**
   * The jobs that a `checkClaim` hook forbade to start. They are not removed from the claim's
   * result, because the scan cursors are computed from all claimed jobs.
   */
  const rejectedByResult = new WeakMap<ClaimResult, RejectedJobs>();
  const sendAndCheck = async (request: ClaimRequest): Promise<() => ClaimResult> => {
    const result = (await send(request))();
    const rejected = await Promise.all(checks.map((check) => check(result)));
    rejectedByResult.set(result, new Map(rejected.flatMap((jobs) => [...jobs])));
    return () => result;
  };

  const claimLoop = createClaimLoop({
    timer: timers.claim,
    strategy: strategies,
    send: checks.length === 0 ? send : sendAndCheck,
    capacity: lifecycle.availableCapacity,
    queueToClaimNow: settleLoop.queueToClaimNow,
    reserve: (jobs, queue) => context.capacity.of(queue).reserve(jobs),
    onClaimed(fullResult, sentAtMs, request) {
      lastClaimMs = Date.now();
      // A poll only checks for due jobs, so its success does not prove that leasing works again.
      if (request.poll === undefined) failingStatements.delete("claim");
      const rejected = rejectedByResult.get(fullResult);
      const result = rejected ? lifecycle.omitRejectedJobs(fullResult, rejected) : fullResult;
      const claim = { request, result, sentAtMs };
      updatePauses(result, sentAtMs, strategies.getRequestQueues(request));
      // Start before any handler runs, so that the lease keeper also detects a handler that blocks
      // the event loop immediately.
      if (result.jobs.length + result.ended.length > 0) leaseKeeper.watch();
      context.arrivals.observe(result.jobs.length);
      for (const feature of features) feature.afterClaim?.(claim);
      const jobs = lifecycle.accept(result, sentAtMs, firstQueue(request));
      for (const feature of features) feature.beforeRun?.(jobs, claim);
      lifecycle.queueForSlots(jobs, request.free, firstQueue(request));
    },
    orphanedLeases: {
      tasks: context.tasks,
      find(pairs, claimSize, kind) {
        const claim = { workerId, pairs, claimSize, leasedIds: leasedJobs.ids(), kind };
        return findOrphanedLeases(connectionFor("slow"), tables, claim);
      },
      isKnownToWorker: leasedJobs.has,
      async release(attempts) {
        const release = { settlement: RELEASE_SETTLEMENT, recordsIdempotencyKey: false };
        const items = attempts.map((attempt) => ({ ...attempt, ...release }));
        await settle(connectionFor("short"), items);
        strategies.requestFullScan();
      },
    },
    onError,
  });

  return {
    start(): void {
      // The settle loop exits last, because it must release the jobs of the final claim.
      running = Promise.all([claimLoop.run().then(settleLoop.finish), settleLoop.run()]);
    },
    /**
     * Input for the health check: when a claim last succeeded (epoch milliseconds), and the
     * sequence numbers of the pending statements.
     */
    progress: () => ({
      lastClaimMs,
      pendingClaim: claimLoop.pending(),
      pendingSettle: settleLoop.pending(),
      failingStatements: failingStatements as ReadonlySet<string>,
      areOutcomesRejected: lifecycle.outcomes.hasRecentRejection(),
    }),
    updatePauses,
    wake: claimLoop.wake,
    claimed: claimLoop.claimed,
    isPolling: claimLoop.isPolling,
    awaitInFlightClaims: claimLoop.awaitInFlightClaims,
    /** Stops claiming. Resolves when all outcomes have been written. */
    finish(): Promise<unknown> {
      claimLoop.finish();
      settleLoop.retryNow();
      return running;
    },
    /** Exits both loops as soon as their in-flight statements return. */
    end(): void {
      hasEnded = true;
      claimLoop.end();
      settleLoop.end();
    },
  };
}
