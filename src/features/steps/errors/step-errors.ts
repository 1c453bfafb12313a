import { Buffer } from "node:buffer";
import { sanitizeError } from "../../../base/sanitize-error.js";
import { monotonicMs } from "../../../base/time.js";
import {
  attemptEventFields,
  isLastAttempt,
  type LeasedJob,
} from "../../../engine/lease/leased-job.js";
import type { ErrorStepFields } from "../../../engine/lease/step-tracker.js";
import { errorKind, StepFailedError } from "../../../errors.js";
import { isWaitStepKind, type StepKind } from "../../../row/steps.js";
import type { JobStepStore, StepsDeps } from "../run-step-store.js";
import type { StepRef } from "../sql/write.js";
import type { ResultSequencer, StepCallState } from "../step-promises.js";
import { stepMisusedError, toStepId } from "../step-rules.js";
import { changedFieldAdvice, lostClassMessage, lostFieldMessage, REPEAT_ADVICE } from "./advice.js";
import { BranchGuard } from "./branch-guard.js";
import { deserializeError } from "./deserialize.js";
import {
  calledAnotherStep,
  countAdditions,
  type ErrorRecord,
  hasLostFields,
  isFinal,
  isOutdated,
  MAX_STORED_ERRORS,
  MAX_TOTAL_ERROR_BYTES,
  mustStoreError,
  SHORT_BODY_BYTES,
  type StoredFailure,
  toErrorRow,
} from "./error-record.js";
import { type SerializedError, serializeError } from "./serialize.js";
import { MAX_BODY_BYTES } from "./store-body.js";
import { collectErrorChain } from "./untracked-reads.js";
import { watchClassOfOriginal } from "./watch-classes.js";
import { watchFields } from "./watch-fields.js";

const UNTRANSLATABLE_CHARACTER = "22P05";

/** The parts of a `StepRun` that its errors need. */
interface Run {
  readonly steps: JobStepStore;
  readonly order: ResultSequencer;
  readonly hasHandlerThrown: boolean;
  hasEnded(): boolean;
  endWithError(error: unknown): void;
  endWithRerun(write: () => Promise<void>): Promise<void>;
  /** Fails the job with `STEP_MISUSED` and throws, unless the handler has ended. */
  refuse(message: string): void;
}

/**
 * Stores and replays step errors, so that a handler that catches one takes the same path in every
 * run (ADR 0047).
 *
 * Invariant: a caught error is stored before the handler starts a new step or suspends. Later runs
 * get a copy of the error instead of running the step again, until the error causes an attempt to
 * fail.
 */
export class StepErrors {
  readonly #leased: LeasedJob;
  readonly #deps: StepsDeps;
  readonly #run: Run;
  /** How many errors each step has had. */
  readonly #errorCounts = new Map<string, number>();
  /** The errors delivered to the handler, in order. */
  readonly #thrown: ErrorRecord[] = [];
  /** Step errors that the handler has received, but that are not in the database yet. */
  readonly #unsavedErrors = new Set<ErrorRecord>();
  #totalBytes = 0;
  #errorsSinceLastStep: ErrorRecord[] = [];
  readonly #branches = new BranchGuard();
  /**
   * Errors that running a step again would not fix: permanent step failures, failed children and
   * failed commits.
   */
  readonly #nonRetryableErrors = new Set<unknown>();
  /**
   * Set when a wait times out, a child job or commit fails, or a step fails permanently. Cleared
   * when the handler calls its next step.
   */
  #hasJustFailed = false;
  /**
   * The most recent step error, which the handler's `catch` block is assumed to be handling.
   * Cleared when the failed step is called again or something else fails.
   */
  #currentError: ErrorRecord | undefined;

  constructor(leased: LeasedJob, deps: StepsDeps, run: Run) {
    this.#leased = leased;
    this.#deps = deps;
    this.#run = run;
  }

  /** The number of step errors delivered to the handler. */
  get count(): number {
    return this.#thrown.length;
  }

  get hasUnsavedErrors(): boolean {
    return this.#unsavedErrors.size > 0 || this.#thrown.some(isOutdated);
  }

