import type { CancelResult } from "../../../src/admin/change/sql.js";
import type { RequeueResult } from "../../../src/admin/requeue/sql.js";
import type { UnsettledReason } from "../../../src/engine/settle/sql.js";
import type { Claim, EnqueueItem, ModelOutcome } from "./commands.js";

/** A job in the in-memory model. Times are milliseconds on the model's clock. */
export interface ModelJob {
  readonly id: number;
  readonly key: string | null;
  readonly input: number;
  readonly maxAttempts: number;
  status: "queued" | "running" | "done" | "failed" | "cancelled";
  attempts: number;
  version: number;
  expired: number;
  dueMs: number;
  leaseMs: number | null;
  /** Cancellation has been requested. */
  isUnwanted: boolean;
}

/** A lease that a worker believes it has. */
export interface ModelLease {
  readonly jobId: number;
  readonly version: number;
}

/** A job returned by a claim: started, failed for lack of attempts, or cancelled on request. */
export interface ModelClaim {
  readonly id: number;
  readonly version: number;
  readonly status: "running" | "failed" | "cancelled";
}

export const LEASE_MS = 60_000;

/** Number of expired leases that makes a job a suspected poison job, claimed one at a time. */
const POISON_THRESHOLD = 2;

const UNFINISHED_STATUSES: ReadonlySet<ModelJob["status"]> = new Set(["queued", "running"]);

const STATUS_AFTER = {
  complete: "done",
  remove: "done",
  retry: "queued",
  release: "queued",
  lose: "queued",
  fail: "failed",
  cancel: "cancelled",
} as const;

/** With a cancel request, every outcome except success becomes `cancelled`. */
const statusAfter = ({ isUnwanted }: ModelJob, end: ModelOutcome): ModelJob["status"] =>
  isUnwanted && STATUS_AFTER[end] !== "done" ? "cancelled" : STATUS_AFTER[end];

/** A release or lost lease refunds the attempt. A lost lease also counts as an expiry. */
function refundAttempt(job: ModelJob, end: ModelOutcome): void {
  if (end === "release" || end === "lose") job.attempts -= 1;
  if (end === "lose") job.expired += 1;
}

/** The result of settling an attempt that was already settled. */
const repeatedSettleResult = ({ status }: ModelJob, end: ModelOutcome): UnsettledReason =>
  status === "cancelled" && end !== "complete" && end !== "remove" ? "was_cancelled" : "settled";

/** An in-memory reference implementation that the SQL is compared with. */
export class QueueModel {
  readonly jobs = new Map<number, ModelJob>();
  readonly processed = new Map<string, { readonly id: number; readonly input: number }>();
  nowMs = 0;

  /** Each command advances the clock slightly, so that earlier jobs are due first. */
  tick(ms = 0): void {
    this.nowMs += ms + 0.001;
  }

  /** The expected enqueue result: a new job, the id of the job with the same key, or a conflict. */
  enqueue({ key, input }: Pick<EnqueueItem, "key" | "input">): "new" | "conflict" | number {
    if (key === null) return "new";
    const existing =
      [...this.jobs.values()].find((job) => job.key === key) ?? this.processed.get(key);
    if (existing === undefined) return "new";
    return existing.input === input ? existing.id : "conflict";
  }

  /** Adds a job under the id that the database gave it. */
  add(id: number, { key, input, maxAttempts, delayMs }: EnqueueItem): void {
    this.jobs.set(id, {
      id,
      key,
      input,
      maxAttempts,
      dueMs: this.nowMs + delayMs,
      status: "queued",
      attempts: 0,
      version: 0,
      expired: 0,
      leaseMs: null,
      isUnwanted: false,
    });
  }

  /** Returns the claimable jobs in claim order. `held` lists the claiming worker's own jobs. */
  claimable({ scans, suspectedCrashers, named }: Claim, held: readonly number[]): ModelJob[] {
    const ids = named.map((index) => this.idAt(index));
    return [...this.jobs.values()]
      .filter(({ id }) => ids.length === 0 || ids.includes(id))
      .filter((job) => job.dueMs <= this.nowMs && this.isClaimable(job, scans))
      .filter(({ id, status }) => status === "queued" || !held.includes(id))
      .filter((job) => !this.isPoisonSuspect(job) || (scans && suspectedCrashers > 0))
      .sort((a, b) => a.dueMs - b.dueMs || a.id - b.id);
  }

  isPoisonSuspect(job: ModelJob): boolean {
    return job.expired + (job.status === "running" ? 1 : 0) >= POISON_THRESHOLD;
  }

