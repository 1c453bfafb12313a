import type { EventAttempt } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import { NO_ESCAPING, type TextEscaper } from "../../db/encoding.js";
import type { JobDefinition } from "../../define/job-definition.js";
import { AttemptError, type AttemptErrorCode } from "../../errors.js";
import type { StoredProgress } from "../../row/types.js";
import type { ClaimedJob } from "../claim/result.js";
import { HookState } from "./hook-state.js";
import type { RunOutput } from "./run-output.js";
import { type ErrorStepFields, StepTracker } from "./step-tracker.js";

/**
 * - `waiting`: claimed, and waiting for a slot.
 * - `running`: its handler or its deferred functions are running.
 * - `settling`: its outcome is decided but not yet written.
 * - `finished`: settled, or taken over by another attempt.
 */
export type AttemptPhase = "waiting" | "running" | "settling" | "finished";

/** The state of the app's transaction that completes the job. `unknown`: COMMIT is in doubt. */
type CommitState = "none" | "committing" | "committed" | "unknown";

/** The allowed phase transitions of a leased job. */
const PHASE_TRANSITIONS = {
  start: { from: ["waiting"], to: "running" },
  end: { from: ["waiting", "running"], to: "settling" },
  /** A successful commit completes the job even if its lease appeared to be lost. */
  endByCommit: { from: ["running", "finished"], to: "settling" },
  drop: { from: ["waiting", "running", "settling"], to: "finished" },
} as const satisfies Record<string, Readonly<{ from: readonly AttemptPhase[]; to: AttemptPhase }>>;

/** Wraps a handler's abort signal to track which steps have used it. */
export interface UsageTrackedSignal {
  readonly signal: AbortSignal;
  abort(reason: unknown): void;
  /**
   * Records that a step has read the abort signal.
   *
   * @param step Defaults to the step that is currently executing, if any.
   */
  recordUse(step?: string): void;
  wasReadByStep(step: string): boolean;
  readonly wasReadOutsideSteps: boolean;
  /** Aborts a step's controller when this signal aborts. */
  forwardAbortTo(controller: AbortController): void;
}

/**
 * The state of one attempt, from the claim until the job is settled or taken over. `lifecycle.ts`
 * drives it. All times are on the local monotonic clock.
 */
export class LeasedJob {
  readonly definition: JobDefinition;
  /** The `finishWithin` deadline. It is never earlier than on the server's clock. */
  readonly #finishByMs: number;
  #job: ClaimedJob;
  #phase: AttemptPhase = "waiting";
  #leasedAtMs: number;
  #hasLostLease = false;
  #hasGivenUpLease = false;
  #startDeadlineMs: number | undefined;
  #isThrottled = false;
  #startedAtMs: number | undefined;
  #wasHandlerCalled = false;
  #hasStoredStep = false;
  #hadWholeCall = false;
  #handlerDurationMs: number | undefined;
  #priorRunsElapsedMs = 0;
  #suspectCount = 1;
  #commitState: CommitState = "none";
  #isInStrictCommit = false;
  #hasRunEnded = false;
  #isDone = false;
  #abortReason: AttemptError | undefined;
  #abortController: AbortController | undefined;
  #usageTrackedSignal: UsageTrackedSignal | undefined;
  #steps: StepTracker | undefined;
  #hooks: HookState | undefined;
  #output: RunOutput | undefined;
  #progress: StoredProgress | undefined;

  /** Makes the attempt's errors, progress notes and log lines storable. */
  readonly escaper: TextEscaper;

  constructor(
    job: ClaimedJob,
    definition: JobDefinition,
    leasedAtMs: number,
    escaper: TextEscaper = NO_ESCAPING,
  ) {
    this.escaper = escaper;
    this.#job = job;
    this.definition = definition;
    this.#leasedAtMs = leasedAtMs;
    this.#finishByMs = job.finishInMs === undefined ? Infinity : monotonicMs() + job.finishInMs;
  }

  get job(): ClaimedJob {
    return this.#job;
  }

  get phase(): AttemptPhase {
    return this.#phase;
  }

  /** Whether the job has missed its `finishWithin` deadline. */
  isLate(nowMs: number = monotonicMs()): boolean {
    return nowMs >= this.#finishByMs;
  }

