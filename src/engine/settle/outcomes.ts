/** The buffer of unwritten outcomes, and the loop that writes them. */
import type { Emit } from "../../base/events.js";
import {
  createRetryBackoff,
  monotonicMs,
  timing,
  type WakeableTimer,
  withJitter,
} from "../../base/time.js";
import { mayHaveBeenSent } from "../../db/connections/connection.js";
import { isServerError } from "../../db/errors/sql-errors.js";
import type { Outcome } from "../attempt/outcome.js";
import type { LeasedJob } from "../lease/leased-job.js";
import { type OutcomeWriteOptions, toSettleItem } from "./outcome-mapping.js";
import {
  createOutcomeRetrier,
  filterStillOwned,
  INITIAL_LOCK_RETRY_MS,
  type OutcomeBatch,
  type PendingOutcome,
  serializedLength,
} from "./rejected-outcomes.js";
import type { SettleItem, SettleResult, UnsettledReason } from "./sql.js";

/**
 * Buffers outcomes while a statement is in flight, so that they are written in batches.
 *
 * Invariant: an outcome is written under its attempt's lease version or not at all. It leaves the
 * buffer only once it is written, the job no longer belongs to the attempt, or the server has
 * rejected it permanently.
 */
export type OutcomeBuffer = ReturnType<typeof createOutcomeBuffer>;

/** How long an outcome waits for its batch to fill while other handlers are running. */
const BATCH_WINDOW_MS = 2;
const MAX_BATCH_SIZE = 1_000;
/** The size limit of a batch, in characters. The last outcome added may exceed it. */
const MAX_BATCH_CHARS = 4_000_000;
/**
 * Claims stop at this many unwritten outcomes, since the server is rejecting them or cannot keep
 * up.
 */
const MAX_PENDING_OUTCOMES = 10_000;
/** Claims also stop once the buffered outcomes and their jobs have this many characters. */
const MAX_BUFFERED_CHARS = 32_000_000;
/** The maximum retry delay for an outcome whose row is locked. */
const MAX_LOCK_RETRY_MS = 1_000;

export interface OutcomeBufferOptions extends OutcomeWriteOptions {
  /**
   * Whether other jobs are running or about to start. If so, an outcome waits to be batched with
   * theirs.
   */
  readonly hasJobs: () => boolean;
  /**
   * Whether the queue has a free slot. If so, a claim is expected soon, and outcomes may wait to be
   * written in the same statement as that claim.
   */
  readonly hasFreeSlot: (queue: string) => boolean;
  /** Called once the outcome is written. */
  readonly onSettled: (leased: LeasedJob, outcome: Outcome) => void;
  /** Called when the outcome is discarded, normally because another attempt owns the job. */
  readonly onDiscarded: (leased: LeasedJob) => void;
  readonly emit: Emit;
}