  /**
   * Whether the job cannot be prefetched, because it has run before or has no spare attempt. A
   * scanning claim also sees cancel requests, and such jobs need no spare attempt.
   */
  needsSlot(job: ModelJob, scans: boolean): boolean {
    const isFresh = job.attempts === 0 && job.maxAttempts > 1 && job.status === "queued";
    return !isFresh && !this.isExhausted(job) && !(scans && job.isUnwanted);
  }

  /** A job without attempts left is finished by the claim instead of being run. */
  isExhausted(job: ModelJob): boolean {
    return job.attempts >= job.maxAttempts;
  }

  /** Applies a claim to the job and returns its new state. */
  claim(job: ModelJob): ModelClaim {
    const wasLost = job.status === "running";
    const ends = this.isExhausted(job) || (wasLost && job.isUnwanted);
    const status = ends ? (job.isUnwanted ? "cancelled" : "failed") : "running";
    if (wasLost) job.expired += 1;
    if (!ends) job.attempts += 1;
    job.status = status;
    job.leaseMs = ends ? null : this.nowMs + LEASE_MS;
    job.version += 1;
    return { id: job.id, version: job.version, status };
  }

  /** Whether the job is still running at this lease version. */
  isCurrentAttempt({ jobId, version }: ModelLease): boolean {
    const job = this.jobs.get(jobId);
    return job?.status === "running" && job.version === version;
  }

  /** Whether the lease is current and unexpired, as renewals and commits require. */
  hasValidLease(lease: ModelLease): boolean {
    const job = this.jobs.get(lease.jobId);
    return job !== undefined && this.isCurrentAttempt(lease) && !this.isLeaseExpired(job);
  }

  /** Maps a generated index to a job id, or sometimes to a nonexistent id. */
  idAt(index: number): number {
    const ids = [...this.jobs.keys()];
    return ids[index % (ids.length + 1)] ?? 1_000_000;
  }

  cancel(id: number): CancelResult {
    const job = this.jobs.get(id);
    if (job === undefined) return "missing";
    if (!UNFINISHED_STATUSES.has(job.status)) return "ended";
    job.isUnwanted = true;
    if (job.status === "running" && !this.isLeaseExpired(job)) return "requested";
    if (job.status === "running") job.version += 1;
    job.status = "cancelled";
    job.leaseMs = null;
    return "cancelled";
  }

  requeue(id: number): RequeueResult {
    const job = this.jobs.get(id);
    if (job === undefined) return "missing";
    if (UNFINISHED_STATUSES.has(job.status)) return "open";
    if (job.status === "done") return "done";
    Object.assign(job, { status: "queued", attempts: 0, expired: 0, isUnwanted: false });
    job.dueMs = this.nowMs;
    return "requeued";
  }

  /**
   * Only sets the cancel flag. A queued job is still claimed, and its first renewal reports the
   * flag.
   */
  cancelByHand(index: number): number | undefined {
    const open = [...this.jobs.values()].filter(({ status }) => UNFINISHED_STATUSES.has(status));
    const job = open[index % Math.max(1, open.length)];
    if (job !== undefined) job.isUnwanted = true;
    return job?.id;
  }

  renew(lease: ModelLease): "renewed" | "lost" | "cancelled" {
    const job = this.jobs.get(lease.jobId);
    if (job === undefined || !this.hasValidLease(lease)) return "lost";
    job.leaseMs = this.nowMs + LEASE_MS;
    return job.isUnwanted ? "cancelled" : "renewed";
  }

  settle(lease: ModelLease, end: ModelOutcome): UnsettledReason | undefined {
    const job = this.jobs.get(lease.jobId);
    if (job === undefined) return "gone";
    if (!this.isCurrentAttempt(lease))
      return job.version === lease.version && job.status !== "running"
        ? repeatedSettleResult(job, end)
        : "lost";
    job.leaseMs = null;
    refundAttempt(job, end);
    job.status = statusAfter(job, end);
    if (end === "retry") job.dueMs = this.nowMs;
    if (job.status === "done") this.record(job);
    if (end === "remove") this.jobs.delete(job.id);
    return job.status === STATUS_AFTER[end] ? undefined : "cancelled";
  }

  commit(lease: ModelLease): "leased" | "lost" {
    const job = this.jobs.get(lease.jobId);
    if (job === undefined || !this.hasValidLease(lease)) return "lost";
    job.status = "done";
    job.leaseMs = null;
    this.record(job);
    return "leased";
  }

  private record({ id, key, input }: ModelJob): void {
    if (key !== null) this.processed.set(key, { id, input });
  }

  private isClaimable(job: ModelJob, scans: boolean): boolean {
    if (job.status === "queued") return scans || !this.isExhausted(job);
    return scans && job.status === "running" && this.isLeaseExpired(job);
  }

  private isLeaseExpired(job: ModelJob): boolean {
    return job.leaseMs !== null && job.leaseMs <= this.nowMs;
  }
}
