import type { EventAttempt } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import type { JobDefinition, JobMap } from "../../define/job-definition.js";
import { AttemptError, type AttemptErrorCode } from "../../errors.js";
import type { Attempt } from "../../row/fence.js";
import type { StoredError, StoredProgress } from "../../row/types.js";
import { type ClaimedJob, isSuspectedCrasher, needsIsolation } from "../claim/answer.js";
import type { CrasherLimits } from "../claim/request.js";
import type { RunOutput } from "./run-output.js";

/** `waiting` prefetched · `running` in its handler · `ending` on its way to be settled · `over` no longer ours. */
export type Phase = "waiting" | "running" | "ending" | "over";

/** What may happen to a held job: from which phases, and to which. It is refused from any other. */
const TRANSITIONS = {
  start: { from: ["waiting"], to: "running" },
  end: { from: ["waiting", "running"], to: "ending" },
  /** A commit that came through after its lease seemed lost has done the job all the same. */
  endByCommit: { from: ["running", "over"], to: "ending" },
  drop: { from: ["waiting", "running", "ending"], to: "over" },
} as const satisfies Record<string, { readonly from: readonly Phase[]; readonly to: Phase }>;

/** The `signal` that a handler gets. It knows which steps have used it. */
export interface WatchedSignal {
  readonly signal: AbortSignal;
  abort(reason: unknown): void;
  /** @param step By default the step whose function calls this, if any. */
  noteUse(step?: string): void;
  isUsedBy(step: string): boolean;
  /** Has the signal of a step abort with this one. */
  passOnTo(controller: AbortController): void;
}

/** What the stored error of an attempt says of steps. */
export type StepsOfError = Pick<StoredError, "step" | "stepRanMs" | "afterStep">;

/** The functions that a run has given to `defer`. None of these promises rejects. */
export interface Deferred {
  /** If the run has ended, the function is called at once. */
  add(call: () => Promise<void>): void;
  /** The run has ended: calls them one after the other, the last first. Resolves when all have ended. */
  run(): Promise<void>;
  /** The handler or one of them hangs: calls those that are left. Resolves when these have ended. */
  giveUp(): Promise<void>;
}

/**
 * A job while this worker holds it: from the claim until the server says that it is settled, or another's.
 */
export class HeldJob {
  readonly definition: JobDefinition;
  /** When the lease was asked for last; it ends `leaseMs` later, on the local monotonic clock. */
  leasedAtMs: number;
  /** Until when its steps leave its row alone, since a renewal has found that locked and is tried again. */
  renewalFirstUntilMs = 0;
  /** Since when the job waits as a prefetched one. 0 if it never did. */
  waitsSinceMs = 0;
  /** Until when its handler may be called, if a rate limits it. 0 if a hold has begun since its claim. */
  callByMs: number | undefined;
  startedAtMs = 0;
  /** How long its handler ran, in whole milliseconds; undefined until that has returned. */
  tookMs: number | undefined;
  /** What its handler has reported last. It is written with the outcome or the commit, since the next report may be a second away. */
  progress: StoredProgress | undefined;
  /** Whether its handler has taken a step in this run. */
  isDurable = false;
  /** How long before this run its first step began, in milliseconds. 0 if no earlier run has recorded one. */
  earlierMs = 0;
  /** Called when its handler takes the first step of this run. */
  onDurable: (() => void) | undefined;
  /** Where the app's transaction that completes the job stands; `unknown`: its COMMIT got no answer. */
  commit: "none" | "committing" | "committed" | "unknown" = "none";
  /**
   * Whether it shares its handler with other jobs, any of which may be to blame for what goes wrong. Then it runs again by itself.
   */
  isTogether = false;
  /** Whether `job.done` was told. The handler may go on for long after that, if it has used `commit`. */
  isDone = false;
  /** How many functions of its steps run, or are being recorded. */
  stepsAtWork = 0;
  /** Undefined until one of its steps throws. */
  stepErrors: { stepsOf(error: unknown): StepsOfError } | undefined;
  /** Undefined until its handler asks for `signal`. */
  watchedSignal: WatchedSignal | undefined;
  /** Undefined until its handler logs, unless the job has an `output` schema. */
  output: RunOutput | undefined;
  /** Undefined until its handler calls `defer`, or is given up. */
  deferred: Deferred | undefined;
  /** What its handler gets beside the usual: its parsed context, and the dependencies from `around`. */
  added: { readonly context?: unknown } | undefined;
  /** Calls `beforeCommit`, and then the effect of a commit. Undefined without that hook. */
  aroundEffect: ((tx: unknown, effect: () => unknown) => Promise<unknown>) | undefined;
  /** Whether `around` has called its handler, and the end of `around` is still to come. */
  isInAround = false;
  /** What its handler has thrown, if that has decided the outcome. */
  thrown: unknown;
  /** It shares a handler batch only with jobs that have the same text here. */
  sharedContext: string | undefined;
  /** Whether its handler has ended or waits. Its phase is `running` until the deferred functions have ended too. */
  hasRunEnded = false;
  #job: ClaimedJob;
  #phase: Phase = "waiting";
  #hasLostLease = false;
  #abortReason: AttemptError | undefined;
  #controller: AbortController | undefined;

