/**
 * Tracks a handler's waits (steps that wait for a time, a message or child jobs) during one run,
 * and delivers their results.
 *
 * Invariant: results are delivered in completion order. A wait that lost a `step.race` gets no
 * result unless the handler awaits it again.
 */
import { monotonicMs, unrefTimer } from "../../base/time.js";
import type { LeasedJob } from "../../engine/lease/leased-job.js";
import { MAX_WAITS_PER_CHECK } from "./sql/end-waits.js";
import type { FinishedStep, StoredWait } from "./sql/load.js";
import type { NewStep, WaitRaceResult, WrittenStep } from "./sql/write.js";
import type { InFlightWork, ResultSequencer, StepCallState } from "./step-promises.js";
import { stepMisusedError, toStepId } from "./step-rules.js";

/**
 * A stored step that waits for a time, a message or child jobs. It may be still waiting, finished,
 * or abandoned after losing a `step.race`.
 */
interface Wait extends WaitRaceResult {
  /** The wait's deadline, on the monotonic clock. */
  readonly dueMs: number;
}

/** The unresolved promise that a waiting step, such as `step.sleep`, returned to the handler. */
interface WaitPromise {
  readonly callState: StepCallState;
  readonly resolve: (ended: FinishedStep) => void;
  /**
   * True if the wait has finished, but its promise is not resolved yet. Steps that finished earlier
   * are resolved first.
   */
  isResultQueued: boolean;
}

interface WaitTrackerOptions {
  readonly pollIntervalMs: number;
  /**
   * Completes the waiting steps whose deadline, message or child results have arrived. Stores their
   * results and returns their step ids.
   */
  readonly finishReadyWaits: (position?: number) => Promise<readonly string[]>;
}

/** How often a run checks whether a wait's deadline has passed. */
const DEADLINE_CHECK_MS = 100;

const MESSAGE_STEP_PREFIX = toStepId("message", "");
const isMessageWait = (id: string): boolean => id.startsWith(MESSAGE_STEP_PREFIX);

const toDeadlineMs = (dueInMs: number | null): number =>
  dueInMs === null ? Infinity : monotonicMs() + dueInMs;

/**
 * Tracks a job's waits during one run of its handler. A wait is a sleep, a retry delay, or a wait
 * for a message or child jobs. The job usually suspends until a wait ends, but a wait can also end
 * while other steps are running.
 */
export class WaitTracker {
  isPollInFlight = false;
  /**
   * True if a query that marks waits as finished has thrown. It may have committed anyway, in which
   * case nothing would wake the job if it suspended.
   */
  mayHaveMissedWakeUp = false;
  readonly #leased: LeasedJob;
  readonly #inFlightWork: InFlightWork;
  readonly #resultOrder: ResultSequencer;
  readonly #options: WaitTrackerOptions;
  readonly #storedWaits = new Map<string, Wait>();
  readonly #finishedWaits = new Map<string, FinishedStep>();
  /**
   * The steps that are still waiting for a time, a message or child jobs, excluding those that lost
   * a `step.race`.
   */
  readonly #openWaits = new Map<string, Wait>();
  /**
   * Waits whose row still has to be updated. A wait is closed when it loses a `step.race`, and
   * reopened when the handler awaits it again.
   */
  readonly #unsavedWaits = new Map<string, Wait>();
  /**
   * Steps that can never finish, because their child jobs wait for this job. Maps step id to name.
   */
  readonly #deadlockedSteps = new Map<string, string>();
  /**
   * The unresolved promises of the handler's waiting steps (sleeps, messages and child jobs), by
   * step id.
   */
  readonly #pendingWaiters = new Map<string, WaitPromise>();
  readonly #resolvedWaiters = new Map<string, WaitPromise>();
  /**
   * `step.waitFor` calls that resolved before the handler awaited them. If one later loses a
   * `step.race`, its message becomes available to other waits again.
   */
  readonly #unawaitedMessages = new Map<string, StepCallState>();
  #deadlineTimer: NodeJS.Timeout | undefined;
  #polledAtMs = monotonicMs();
  #isStopped = false;