  /**
   * Whether a step threw this error during the job's last attempt.
   *
   * @param error If omitted or not caused by a step, the latest step error is checked instead.
   */
  isFromLastAttempt(error?: unknown): boolean {
    const chain = error === undefined ? undefined : collectErrorChain(error);
    const matching = chain && this.#thrown.findLast((each) => chain.has(each.error));
    return (matching ?? this.#currentError)?.isFromLastAttempt === true;
  }

  /** Whether `error` comes from a step that has no retries left. */
  isFinal(error: unknown): boolean {
    return this.#thrown.some((each) => each.error === error && isFinal(each));
  }

  /** Called whenever the handler calls a step, new or replayed. */
  onStepCalled(id: string): void {
    if (this.#currentError !== undefined && id === toStepId("step", this.#currentError.step))
      this.#currentError = undefined;
    this.#branches.onStepCalled(id);
    this.#hasJustFailed = false;
    for (const thrown of this.#errorsSinceLastStep) thrown.next = id;
    this.#errorsSinceLastStep = [];
  }

  /** Called just before the handler receives a step's value or error. */
  onStepSettled(failure: { readonly error: unknown } | undefined): void {
    if (this.count > 0) this.#branches.onStepSettled();
    if (failure !== undefined) this.onFailure(failure.error);
  }

  /** Beside other steps, a wait can end within the run, so only one that ran alone counts. */
  onCallEnded(kind: StepKind, id: string): void {
    if (this.#branches.onCallEnded(id) && isWaitStepKind(kind))
      for (const thrown of this.#thrown) thrown.isAfterWait = true;
  }

  /**
   * Called when the handler learns that a step or `commit` failed. There is no `error` if a wait
   * timed out.
   */
  onFailure(error?: unknown): void {
    const thrown = this.#thrown.findLast((each) => each.error === error);
    if (thrown !== undefined && !isFinal(thrown)) return;
    this.#hasJustFailed = true;
    if (error === undefined) return;
    this.#nonRetryableErrors.add(error);
    this.#currentError = undefined;
  }

  /**
   * Rejects with the error that this call of the step threw in an earlier run. Returns undefined if
   * none is stored.
   */
  replay(
    step: string,
    priorErrorCount: number,
    callState: StepCallState,
  ): Promise<never> | undefined {
    const row = this.#nextErrorRowName(step);
    const stored = this.#run.steps.ended(toStepId("error", row));
    if (stored === undefined) return undefined;
    const { error, escaped, attempts, next, isOfLastAttempt, hasReadFields } =
      stored.value as StoredFailure;
    const copy: SerializedError = escaped === undefined ? error : JSON.parse(escaped);
    const call = { callState, step, row, position: stored.position, priorErrorCount };
    const record: ErrorRecord = { ...call, error, copy, attempts, next, isStored: true };
    record.isFromLastAttempt = isOfLastAttempt;
    record.hasReadFields = hasReadFields;
    record.error = this.#restore(record);
    return this.#throwToHandler(record);
  }

  /**
   * Records an error that a step has just thrown, and rejects with it. If the step has retry
   * options, the error is wrapped in a `StepFailedError`, as it will be on replay.
   */
  add(
    step: string,
    error: unknown,
    { startedAtMs, ...tried }: FailedTry,
    callState: StepCallState,
  ): Promise<never> {
    const maxBytes = this.#totalBytes > MAX_TOTAL_ERROR_BYTES ? SHORT_BODY_BYTES : MAX_BODY_BYTES;
    const { errorClasses } = this.#deps;
    const copy = serializeError(error, errorClasses, maxBytes, (original, stored) => {
      watchFields(original, stored, maxBytes);
      if (tried.attempts !== undefined) return;
      watchClassOfOriginal(original, errorClasses, {
        leased: this.#leased,
        stored,
        isRunning: () => this.#branches.isHandlerRunning,
        onMatch: (name, isCertain) => this.#onClassMatched(record, name, isCertain),
      });
    });
    const [row, position] = [this.#nextErrorRowName(step), this.#run.order.nextErrorPosition()];
    const call = { callState, step, row, position, ranMs: [startedAtMs, monotonicMs()] as const };
    const record: ErrorRecord = { ...call, ...tried, error, copy, isStored: false };
    if (isFinal(record)) record.error = this.#restore(record);
    return this.#throwToHandler(record);
  }

  /** Stores all caught errors, before the handler continues. */
  store(): Promise<void> {
    return this.#writeChanges(() => true, []);
  }

  /**
   * Stores the errors of steps that must not run again, because they failed permanently or lost a
   * `step.race`. Called when the handler has finished. Other errors are left unstored, so their
   * steps run again if the job is retried.
   */
  storeFinalErrors(): Promise<void> {
    return this.#writeChanges(mustStoreError, []);
  }

  /** Ends the run if the copy of an error has changed the handler's branch, or would do so. */
  async beforeNewStep(isWait: boolean): Promise<void> {
    for (const thrown of isWait ? this.#thrown : [])
      if (thrown.ranMs && !thrown.hasReadFields && hasLostFields(thrown.copy))
        thrown.hasReadFields = true;
    const repeated = this.repeatDivergedStep(false);
    if (repeated !== undefined) return repeated;
    if (this.#thrown.some((each) => each.matchedClass || each.mayHaveMatched))
      await this.#refuseLostClass();
  }

  /** If a copy has led to another branch, ends the run, so that its step throws an original again. */
  repeatDivergedStep(isAtEnd: boolean): Promise<void> | undefined {
    const diverged = this.#branches.findDiverged(isAtEnd);
    if (diverged === undefined || this.#run.hasEnded()) return undefined;
    return this.#run.endWithRerun(() => this.#discardStep(diverged));
  }

  #discardStep(diverged: ErrorRecord): Promise<void> {
    this.#warnOfRepeat([diverged], REPEAT_ADVICE.diverged);
    return this.#discardErrors(this.#thrown.filter(({ step }) => step === diverged.step));
  }

  async #refuseLostClass(): Promise<void> {
    // A limiter starts its next step while an error is still on its way out of the handler.
    await new Promise(setImmediate);
    if (this.#run.hasHandlerThrown || this.#run.hasEnded()) return;
    const { step, matchedClass } = this.#thrown.find((each) => each.matchedClass) ?? {};
    // A replay has a copy of its own, which shows whether it is this handler that tests the class.
    if (!step || !matchedClass) return this.#run.endWithRerun(() => this.store());
    // The step that followed the latest errors never starts, so it undoes nothing.
    for (const thrown of this.#unsavedErrors)
      if (!this.#run.steps.ended(String(thrown.next))) thrown.next = undefined;
    this.#run.endWithError(stepMisusedError(lostClassMessage(step, matchedClass)));
  }

  /**
   * The handler has thrown `error`. Decides which stored step errors to delete, so that their steps
   * run again on retry:
   *
   * - If `error` is or wraps a step's error: those of that step and of the steps called after it.
   * - If the handler created `error` itself, as in `if (failures > 0) throw`: all of them.
   * - If `error` follows a failure that a retry cannot fix, such as a failed child job: none.
   * - If `error` follows a new step error: none, since that step alone may have caused it.
   *
   * @param lastDelivered The sequence number of the last step result that the handler received.
   */
  analyzeFailure(error: unknown, lastDelivered: number): FailureAnalysis {
    const chain = collectErrorChain(error);
    const matching = this.#thrown.filter((each) => chain.has(each.error) && !isFinal(each));
    // Select the stored errors that may be deleted. If a step threw and later succeeded, its error
    // must stay: the step will not run again, so only the stored copy can reproduce the error.
    const handled = this.#thrown.filter(
      (each) =>
        each.isStored &&
        !mustStoreError(each) &&
        !this.#run.steps.ended(toStepId("step", each.step)),
    );
    const areAllReplayed = this.#thrown.every(({ ranMs }) => ranMs === undefined);
    const none: FailureAnalysis = {
      mayBeUnrelated: false,
      areAllReplayed: false,
      discard: () => this.storeFinalErrors(),
    };
    if (matching.length > 0) {
      const discard = (): Promise<void> =>
        this.#discardErrors(this.#errorsToDiscard(matching, handled, lastDelivered));
      return { ...none, areAllReplayed, discard };
    }
    const isOther =
      this.#hasJustFailed || [...chain].some((each) => this.#nonRetryableErrors.has(each));
    if (isOther || handled.length === 0 || this.#unsavedErrors.size > 0) return none;
    // The handler caught step errors and then threw an error of its own. `FailJob` and `SnoozeJob`
    // are deliberate, so assume that the step errors caused them. Any other error may be unrelated.
    const mayBeUnrelated = errorKind(error) === undefined;
    const discard = (): Promise<void> =>
      this.#discardErrors(this.#warnOfRepeat(handled, REPEAT_ADVICE.ownError));
    return { mayBeUnrelated, areAllReplayed: mayBeUnrelated && areAllReplayed, discard };
  }

  /**
   * The handler has rethrown the step errors in `matching`. Returns the errors to delete before the
   * retry: all errors of those steps, and of any step called after the first of them failed.
   */
  #errorsToDiscard(
    matching: readonly ErrorRecord[],
    handled: readonly ErrorRecord[],
    lastDelivered: number,
  ): readonly ErrorRecord[] {
    const steps = new Set(matching.map(({ step }) => step));
    const first = this.#thrown.indexOf(matching[0] as ErrorRecord);
    const later = handled.filter((each) => each.priorErrorCount > first && !steps.has(each.step));
    const continued = matching.filter((each) => each.isStored && calledAnotherStep(each));
    const diverged = continued.filter((each) => this.#branches.hasSkippedNext(each));
    this.#warnOfRepeat(diverged, REPEAT_ADVICE.diverged);
    // Warn if the handler received another step's result before it rethrew. Merely starting another
    // step does not count, since a limiter such as p-limit does that automatically.
    const late = continued.filter(
      (each) => !diverged.includes(each) && each.position < lastDelivered,
    );
    this.#warnOfRepeat(late, REPEAT_ADVICE.rethrown);
    return [
      ...this.#thrown.filter(({ step }) => steps.has(step)),
      ...this.#warnOfRepeat(later, REPEAT_ADVICE.laterError),
    ];
  }

  /**
   * Returns the step details to store with a failed attempt's error. A requeue uses them (ADR
   * 0044):
   *
   * - `step` is the step that threw the error, which the requeue runs again.
   * - `afterStep` is a failed step after which the handler called other steps. Those may have
   *   undone earlier work.
   */
  getFailedStepInfo(error: unknown): ErrorStepFields {
    const chain = collectErrorChain(error);
    const { step, ranMs } = this.#thrown.findLast((each) => chain.has(each.error)) ?? {};
    const agoMs = (atMs: number): number => Math.round(monotonicMs() - atMs);
    return {
      step,
      stepRanMs: ranMs && [agoMs(ranMs[0]), agoMs(ranMs[1])],
      afterStep: this.#thrown.findLast((each) => !each.isStored && calledAnotherStep(each))?.step,
    };
  }

  #nextErrorRowName(step: string): string {
    return `${(this.#errorCounts.get(step) ?? 0) + 1} ${step}`;
  }

  #onClassMatched(record: ErrorRecord, name: string, isCertain: boolean): void {
    // The handler cannot have tested an error that it has not received yet.
    if (!this.#thrown.includes(record)) return;
    if (isCertain) record.matchedClass ??= name;
    else record.mayHaveMatched = record.isStored || this.#unsavedErrors.has(record);
  }

  /**
   * Builds the error that the handler gets in place of the original. Load alone can cause a replay,
   * so the copy refuses only what would be refused in every run. It throws on the spot, because the
   * caller may be a step that would act on the wrong answer.
   */
  #restore(record: ErrorRecord): unknown {
    const { step, attempts, copy } = record;
    // A step that has failed for good never runs again, and has thrown a copy in every run.
    const onUse = (): void => void (isFinal(record) || this.#branches.onCopyUsed(record));
    const error = deserializeError(copy, this.#deps.errorClasses, {
      onUse,
      onLostClass: (name) => this.#run.refuse(lostClassMessage(step, name)),
      onMiss: (field, isUnstored) => {
        if (isUnstored && record.hasReadFields && record.isAfterWait)
          return this.#run.refuse(lostFieldMessage(record, field));
        onUse();
        this.#warnOfChangedField(record, field);
      },
    });
    return attempts === undefined ? error : new StepFailedError(step, attempts, error);
  }

  #warnOfChangedField(record: ErrorRecord, field: string): void {
    const { warnedErrorFields, emit } = this.#deps;
    // A body counts as one field, since its keys are unbounded. So are the names of steps.
    const key = `${this.#leased.job.name} ${field.split(".", field.startsWith("data.") ? 1 : 2).join()}`;
    if (warnedErrorFields.has(key)) return;
    warnedErrorFields.add(key);
    const details = { step: record.step, field, advice: changedFieldAdvice(field) };
    emit?.({ type: "step.error_field_dropped", ...attemptEventFields(this.#leased), ...details });
  }

  #warnOfRepeat(records: readonly ErrorRecord[], advice: string): readonly ErrorRecord[] {
    const event = { type: "step.repeated", ...attemptEventFields(this.#leased), advice } as const;
    for (const step of new Set(records.map((each) => each.step)))
      this.#deps.emit?.({ ...event, step });
    return records;
  }

  async #throwToHandler(thrown: ErrorRecord): Promise<never> {
    const { step, position, isStored } = thrown;
    this.#measure(thrown);
    this.#errorCounts.set(step, (this.#errorCounts.get(step) ?? 0) + 1);
    await this.#run.order.waitForEarlier(position, true);
    thrown.callState.position = position - 0.5;
    this.#leased.ensureStepTracker().recordStepError(this);
    this.#thrown.push(thrown);
    this.#currentError = thrown;
    thrown.isFromLastAttempt ||= isLastAttempt(this.#leased.job);
    if (thrown.next === undefined) this.#errorsSinceLastStep.push(thrown);
    if (!isStored && this.count <= MAX_STORED_ERRORS) this.#unsavedErrors.add(thrown);
    if (this.count === MAX_STORED_ERRORS + 1) this.#warnOfRepeat([thrown], REPEAT_ADVICE.tooMany);
    throw thrown.error;
  }

  #measure(thrown: ErrorRecord): void {
    const bytes = Buffer.byteLength(JSON.stringify(thrown.copy));
    this.#totalBytes += bytes - (thrown.size?.bytes ?? 0);
    thrown.size = { bytes, additions: countAdditions(thrown) };
  }

  #discardErrors(records: readonly ErrorRecord[]): Promise<void> {
    const discarded = records.filter((each) => !isFinal(each));
    return this.#writeChanges(mustStoreError, discarded);
  }

  /**
   * Stores the errors selected by `shouldStore`, and deletes those in `discard`. If a step has
   * failed permanently, the row for its retry delay is deleted too.
   */
  #writeChanges(
    shouldStore: (thrown: ErrorRecord) => boolean,
    discard: readonly ErrorRecord[],
    mustEscape: boolean = false,
  ): Promise<void> {
    const written = this.#run.steps.change(() => {
      const outdated = this.#thrown.filter((each) => isOutdated(each) && !discard.includes(each));
      const stored = [...new Set([...this.#unsavedErrors, ...outdated])].filter(shouldStore);
      for (const thrown of stored) {
        this.#unsavedErrors.add(thrown);
        this.#measure(thrown);
      }
      const discarded = discard.filter(({ isStored }) => isStored);
      return {
        errors: stored.map((thrown) => ({
          ...toErrorRow(thrown, mustEscape),
          afterPosition: this.#run.steps.lastResultBefore("error", thrown.step),
        })),
        discarded: [
          ...discarded.map(({ row }): StepRef => ({ kind: "error", name: row })),
          ...stored.filter(isFinal).map(({ step }): StepRef => ({ kind: "retry", name: step })),
        ],
        onWritten: () => {
          for (const thrown of discarded) thrown.isStored = false;
          for (const thrown of stored) {
            thrown.isStored = true;
            this.#unsavedErrors.delete(thrown);
          }
        },
      };
    });
    // The app does not choose a response's characters, which a database outside UTF-8 may lack.
    return written.catch((error: unknown) => {
      if (mustEscape || sanitizeError(error).code !== UNTRANSLATABLE_CHARACTER) throw error;
      return this.#writeChanges(shouldStore, discard, true);
    });
  }
}

/** How the error that ends an attempt relates to the stored step errors. */
export interface FailureAnalysis {
  /**
   * True if the handler threw its own error, which may be unrelated to the step errors that it
   * caught.
   */
  readonly mayBeUnrelated: boolean;
  /**
   * True if all step errors in this run were copies stored by earlier runs. No step was actually
   * retried, so the attempt does not count.
   */
  readonly areAllReplayed: boolean;
  /** Deletes the stored errors that caused the failure, so that their steps run again. */
  discard(): Promise<void>;
}

export interface FailedTry extends Pick<ErrorRecord, "priorErrorCount" | "attempts" | "tries"> {
  readonly startedAtMs: number;
}
