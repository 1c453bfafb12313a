export interface PrefetchOptions {
  readonly concurrency: number;
  readonly shortestLeaseMs: number;
}

/** Prefetch this much work: enough to hide a claim's latency without hoarding jobs. */
const PREFETCH_WINDOW_MS = 50;
/**
 * A worker refills twice per window, and even a small claim costs the server as much as a commit. So
 * between these numbers of jobs, the window is longer.
 */
const SMALL_PREFETCH = { minJobs: 4, maxJobs: 100, windowMs: 200 };
/**
 * The prefetched jobs should take at most this fraction of a lease to run, so that they start long
 * before their leases expire.
 */
const PREFETCH_LEASE_FRACTION = 0.1;
/**
 * The maximum number of jobs that one claim prefetches. Throughput on a backlog was about 5 % lower
 * at 800, 8 % lower at 600 and 20 % lower at 400.
 */
export const MAX_PREFETCH_PER_CLAIM = 1_200;
/**
 * The maximum number of prefetched jobs per slot pool. It fits a little over two full claims, so
 * that one can be in flight while another is parsed and leftover jobs run (ADR 0011).
 */
const MAX_PREFETCHED_JOBS = 2_800;
/**
 * Prefetching stops at this total size of waiting jobs, in characters. If payloads suddenly grow,
 * each claim in flight can exceed it by its payload budget (`row/payload-budget.ts`).
 */
const MAX_PREFETCHED_CHARS = 4_000_000;
/**
 * The assumed handler duration before any is measured. It is high because the fastest handlers
 * finish first, and trusting them would prefetch too many slow jobs.
 */
const ASSUMED_HANDLER_MS = 1_000;
/** The weight of the newest sample in the moving averages. */
const SMOOTHING_FACTOR = 0.1;

/** Sizes the prefetch. It starts at zero, and grows as handlers prove to be fast. */
export class PrefetchSizer {
  readonly #concurrency: number;
  readonly #maxWindowMs: number;
  #meanHandlerMs = ASSUMED_HANDLER_MS;
  #meanPayloadLength: number | undefined;
  #meanBatchSize = 1;

  constructor({ concurrency, shortestLeaseMs }: PrefetchOptions) {
    this.#concurrency = concurrency;
    this.#maxWindowMs = shortestLeaseMs * PREFETCH_LEASE_FRACTION;
  }

  /** Adds a finished handler call to the moving averages. */
  recordHandlerCall(durationMs: number, payloadLength: number, jobs = 1): void {
    // React quickly to a much slower handler, so that the worker does not hoard jobs it cannot
    // start.
    const weight = durationMs > 4 * this.#meanHandlerMs ? 0.5 : SMOOTHING_FACTOR;
    this.#meanHandlerMs += (durationMs - this.#meanHandlerMs) * weight;
    this.#meanPayloadLength ??= payloadLength;
    this.#meanPayloadLength += (payloadLength - this.#meanPayloadLength) * SMOOTHING_FACTOR;
    this.#meanBatchSize += (jobs - this.#meanBatchSize) * SMOOTHING_FACTOR;
  }

  /** Stops prefetching until the next handler finishes. */
  reset(): void {
    this.#meanHandlerMs = ASSUMED_HANDLER_MS;
    this.#meanPayloadLength = undefined;
  }

  /** The target number of prefetched jobs. */
  size(): number {
    // No handler has finished yet. Guessing would make a worker with many slots repeatedly prefetch
    // and release jobs.
    if (this.#meanPayloadLength === undefined) return 0;
    const { minJobs, maxJobs, windowMs } = SMALL_PREFETCH;
    let byTime = this.#countJobsDoneIn(PREFETCH_WINDOW_MS);
    if (byTime >= minJobs && byTime < maxJobs)
      byTime = Math.min(this.#countJobsDoneIn(windowMs), maxJobs);
    const byLength = MAX_PREFETCHED_CHARS / Math.max(this.#meanPayloadLength, 1);
    return Math.floor(Math.min(byTime, byLength, MAX_PREFETCHED_JOBS));
  }

  #countJobsDoneIn(windowMs: number): number {
    const slotMs = this.#concurrency * Math.min(windowMs, this.#maxWindowMs);
    // A batch is one call.
    const calls = Math.floor(slotMs / Math.max(this.#meanHandlerMs, 0.01));
    // Round to nearest. The mean approaches the real batch size from below, so rounding down would
    // fetch one job too few.
    return Math.round(calls * this.#meanBatchSize);
  }

  /** How many jobs the next claim should prefetch, given the number and size of those waiting. */
  refillSize(waiting: number, waitingChars = 0): number {
    // The mean length covers only finished jobs, and the waiting ones may be much larger.
    if (waitingChars >= MAX_PREFETCHED_CHARS) return 0;
    const missing = this.size() - waiting;
    // Refill only once half of the prefetched jobs have started. One claim per job would cost more
    // than it saves.
    const minRefill = Math.min(this.size() / 2, MAX_PREFETCH_PER_CLAIM);
    return missing < minRefill ? 0 : Math.min(missing, MAX_PREFETCH_PER_CLAIM);
  }
}