  constructor(
    leased: LeasedJob,
    work: InFlightWork,
    order: ResultSequencer,
    options: WaitTrackerOptions,
  ) {
    this.#leased = leased;
    this.#inFlightWork = work;
    this.#resultOrder = order;
    this.#options = options;
  }

  /** The earliest deadline among the open waits, on the monotonic clock. */
  get dueMs(): number {
    return Math.min(...[...this.#openWaits.values()].map(({ dueMs }) => dueMs));
  }

  /** True if a wait was closed or reopened in memory, and its row has not been updated yet. */
  get hasUnsavedWaits(): boolean {
    return this.#unsavedWaits.size > 0;
  }

  /**
   * Whether the job is still waiting for a sleep, step retry, message or child job. If `kind` is
   * given, only waits of that kind count.
   */
  hasOpenWait(kind?: Wait["kind"]): boolean {
    if (kind === undefined) return this.#openWaits.size > 0;
    return [...this.#openWaits.values()].some((wait) => wait.kind === kind);
  }

  /** Whether any open wait not listed in `except` could end within `ms`. */
  mayEndWithin(ms: number, except: readonly string[]): boolean {
    const endMs = monotonicMs() + ms;
    return [...this.#openWaits].some(
      ([id, { kind, dueMs }]) =>
        !except.includes(id) && (kind === "message" || kind === "jobs" || dueMs < endMs),
    );
  }

  hasStoredWait(id: string): boolean {
    return this.#storedWaits.has(id);
  }

  ended(id: string): FinishedStep | undefined {
    return this.#finishedWaits.get(id);
  }

  /** Registers the waits stored by earlier runs. */
  addLoadedWaits(waits: readonly StoredWait[]): void {
    for (const { kind, name, dueInMs, racesLost, state } of waits) {
      const dueMs = toDeadlineMs(dueInMs);
      const wait: Wait = { kind, name, racesLost, dueMs, isLost: state === "lost" };
      this.#storedWaits.set(toStepId(kind, name), wait);
      if (state === "open") this.#openWaits.set(toStepId(kind, name), wait);
    }
  }

  /**
   * Registers a waiting step that this run has just stored. If it is the delay before a step's
   * retry, it replaces that step's previous retry delay.
   */
  addNewWait({ kind, name }: NewStep, { dueInMs }: WrittenStep): void {
    const id = toStepId(kind, name);
    const racesLost = this.#storedWaits.get(id)?.racesLost ?? 0;
    const wait: Wait = { kind, name, dueMs: toDeadlineMs(dueInMs), racesLost, isLost: false };
    if (kind === "retry") this.removeWait(id);
    this.#storedWaits.set(id, wait);
    // A query sent for another wait may already have marked this one as finished.
    if (!this.#finishedWaits.has(id)) this.#openWaits.set(id, wait);
  }

  /**
   * Marks waits as finished and returns their ids. Skips waits that have since lost a race, because
   * their results are about to be discarded.
   */
  markFinished(ended: readonly FinishedStep[]): readonly string[] {
    return ended.flatMap((step) => {
      const id = toStepId(step.kind, step.name);
      if (this.#unsavedWaits.has(id)) return [];
      this.#openWaits.delete(id);
      this.#finishedWaits.set(id, step);
      return id;
    });
  }

  markDeadlocked(names: readonly string[]): void {
    for (const name of names) this.#deadlockedSteps.set(toStepId("jobs", name), name);
  }

  unsavedWaits(): readonly WaitRaceResult[] {
    return [...this.#unsavedWaits.values()];
  }

  /** Marks these waits as saved, except any that changed again while the write was in flight. */
  markWaitsSaved(unsavedWaits: readonly WaitRaceResult[]): void {
    for (const wait of unsavedWaits) {
      const id = toStepId(wait.kind, wait.name);
      if (this.#unsavedWaits.get(id) === wait) this.#unsavedWaits.delete(id);
    }
  }

  /** Removes a wait from the cache because its row is being deleted or rewritten. */
  removeWait(id: string): void {
    const caches = [this.#finishedWaits, this.#storedWaits, this.#openWaits, this.#unsavedWaits];
    for (const cache of caches) cache.delete(id);
  }

  /**
   * @throws {QueueError} `STEP_MISUSED` if the step waits for a child job that in turn waits for
   * this job.
   */
  assertNotDeadlocked(id: string): void {
    const name = this.#deadlockedSteps.get(id);
    if (name !== undefined)
      throw stepMisusedError(
        `Step "${name}" waits for a job that waits for this one, causing a deadlock. That happens after a requeue of jobs with crossed ordering keys. Requeue this job again once its children have run.`,
      );
  }

  /**
   * Returns a promise for the result of a waiting step, such as a sleep. The promise never settles
   * unless the step has finished or finishes during this run of the handler.
   */
  waitForResult(id: string, callState: StepCallState): Promise<FinishedStep> {
    return new Promise((resolve) => {
      this.#pendingWaiters.set(id, { callState, resolve, isResultQueued: false });
      if (!this.#isStopped && !this.#finishedWaits.has(id))
        this.#deadlineTimer ??= unrefTimer(setInterval(() => this.#pollIfDue(), DEADLINE_CHECK_MS));
      callState.onLostRaceChange = () => this.#applyRaceResult(id);
      this.#applyRaceResult(id);
    });
  }

  /** Queries which waits are over, and delivers their results to the handler. */
  async check(position?: number): Promise<void> {
    this.#polledAtMs = monotonicMs();
    for (const id of await this.#options.finishReadyWaits(position)) this.#resolveIfFinished(id);
  }

  /**
   * The ids of the waiting steps whose promises are unresolved, excluding those that lost a
   * `step.race`.
   */
  pendingWaitIds(): readonly string[] {
    const waiters = [...this.#pendingWaiters];
    return waiters.flatMap(([id, { callState }]) => (callState.hasLostRace ? [] : id));
  }

  /**
   * Reopens waits that are stored as losers of a `step.race`, but that the handler is now waiting
   * for. This happens if the handler's code changed, or if a requeue deleted the winning step.
   * Returns true if any wait was reopened.
   */
  reopenNeededWaits(): boolean {
    const lost = [...this.#pendingWaiters].filter(
      ([id, { callState }]) => !callState.hasLostRace && this.#storedWaits.get(id)?.isLost === true,
    );
    for (const [id, { callState }] of lost) this.#closeOrReopenWait(id, callState);
    if (lost.length > 0) this.#startPoll();
    return lost.length > 0;
  }

  /**
   * Closes open sleeps and message waits that the handler did not reach, because they were removed
   * from its code. Otherwise the job would appear to be waiting for them. Like the losers of a
   * race, they reopen if a later run reaches them.
   *
   * Waits for child jobs stay open, which keeps the children from being pruned before their results
   * are stored.
   */
  closeUnusedWaits(): void {
    const reached = new Set(this.pendingWaitIds());
    for (const [id, { kind, racesLost }] of this.#openWaits)
      if ((kind === "sleep" || kind === "message") && !reached.has(id))
        this.#closeOrReopenWait(id, { raceLosses: racesLost, hasLostRace: true });
  }

  /** Maps the name of each message wait to whether the handler has consumed its result. */
  receivedMessages(): Record<string, boolean> {
    return Object.fromEntries(
      [...this.#pendingWaiters, ...this.#resolvedWaiters]
        .filter(([id]) => isMessageWait(id))
        .map(([id, { callState }]) => [
          id.slice(MESSAGE_STEP_PREFIX.length),
          this.#resolvedWaiters.has(id) && callState.isAwaited && !callState.hasLostRace,
        ]),
    );
  }

  /** Stops checking deadlines, once the run is over. */
  stop(): void {
    this.#isStopped = true;
    clearInterval(this.#deadlineTimer);
  }

  #resolveIfFinished(id: string): void {
    const ended = this.#finishedWaits.get(id);
    const waiter = this.#pendingWaiters.get(id);
    if (ended === undefined || waiter === undefined) return;
    const { callState } = waiter;
    if (callState.hasLostRace || waiter.isResultQueued) return;
    waiter.isResultQueued = true;
    void this.#inFlightWork.add(async () => {
      await this.#resultOrder.waitForEarlier(ended.position);
      waiter.isResultQueued = false;
      // While earlier results were being delivered, this step may have lost a `step.race`. Its
      // result is then no longer valid, so check again instead of delivering it.
      if (callState.hasLostRace || this.#finishedWaits.get(id) !== ended)
        return this.#resolveIfFinished(id);
      this.#pendingWaiters.delete(id);
      this.#resolvedWaiters.set(id, waiter);
      if (isMessageWait(id) && !callState.isAwaited) this.#unawaitedMessages.set(id, callState);
      callState.position = ended.position;
      waiter.resolve(ended);
    });
  }

  /**
   * Starts a background query for sleeps, messages and child jobs that the handler no longer needs
   * to wait for. If it fails, polling stops until the job's next run.
   */
  #startPoll(position?: number): void {
    void this.#inFlightWork.add(() => this.check(position).catch(() => this.stop()));
  }

  #startPollIfActive(): void {
    if (!this.#isStopped && this.#leased.commit === "none") this.#startPoll();
  }

  /**
   * Periodically checks whether a sleep has ended or a message or child result has arrived. This
   * lets such a wait win a `step.race` against a step that is still running.
   */
  #pollIfDue(): void {
    if (this.#leased.abortReason !== undefined) this.stop();
    else if (this.#isPollDue())
      this.#startPoll(this.#resultOrder.reservePositions(MAX_WAITS_PER_CHECK));
    else if (!this.isPollInFlight && this.dueMs <= monotonicMs()) this.#startPollIfActive();
  }

  /**
   * Whether it is time to poll for the messages and child jobs that the handler is waiting for.
   *
   * No poll starts while a step's value is being written. A message that arrived during the step
   * must reach the handler first, and such a poll would order it after the value.
   */
  #isPollDue(): boolean {
    if (this.#resultOrder.isWriting || this.#leased.commit !== "none") return false;
    const nextCheckMs = monotonicMs() + DEADLINE_CHECK_MS;
    const isDue = nextCheckMs > this.#polledAtMs + this.#options.pollIntervalMs;
    return isDue && this.#leased.steps?.hasStepInFlight === true && this.hasOpenWait();
  }

  #applyRaceResult(id: string): void {
    const callState = this.#pendingWaiters.get(id)?.callState ?? this.#unawaitedMessages.get(id);
    if (callState === undefined) return;
    if (this.#isWaitRowOutdated(id, callState)) {
      this.#closeOrReopenWait(id, callState);
      // A `step.waitFor` that loses a `step.race` does not consume its message, so check whether
      // another waiting step can now receive it.
      if (!callState.hasLostRace || this.hasOpenWait("message")) this.#startPollIfActive();
    }
    this.#resolveIfFinished(id);
    this.#inFlightWork.checkIdle();
  }

  /**
   * Whether the wait's row must be updated, because the wait has lost a `step.race` or is awaited
   * again after losing.
   *
   * Each run replays the races of earlier runs. A replayed loss must not close the wait, which may
   * have received a message since. Comparing with the stored loss count identifies such replays.
   */
  #isWaitRowOutdated(id: string, { raceLosses, hasLostRace }: StepCallState): boolean {
    const wait = this.#storedWaits.get(id);
    if (wait === undefined) return false;
    const isAwaitedAgain = wait.isLost && !hasLostRace;
    return raceLosses > wait.racesLost || (raceLosses === wait.racesLost && isAwaitedAgain);
  }

  /**
   * Marks a waiting step as abandoned because it lost a `step.race`, or as active because the
   * handler awaits it again. Any result is discarded. This changes only memory; a later statement
   * updates the row.
   */
  #closeOrReopenWait(
    id: string,
    { raceLosses, hasLostRace }: Pick<StepCallState, "raceLosses" | "hasLostRace">,
  ): void {
    const stored = this.#storedWaits.get(id) as Wait;
    const wait: Wait = { ...stored, racesLost: raceLosses, isLost: hasLostRace };
    this.removeWait(id);
    this.#storedWaits.set(id, wait);
    this.#unsavedWaits.set(id, wait);
    if (!hasLostRace) this.#openWaits.set(id, wait);
  }
}