export function createOutcomeBuffer(options: OutcomeBufferOptions) {
  const { hasJobs, hasFreeSlot, onSettled, onDiscarded } = options;
  let buffered: PendingOutcome[] = [];
  let bufferedChars = 0;
  let bufferedSinceMs = 0;
  /**
   * The queue of a completed job that has an ordering key and whose outcome is still buffered. The
   * next job with that key can be claimed from this queue.
   */
  let successorQueue: string | undefined;
  /** Outcomes to write again later, because another transaction had locked their jobs' rows. */
  let locked: PendingOutcome[] = [];
  let rejectedUntilMs = 0;

  const setBuffered = (entries: PendingOutcome[]): void => {
    buffered = entries;
    bufferedChars = entries.reduce((sum, entry) => sum + retainedChars(entry), 0);
  };

  /**
   * Reports that an outcome was written. A job completed by `commit` is skipped, since it was
   * reported when it entered the buffer.
   */
  const reportSettled = ({ leased, outcome }: PendingOutcome): void => {
    if (outcome.kind !== "committed") onSettled(leased, outcome);
  };
  const reportDiscarded = ({ leased, outcome }: PendingOutcome): void => {
    if (outcome.kind !== "committed") onDiscarded(leased);
  };

  const rejected = createOutcomeRetrier({
    ...options,
    onDiscarded: reportDiscarded,
    onRejected: () => void (rejectedUntilMs = monotonicMs() + timing.wedgedMs),
  });

  /**
   * Handles a row that was already settled or deleted: by this attempt's commit, by an earlier send
   * whose response was lost, or by an operator.
   */
  const handleAlreadySettled = (entry: PendingOutcome): void => {
    const { commit, isDone } = entry.leased;
    // The job is already reported as done. This outcome only had to delete its row.
    if (isDone) return;
    if (commit === "committed" || commit === "unknown")
      reportSettled({ ...entry, outcome: DONE_OUTCOME });
    else if (entry.mayAlreadyBeWritten) reportSettled(entry);
    else reportDiscarded(entry);
  };

  const applyStatus = (entry: PendingOutcome, status: UnsettledReason | undefined): void => {
    switch (status) {
      case undefined:
        return reportSettled(entry);
      case "busy":
        entry.notBeforeMs = monotonicMs() + withJitter(entry.lockRetryMs);
        entry.lockRetryMs = Math.min(2 * entry.lockRetryMs, MAX_LOCK_RETRY_MS);
        return void locked.push(entry);
      case "settled":
      case "gone":
        return handleAlreadySettled(entry);
      case "lost":
        return reportDiscarded(entry);
      case "was_cancelled":
        return handleAlreadySettled(entry.mayAlreadyBeWritten ? toCancelledOutcome(entry) : entry);
      case "cancelled":
        return reportSettled(toCancelledOutcome(entry));
      case "failed":
        return reportSettled(toFailedOutcome(entry));
    }
  };

  /**
   * The time until which outcomes wait to be written in the next claim's statement. The wait is
   * limited because a claim may hang.
   */
  const awaitsClaimUntilMs = (): number => bufferedSinceMs + timing.successorMs;

  const batchDueMs = (): number => {
    if (buffered.length === 0) return Infinity;
    if (buffered.length >= MAX_BATCH_SIZE) return 0;
    if (successorQueue !== undefined && hasFreeSlot(successorQueue)) return awaitsClaimUntilMs();
    return hasJobs() ? bufferedSinceMs + BATCH_WINDOW_MS : 0;
  };

  /** When the next batch of outcomes should be written, on the local clock. */
  const nextMs = (): number =>
    Math.min(rejected.nextMs(), batchDueMs(), ...locked.map(({ notBeforeMs }) => notBeforeMs));

  /** Removes and returns as many outcomes as fit in one statement. */
  const takeBatch = (nowMs: number): OutcomeBatch | undefined => {
    const batch: PendingOutcome[] = [];
    const later: PendingOutcome[] = [];
    /**
     * Results are keyed by job id, so two attempts at the same job must go in separate statements.
     */
    const ids = new Set<number>();
    let length = 0;
    const due = locked.filter(({ notBeforeMs }) => notBeforeMs <= nowMs);
    for (const entry of filterStillOwned([...due, ...buffered])) {
      const { id } = entry.leased.job;
      if (batch.length < MAX_BATCH_SIZE && length < MAX_BATCH_CHARS && !ids.has(id)) {
        batch.push(entry);
        ids.add(id);
        length += serializedLength(entry);
      } else later.push(entry);
    }
    locked = filterStillOwned(locked.filter(({ notBeforeMs }) => notBeforeMs > nowMs));
    setBuffered(later);
    successorQueue = undefined;
    return batch.length > 0 ? batch : undefined;
  };

  const size = (): number => buffered.length + locked.length + rejected.size();

  return {
    add(leased: LeasedJob, outcome: Outcome): void {
      if (outcome.kind === "committed") onSettled(leased, outcome);
      const item = toSettleItem(leased, outcome, options);
      if (item === undefined) return;
      if (buffered.length === 0) bufferedSinceMs = monotonicMs();
      successorQueue ??= item.freedOrderingKey?.queue;
      const entry: PendingOutcome = {
        leased,
        outcome,
        item,
        mayAlreadyBeWritten: false,
        isFallback: false,
        needsManualFix: false,
        lockRetryMs: INITIAL_LOCK_RETRY_MS,
        notBeforeMs: 0,
      };
      buffered.push(entry);
      bufferedChars += retainedChars(entry);
    },
    /** Removes and returns the next batch, if one is due. */
    take(nowMs: number): OutcomeBatch | undefined {
      const isolated = rejected.take(nowMs);
      return isolated !== undefined || nowMs < nextMs() ? isolated : takeBatch(nowMs);
    },
    /**
     * Removes and returns outcomes to write in a claim's statement. Undefined if the retry of a
     * failed write is due, since that goes first.
     */
    takeForClaim: (nowMs: number): OutcomeBatch | undefined =>
      nowMs < rejected.nextMs() ? takeBatch(nowMs) : undefined,
    /**
     * The queue, if any, to claim from now, so that one statement can both complete a job and claim
     * the next job with the same ordering key.
     */
    queueToClaimNow: (nowMs: number): string | undefined =>
      nowMs < awaitsClaimUntilMs() ? successorQueue : undefined,
    nextMs,
    onResult(batch: OutcomeBatch, unsettled: ReadonlyMap<number, UnsettledReason>): void {
      rejectedUntilMs = 0;
      for (const entry of batch) applyStatus(entry, unsettled.get(entry.leased.job.id));
      // An outcome that a broken trigger had blocked has succeeded, so retry the others.
      if (batch.some(({ needsManualFix }) => needsManualFix))
        setBuffered([...buffered, ...rejected.takeAwaitingFix()]);
    },
    /**
     * Puts back the outcomes of a failed statement.
     *
     * @returns True to continue without a backoff, because the batch was split or the bad outcome
     * isolated.
     */
    onError(batch: OutcomeBatch, error: unknown): boolean {
      const resume = rejected.add(batch, error);
      if (resume !== "unrelated") return resume === "now";
      const isResponseLost = mayHaveBeenSent(error) && !isServerError(error);
      for (const entry of batch) entry.mayAlreadyBeWritten ||= isResponseLost;
      setBuffered([...batch, ...buffered]);
      return false;
    },
    /**
     * At shutdown, immediately retries the outcomes that were postponed by a lock or a broken
     * trigger.
     */
    retryNow(): void {
      rejected.retryNow();
      for (const entry of locked)
        Object.assign(entry, { notBeforeMs: 0, lockRetryMs: INITIAL_LOCK_RETRY_MS });
    },
    size,
    /** Whether a full batch is buffered. */
    hasFullBatch: (): boolean => buffered.length >= MAX_BATCH_SIZE,
    /**
     * Whether claims should stop (backpressure). Unwritten outcomes use memory, and their jobs run
     * again after a crash.
     */
    isFull: (): boolean => size() >= MAX_PENDING_OUTCOMES || bufferedChars >= MAX_BUFFERED_CHARS,
    /**
     * Whether the server rejected an outcome in the last `timing.wedgedMs` and has accepted none
     * since.
     */
    hasRecentRejection: (): boolean => monotonicMs() < rejectedUntilMs,
  };
}