  // Members that track the renewal and loss of the job's lease.

  /** When the claim or the last successful renewal was sent. The lease expires `leaseMs` later. */
  get leasedAtMs(): number {
    return this.#leasedAtMs;
  }

  renewLease(sentAtMs: number): void {
    this.#leasedAtMs = sentAtMs;
  }

  /**
   * True if the lease has expired, or may have. The outcome can still be written unless another
   * attempt has claimed the job.
   */
  get hasLostLease(): boolean {
    return this.#hasLostLease;
  }

  /** Aborts the handler with `LEASE_LOST`. Returns false if the loss was already known. */
  loseLease(): boolean {
    if (this.#hasLostLease) return false;
    this.#hasLostLease = true;
    this.abort("LEASE_LOST", "its lease was lost; it can no longer commit.");
    return true;
  }

  /** Aborts the handler with `LEASE_LOST`, so that a healthier worker can run the job. */
  giveUpLease(cause: unknown): void {
    this.#hasGivenUpLease = true;
    this.abort("LEASE_LOST", "its worker cannot begin a transaction, and has released it.", cause);
  }

  /** Whether the worker aborted the handler for reasons of its own. */
  get isInterrupted(): boolean {
    return this.#hasGivenUpLease || this.#abortReason?.code === "WORKER_STOPPING";
  }

  /** Whether that abort returns the job to its queue without using an attempt. */
  get isReleased(): boolean {
    return this.isInterrupted && !mustNotRerun(this) && !this.hasOutlastedCall;
  }

  /** The jobs that share this lease. A handler batch has several. */
  get jobs(): readonly LeasedJob[] {
    return [this];
  }

  // Members that are used to start the job's handler.

  /** Sets the latest time at which the job may start without violating its rate limit. */
  setStartDeadline(deadlineMs: number): void {
    this.#startDeadlineMs = deadlineMs;
  }

  /** Prevents the start, because the queue or limit key was throttled after the claim. */
  throttle(): void {
    this.#isThrottled = true;
  }

  /**
   * False if the job is throttled or late, or its lease or the start deadline of its rate limit has
   * passed. It must then return to its queue instead of starting.
   *
   * The renewal timer also expires leases, but after a handler has blocked the event loop, the next
   * job starts before any timer fires. Another worker may have finished that job by then.
   */
  mayStart(): boolean {
    const nowMs = monotonicMs();
    if (this.#isThrottled || this.isLate(nowMs)) return false;
    return nowMs < leaseEndMs(this) && nowMs <= (this.#startDeadlineMs ?? Infinity);
  }

  /** Moves the job to `running`. Returns false if it was not waiting for a slot. */
  start(nowMs: number): boolean {
    this.#startedAtMs = nowMs;
    return this.#transition("start");
  }

  get hasStarted(): boolean {
    return this.#startedAtMs !== undefined;
  }

  /** When the attempt started, on the monotonic clock. 0 if it has not. */
  get startedAtMs(): number {
    return this.#startedAtMs ?? 0;
  }

  // Members that are used while the job's handler runs.

  get wasHandlerCalled(): boolean {
    return this.#wasHandlerCalled;
  }

  markHandlerCalled(): void {
    this.#wasHandlerCalled = true;
  }

  /** True if an error from the batch handler cannot be attributed to this job alone. */
  get isErrorSourceUnclear(): boolean {
    return this.#suspectCount > 1;
  }

  /** How many jobs could be the cause of such an error. */
  get suspectCount(): number {
    return this.#suspectCount;
  }

  /**
   * Records which jobs of a batch, including this one, could be the cause of any later error. If
   * there are several, the error uses up none of this job's attempts.
   */
  attributeErrorsTo(suspects: readonly LeasedJob[]): void {
    this.#suspectCount = suspects.length;
  }

  get commit(): CommitState {
    return this.#commitState;
  }

  recordCommit(state: CommitState): void {
    this.#commitState = state;
  }

  /** True during a transaction whose lock on the job's row stands in for renewals. */
  get isInStrictCommit(): boolean {
    return this.#isInStrictCommit;
  }

  recordStrictCommit(isOpen: boolean): void {
    this.#isInStrictCommit = isOpen;
  }

  /**
   * Resets the attempt number to 1 and the count of expired leases to 0, because the job has made
   * progress by storing a new step.
   */
  resetAttempts(): void {
    this.#hasStoredStep = true;
    if (this.#job.attempts === 1 && this.#job.expiredLeases === 0) return;
    this.#job = { ...this.#job, attempts: 1, expiredLeases: 0 };
  }

  /**
   * Raises the attempt number to `maxAttempts`, so that the next error fails the job. Storing a
   * step normally resets the number, which must not happen for cleanup steps in the last attempt.
   */
  useUpAttempts(): void {
    this.#job = { ...this.#job, attempts: Math.max(this.#job.attempts, this.#job.maxAttempts) };
  }

  /**
   * Makes `elapsedMs` and `durationMs` count from the job's first step, which began `ageMs` ago.
   */
  backdateStart(ageMs: number): void {
    this.#priorRunsElapsedMs = Math.max(0, ageMs - (monotonicMs() - this.startedAtMs));
  }

  /** The time since the job started. For a job with steps, this includes its previous runs. */
  elapsedMs(): number {
    return this.hasStarted ? this.#priorRunsElapsedMs + monotonicMs() - this.startedAtMs : 0;
  }

  /**
   * The time from the job's start until its handler returned, or until now if it is still running.
   */
  durationMs(): number {
    return this.#priorRunsElapsedMs + (this.#handlerDurationMs ?? monotonicMs() - this.startedAtMs);
  }

  // Members that are used when the attempt ends.

  /** Records that the handler has returned, and returns how long this run took. */
  recordHandlerReturn(nowMs: number): number {
    const tookMs = nowMs - this.startedAtMs;
    this.#handlerDurationMs = Math.round(tookMs);
    return tookMs;
  }

  /**
   * True once the handler has finished or is suspended. Deferred functions may still be running.
   */
  get hasRunEnded(): boolean {
    return this.#hasRunEnded;
  }

  markRunEnded(): void {
    this.#hasRunEnded = true;
  }

  /**
   * Moves the job to `settling`, because its outcome is decided. Returns false if it is too late
   * for an outcome.
   */
  end(isCommitted = false): boolean {
    return !this.#isDone && this.#transition(isCommitted ? "endByCommit" : "end");
  }

  /** True once the job is settled as done. After a `commit`, its handler may still be running. */
  get isDone(): boolean {
    return this.#isDone;
  }

  markDone(): void {
    this.#isDone = true;
  }

  /** Moves the job to `finished`: this worker is no longer responsible for it. */
  markFinished(): boolean {
    return this.#transition("drop");
  }

  // Members that manage the handler's abort signal.

  /** Aborts the handler's signal with an `AttemptError`. Only the first call has an effect. */
  abort(code: AttemptErrorCode, message: string, cause?: unknown): void {
    if (this.#abortReason !== undefined) return;
    this.#abortReason = attemptError(this, code, message, cause);
    this.#abortController?.abort(this.#abortReason);
    this.#usageTrackedSignal?.abort(this.#abortReason);
  }

  /**
   * Aborts the handler for a shutdown or a drain's deadline. It may still finish its work.
   *
   * @param wholeCallMs In a drain, a run of this length has had all that a call can give it.
   */
  abortForStop(wholeCallMs = Infinity): void {
    // A batch that is too long is split instead, since each of its jobs may fit.
    const ranAlone = this.#wasHandlerCalled && !this.isErrorSourceUnclear;
    this.#hadWholeCall = ranAlone && monotonicMs() - this.startedAtMs >= wholeCallMs;
    this.abort("WORKER_STOPPING", "the worker is stopping.");
  }

  /** Whether a whole call of a drain was not enough for the job, or for one of its steps. */
  get hasOutlastedCall(): boolean {
    return this.#hadWholeCall && !this.#hasStoredStep;
  }

  get abortReason(): AttemptError | undefined {
    return this.#abortReason;
  }

  /** The attempt's abort signal. Created lazily, since most attempts never use it. */
  get signal(): AbortSignal {
    if (this.#abortController === undefined) {
      this.#abortController = new AbortController();
      if (this.#abortReason !== undefined) this.#abortController.abort(this.#abortReason);
    }
    return this.#abortController.signal;
  }

  /** Whether anything may be listening for an abort, including a step or our own code. */
  get wasSignalAccessed(): boolean {
    return this.#usageTrackedSignal !== undefined || this.#abortController !== undefined;
  }

  // State for signals, steps, hooks and output. Each is allocated only when the job first uses it.

  get usageTrackedSignal(): UsageTrackedSignal | undefined {
    return this.#usageTrackedSignal;
  }

  attachSignal(signal: UsageTrackedSignal): UsageTrackedSignal {
    return (this.#usageTrackedSignal ??= signal);
  }

  get steps(): StepTracker | undefined {
    return this.#steps;
  }

  ensureStepTracker(): StepTracker {
    return (this.#steps ??= new StepTracker());
  }

  /** Finds the step that threw `error`, or after which it was thrown. */
  findErrorStep(error: unknown): ErrorStepFields {
    return this.#steps?.findErrorStep(error) ?? {};
  }

  get hooks(): HookState | undefined {
    return this.#hooks;
  }

  ensureHookState(): HookState {
    return (this.#hooks ??= new HookState());
  }

  get output(): RunOutput | undefined {
    return this.#output;
  }

  attachOutput(output: RunOutput): RunOutput {
    return (this.#output ??= output);
  }

  /**
   * The handler's last progress report. Progress is saved only once a second, so it is also written
   * with the job's outcome.
   */
  get progress(): StoredProgress | undefined {
    return this.#progress;
  }

  recordProgress(progress: StoredProgress): void {
    this.#progress = progress;
  }

  #transition(transition: keyof typeof PHASE_TRANSITIONS): boolean {
    const { from, to } = PHASE_TRANSITIONS[transition];
    if (!(from as readonly AttemptPhase[]).includes(this.#phase)) return false;
    this.#phase = to;
    return true;
  }
}

export const MISSED_FINISH_MESSAGE =
  "it missed its finishWithin deadline, so its work may be half done. Requeue it by id if it is still needed.";

/** Whether an error now would fail the job. */
export const isLastAttempt = ({ attempts, maxAttempts }: ClaimedJob): boolean =>
  attempts >= maxAttempts;

/**
 * Whether the app relies on `maxAttempts: 1` to keep this handler from starting again. A durable
 * function may resume, since its stored steps do not repeat.
 */
export const mustNotRerun = ({ job, wasHandlerCalled, steps }: LeasedJob): boolean =>
  job.maxAttempts === 1 && wasHandlerCalled && !steps?.isDurable;

/** The lease of one job, or the combined lease of a handler batch. */
export interface LeaseState extends Pick<LeasedJob, "jobs" | "leasedAtMs" | "abortReason"> {
  readonly definition: Pick<JobDefinition, "leaseMs">;
  readonly output?: RunOutput | undefined;
}

/** When the lease expires on the local clock. This is never later than its expiry on the server. */
export const leaseEndMs = (leased: LeaseState): number =>
  leased.leasedAtMs + leased.definition.leaseMs;

/**
 * Throws the attempt's abort reason, if any. A shutdown is exempt, since the handler may still
 * finish its work.
 */
export function throwIfAborted({ abortReason }: Pick<LeasedJob, "abortReason">): void {
  if (abortReason !== undefined && abortReason.code !== "WORKER_STOPPING") throw abortReason;
}

export function attemptError(
  leased: LeasedJob,
  code: AttemptErrorCode,
  message: string,
  cause?: unknown,
): AttemptError {
  const { id, name, attempts } = leased.job;
  const details = { jobId: id, jobName: name, attempt: attempts };
  const error = new AttemptError(code, details, message, cause === undefined ? {} : { cause });
  // Until its stack is read, an error retains the objects in its call frames, such as the list of
  // all leased jobs. A stuck handler would keep them alive forever.
  void error.stack;
  return error;
}

/** The fields common to all events about an attempt. */
export function attemptEventFields({ job }: { readonly job: ClaimedJob }): EventAttempt {
  const { id, name, queue, attempts, leaseVersion } = job;
  return { jobId: id, jobName: name, queue, attempt: attempts, leaseVersion };
}