  /** Takes hold of a claimed job whose claim was sent at `leasedAtMs`. */
  constructor(job: ClaimedJob, definition: JobDefinition, leasedAtMs: number) {
    this.#job = job;
    this.definition = definition;
    this.leasedAtMs = leasedAtMs;
  }

  get job(): ClaimedJob {
    return this.#job;
  }

  get phase(): Phase {
    return this.#phase;
  }

  /** Whether its lease has run out, or may have, and its handler was told. Its outcome is written all the same, unless another worker has the job by then. */
  get hasLostLease(): boolean {
    return this.#hasLostLease;
  }

  /** Why the attempt was told to end, if it was. */
  get abortReason(): AttemptError | undefined {
    return this.#abortReason;
  }

  /** Aborts when the attempt is told to end; made when first asked for, since most attempts never need it. */
  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.#abortReason !== undefined) this.#controller.abort(this.#abortReason);
    }
    return this.#controller.signal;
  }

  /** Whether its handler has asked for a signal. */
  get hasSignal(): boolean {
    return this.watchedSignal !== undefined || this.#controller !== undefined;
  }

  /** Tells which of its steps an error came from, or came after. */
  stepsOf(error: unknown): StepsOfError {
    return this.stepErrors?.stepsOf(error) ?? {};
  }

  /** Its handler starts. Each transition tells whether it was allowed. */
  start(nowMs: number): boolean {
    this.startedAtMs = nowMs;
    return this.#move("start");
  }

  /** Its handler has returned. Tells how long that ran, in milliseconds. */
  returned(nowMs: number): number {
    const tookMs = nowMs - this.startedAtMs;
    this.tookMs = Math.round(tookMs);
    return tookMs;
  }

  /** Its attempt has ended, and the outcome is to be written. Refused once the job is done. */
  end(isCommitted = false): boolean {
    return !this.isDone && this.#move(isCommitted ? "endByCommit" : "end");
  }

  /** It has taken a step, and has all its attempts again. */
  resetAttempts(): void {
    if (this.#job.attempts === 1 && this.#job.expiredLeases === 0) return;
    this.#job = { ...this.#job, attempts: 1, expiredLeases: 0 };
  }

  /** Its handler has acted on being in the last attempt, so the steps of that give no attempts back. */
  useUpAttempts(): void {
    this.#job = { ...this.#job, attempts: Math.max(this.#job.attempts, this.#job.maxAttempts) };
  }

  /** It has left this worker's hands. */
  drop(): boolean {
    return this.#move("drop");
  }

  /** Tells the handler to end, once; its `signal.reason` says why. */
  abort(code: AttemptErrorCode, message: string): void {
    if (this.#abortReason !== undefined) return;
    this.#abortReason = attemptError(this, code, message);
    this.#controller?.abort(this.#abortReason);
    this.watchedSignal?.abort(this.#abortReason);
  }

  /** Its lease has run out, or may have. @returns False where that was known. */
  loseLease(): boolean {
    if (this.#hasLostLease) return false;
    this.#hasLostLease = true;
    this.abort(
      "LEASE_LOST",
      "its lease was lost; nothing that it writes through commit is accepted any more.",
    );
    return true;
  }

  #move(transition: keyof typeof TRANSITIONS): boolean {
    const { from, to } = TRANSITIONS[transition];
    if (!(from as readonly Phase[]).includes(this.#phase)) return false;
    this.#phase = to;
    return true;
  }
}

/** Calls the app's effect in the transaction of a `commit` or a `step.commit`. */
export const callEffect = (held: HeldJob, tx: unknown, effect: () => unknown): unknown =>
  held.aroundEffect === undefined ? effect() : held.aroundEffect(tx, effect);

/** Whether an error now would fail the job. */
export const isLastAttempt = ({ attempts, maxAttempts }: ClaimedJob): boolean =>
  attempts >= maxAttempts;

/** The lease of one job, or of several together. */
export interface Leased extends Pick<HeldJob, "leasedAtMs" | "abortReason"> {
  readonly definition: Pick<JobDefinition, "leaseMs">;
  readonly output?: RunOutput | undefined;
}

/** When the lease runs out by the local clock, which is never later than by the server's. */
export const leaseEndMs = (held: Leased): number => held.leasedAtMs + held.definition.leaseMs;

/** Throws why the attempt was told to end, if it was: what it still does comes too late, unless only its worker stops. */
export function refuseWhenAborted({ abortReason }: Pick<HeldJob, "abortReason">): void {
  if (abortReason !== undefined && abortReason.code !== "WORKER_STOPPING") throw abortReason;
}

/** An error about this attempt. */
export function attemptError(
  held: HeldJob,
  code: AttemptErrorCode,
  message: string,
  cause?: unknown,
): AttemptError {
  const { id, name, attempts } = held.job;
  const of = { jobId: id, jobName: name, attempt: attempts };
  const error = new AttemptError(code, of, message, cause === undefined ? {} : { cause });
  // Until its stack is read, an error keeps the objects of all calls in it, such as a list of all held jobs.
  // A stuck handler keeps its error for ever.
  void error.stack;
  return error;
}

/** What every event about this attempt says. */
export function eventAttempt({ job }: { readonly job: ClaimedJob }): EventAttempt {
  return {
    jobId: job.id,
    jobName: job.name,
    queue: job.queue,
    attempt: job.attempts,
    leaseVersion: job.leaseVersion,
  };
}

/** The job that a handler runs. */
export interface HandlerJob<N extends string = string> {
  readonly id: number;
  readonly name: N;
  readonly queue: string;
  readonly priority: number;
  /** The number of this attempt, counted from 1. A new step gives the job all its attempts back, so it is 1 again after that. */
  readonly attempt: number;
  readonly maxAttempts: number;
  /**
   * Whether this is the last attempt: if the handler throws now, the job fails.
   *
   * In a durable function it is false after a new step, and while the job is handed over. If a step has thrown in the
   * last attempt, it stays true for the steps that undo or report, and the job fails when the error is thrown on.
   */
  readonly isLastAttempt: boolean;
  /**
   * The idempotency key. Pass it on to other services, so that they refuse a second call. With `keepKey` it ends in the
   * job's id and the time of its enqueue, so that they do not refuse the next job. A tenant's key begins with
   * `tenant:"acme":`. For a header, write it with `encodeURIComponent`.
   */
  readonly idempotencyKey: string | null;
  readonly createdAt: Date;
}

/** Tells a handler of its job. */
export function describeJob({ job, definition }: HeldJob): HandlerJob {
  return {
    id: job.id,
    name: definition.presentName ?? job.name,
    queue: job.queue,
    priority: job.priority,
    attempt: job.attempts,
    maxAttempts: job.maxAttempts,
    isLastAttempt: isLastAttempt(job),
    idempotencyKey: job.sharesIdempotencyKey
      ? `${job.idempotencyKey}-${job.id}-${job.createdMs}`
      : job.idempotencyKey,
    createdAt: new Date(job.createdMs),
  };
}

/** The jobs that a worker holds: each is here from its claim until it is settled, or another's. */
export interface HeldJobs {
  /**
   * Takes hold of a claimed job; undefined where this worker does not know its name.
   *
   * @param onReplaced Hears of an earlier attempt at the job, which this worker has lost by that claim.
   */
  add(job: ClaimedJob, sentAtMs: number, onReplaced: (held: HeldJob) => void): HeldJob | undefined;
  remove(held: HeldJob): void;
  all(): Iterable<HeldJob>;
  ids(): readonly number[];
  /** Whether this attempt at a job is held. */
  has(attempt: Attempt): boolean;
  isEmpty(): boolean;
  /** Which suspected crashers may start beside the held jobs. */
  crasherLimits(): CrasherLimits;
}

/** Suspected crashers start this far apart, so that a job that crashes at once takes no other suspect with it. */
const STAGGER_MS = 2_000;

/**
 * Whether the outcome of a held job is written, and only the answer is still on its way: the same job has been
 * claimed once more, and nobody had lost it. After a restore, a claim may bring another job of that id, or the
 * same job at a version that it has had before.
 */
const isWritten = ({ phase, job }: HeldJob, claimed: ClaimedJob): boolean =>
  phase === "ending" &&
  !claimed.isRecovered &&
  claimed.createdMs === job.createdMs &&
  claimed.leaseVersion > job.leaseVersion;

export function createHeldJobs(jobs: JobMap): HeldJobs {
  const byId = new Map<number, HeldJob>();
  /** The jobs that may kill their process: mostly none. */
  const suspectedCrashers = new Set<HeldJob>();
  return {
    add(job, sentAtMs, onReplaced) {
      const definition = jobs[job.name];
      if (definition === undefined) return undefined;
      const former = byId.get(job.id);
      if (former !== undefined && !isWritten(former, job)) onReplaced(former);
      const held = new HeldJob(job, definition, sentAtMs);
      byId.set(job.id, held);
      if (isSuspectedCrasher(job)) suspectedCrashers.add(held);
      return held;
    },
    remove(held) {
      suspectedCrashers.delete(held);
      // A lost job may have come back to this very worker, under another version.
      if (byId.get(held.job.id) === held) byId.delete(held.job.id);
    },
    all: () => byId.values(),
    ids: () => [...byId.keys()],
    has({ id, leaseVersion, claimedUs }) {
      const job = byId.get(id)?.job;
      return job?.leaseVersion === leaseVersion && job.claimedUs === claimedUs;
    },
    isEmpty: () => byId.size === 0,
    crasherLimits() {
      let skipsIsolated = false;
      for (const { job, phase, startedAtMs } of suspectedCrashers) {
        // Checked again, since storing a step resets `expiredLeases`.
        if (!isSuspectedCrasher(job)) continue;
        if (needsIsolation(job) || phase !== "running" || monotonicMs() - startedAtMs < STAGGER_MS)
          return { holdsSuspectedCrasher: true };
        skipsIsolated = true;
      }
      return { holdsSuspectedCrasher: false, skipsIsolated };
    },
  };
}