/** An unwritten outcome also keeps its job's payload in memory. */
const retainedChars = (entry: PendingOutcome): number =>
  entry.leased.job.length + serializedLength(entry);

const DONE_OUTCOME: Outcome = { kind: "done", result: null, by: "handler" };

/** A cancel request overrides the attempt's own outcome. Any error is preserved. */
const toCancelledOutcome = (entry: PendingOutcome): PendingOutcome => {
  const error = "error" in entry.outcome ? entry.outcome.error : undefined;
  return { ...entry, outcome: { kind: "cancel", ...(error !== undefined && { error }) } };
};

/**
 * Fails a job instead of returning it to the queue. Used once no worker has been able to read its
 * payload for a day.
 */
const toFailedOutcome = (entry: PendingOutcome): PendingOutcome => {
  if (entry.outcome.kind !== "release") return entry;
  return { ...entry, outcome: { kind: "fail", error: entry.outcome.error } };
};

export type SendOutcomes = (items: readonly SettleItem[]) => Promise<SettleResult>;

export interface SettleLoopOptions {
  /** Woken when there may be an outcome to write. */
  readonly timer: WakeableTimer;
  readonly outcomes: OutcomeBuffer;
  readonly send: SendOutcomes;
  /**
   * Called after a batch of outcomes is written. The write may have requeued jobs or enqueued
   * `whenFailed` jobs.
   */
  readonly onSettled: (items: readonly SettleItem[], settled: SettleResult) => void;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/**
 * Creates the loop that writes outcomes, one statement at a time, concurrently with the claim loop.
 */
export function createSettleLoop(options: SettleLoopOptions) {
  const { timer, outcomes } = options;
  const backoff = createRetryBackoff();
  /**
   * `isSending` is true while this loop is writing outcomes. `isPiggybacking` is true while a claim
   * statement is writing them instead.
   */
  let isSending = false;
  let isPiggybacking = false;
  /** The number of finished statements, including failed ones. */
  let statements = 0;
  let isFinishing = false;
  let isStopped = false;

  const settle = async (batch: OutcomeBatch, send: SendOutcomes): Promise<void> => {
    const items = batch.map(({ item }) => item);
    try {
      const settled = await send(items);
      backoff.reset();
      outcomes.onResult(batch, settled.unsettled);
      options.onSettled(items, settled);
    } catch (error) {
      if (!outcomes.onError(batch, error)) options.onError(error, backoff.recordError());
    }
    statements += 1;
  };

  /** Sends one batch, or sleeps until one is due. */
  const iterate = async (): Promise<void> => {
    if (isPiggybacking && !outcomes.hasFullBatch()) return timer.sleep(Infinity);
    const nowMs = monotonicMs();
    if (nowMs < backoff.untilMs()) return timer.sleep(backoff.untilMs() - nowMs);
    const batch = outcomes.take(nowMs);
    if (batch === undefined) return timer.sleep(outcomes.nextMs() - nowMs);
    isSending = true;
    await settle(batch, options.send);
    isSending = false;
  };

  const canPiggyback = (nowMs: number): boolean =>
    !isPiggybacking && isSending === outcomes.hasFullBatch() && nowMs >= backoff.untilMs();

  /** At shutdown, retries all postponed outcomes immediately. */
  const retryNow = (): void => {
    outcomes.retryNow();
    timer.wake();
  };

  return {
    /**
     * Runs until `finish` has been called and every outcome is written, or until `end` is called.
     */
    async run(): Promise<void> {
      const isDone = (): boolean => isFinishing && outcomes.size() === 0 && !isPiggybacking;
      while (!isStopped && !isDone()) await iterate();
    },
    /**
     * Passes buffered outcomes to `send`, which writes them in a claim's statement. If this loop is
     * already writing, it does so only when a full batch has piled up.
     */
    piggybackOutcomes(send: SendOutcomes): void {
      const nowMs = monotonicMs();
      const batch = canPiggyback(nowMs) ? outcomes.takeForClaim(nowMs) : undefined;
      if (batch === undefined) return;
      isPiggybacking = true;
      void settle(batch, send).then(() => {
        isPiggybacking = false;
        timer.wake();
      });
    },
    /**
     * The queue, if any, whose next claim should also write the buffered outcomes. Undefined while
     * outcomes cannot be added to a claim's statement.
     */
    queueToClaimNow: (nowMs: number): string | undefined =>
      canPiggyback(nowMs) ? outcomes.queueToClaimNow(nowMs) : undefined,
    /**
     * Returns the sequence number of the write that is due or in flight, or undefined if there is
     * none. The health check uses it to detect a stuck write.
     */
    pending: (): number | undefined =>
      isSending || isPiggybacking || outcomes.nextMs() <= monotonicMs() ? statements : undefined,
    retryNow,
    finish(): void {
      isFinishing = true;
      retryNow();
    },
    /** Stops the loop after its current statement returns. */
    end(): void {
      isStopped = true;
      timer.wake();
    },
  };
}
