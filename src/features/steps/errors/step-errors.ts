import { Buffer } from "node:buffer";
import { sanitizeError } from "../../../base/sanitize-error.js";
import { monotonicMs } from "../../../base/time.js";
import { isLastAttempt, type LeasedJob } from "../../../engine/lease/leased-job.js";
import type { ErrorStepFields } from "../../../engine/lease/step-tracker.js";
import { errorKind, StepFailedError } from "../../../errors.js";
import type { JobStepStore, StepsDeps } from "../run-step-store.js";
import type { StepRef } from "../sql/write.js";
import type { ResultSequencer, StepCallState } from "../step-promises.js";
import { toStepId } from "../step-rules.js";
import { deserializeError } from "./deserialize.js";
import {
  calledAnotherStep,
  type ErrorRecord,
  isFinal,
  MAX_STORED_ERRORS,
  MAX_TOTAL_ERROR_BYTES,
  mustStoreError,
  SHORT_BODY_BYTES,
  type StoredFailure,
  toErrorRow,
} from "./error-record.js";
import { findUnknownClass, type SerializedError, serializeError } from "./serialize.js";
import { collectErrorChain } from "./untracked-reads.js";
import { STEP_NOT_RETRIED_ADVICE, STEP_RETRY_ADVICE, StepErrorWarnings } from "./warnings.js";

const UNTRANSLATABLE_CHARACTER = "22P05";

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
  readonly #steps: JobStepStore;
  readonly #resultOrder: ResultSequencer;
  readonly #warnings: StepErrorWarnings;
  /** How many errors each step has had. */
  readonly #errorCounts = new Map<string, number>();
  /** The errors delivered to the handler, in order. */
  readonly #thrown: ErrorRecord[] = [];
  /** Step errors that the handler has received, but that are not in the database yet. */
  readonly #unsavedErrors = new Set<ErrorRecord>();
  #totalBytes = 0;
  #errorsSinceLastStep: ErrorRecord[] = [];
  /**
   * What the handler did next after it read a class or field that a replayed error had lost in JSON
   * serialization. Used to detect that it took a different branch than with the original error.
   * Keyed by the name of the error's row.
   */
  readonly #actionAfterMissingField = new Map<string, NextHandlerAction>();
  readonly #calledStepIds = new Set<string>();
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

  constructor(leased: LeasedJob, deps: StepsDeps, steps: JobStepStore, order: ResultSequencer) {
    this.#leased = leased;
    this.#deps = deps;
    this.#steps = steps;
    this.#resultOrder = order;
    this.#warnings = new StepErrorWarnings(leased, deps);
  }

  /** The number of step errors delivered to the handler. */
  get count(): number {
    return this.#thrown.length;
  }

  get hasUnsavedErrors(): boolean {
    return this.#unsavedErrors.size > 0;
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

  /**
   * Whether `error` comes from a step that has no retries left. Do not use `instanceof` here:
   * replayed errors record such checks to detect a handler that depends on their class, and ours
   * would be mistaken for the handler's.
   */
  isFinal(error: unknown): boolean {
    return this.#thrown.some((each) => each.error === error && isFinal(each));
  }

  /** Called whenever the handler calls a step, new or replayed. */
  onStepCalled(id: string): void {
    if (this.#currentError !== undefined && id === toStepId("step", this.#currentError.step))
      this.#currentError = undefined;
    this.#calledStepIds.add(id);
    this.#recordHandlerAction("called a step");
    this.#hasJustFailed = false;
    for (const thrown of this.#errorsSinceLastStep) thrown.next = id;
    this.#errorsSinceLastStep = [];
  }

  /** Called just before the handler receives a step's value or error. */
  onStepSettled(failure: { readonly error: unknown } | undefined): void {
    this.#recordHandlerAction("awaited other things");
    if (failure !== undefined) this.onFailure(failure.error);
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
    const stored = this.#steps.ended(toStepId("error", row));
    if (stored === undefined) return undefined;
    const {
      error: plain,
      escaped,
      attempts,
      next,
      isOfLastAttempt: isFromLastAttempt = false,
    } = stored.value as StoredFailure;
    const copy: SerializedError = escaped === undefined ? plain : JSON.parse(escaped);
    const error =
      attempts === undefined
        ? deserializeError(copy, this.#deps.errorClasses, (field) => {
            this.#onMissingFieldRead(row);
            this.#warnings.warnDroppedField(step, field);
          })
        : this.#stepFailedError(step, attempts, copy);
    const { position } = stored;
    return this.#throwToHandler({
      callState,
      step,
      row,
      position,
      error,
      copy,
      attempts,
      priorErrorCount,
      next,
      ranMs: undefined,
      unknownClass: undefined,
      isFromLastAttempt,
      isStored: true,
    });
  }

  /**
   * Records an error that a step has just thrown, and rejects with it. If the step has retry
   * options, the error is wrapped in a `StepFailedError`, as it will be on replay.
   */
  add(
    step: string,
    thrown: unknown,
    { priorErrorCount, startedAtMs, attempts, tries }: FailedTry,
    callState: StepCallState,
  ): Promise<never> {
    const maxBodyBytes = this.#totalBytes > MAX_TOTAL_ERROR_BYTES ? SHORT_BODY_BYTES : undefined;
    const copy = serializeError(thrown, this.#deps.errorClasses, maxBodyBytes);
    const error = attempts === undefined ? thrown : this.#stepFailedError(step, attempts, copy);
    return this.#throwToHandler({
      callState,
      step,
      row: this.#nextErrorRowName(step),
      position: this.#resultOrder.nextErrorPosition(),
      error,
      copy,
      attempts,
      tries,
      priorErrorCount,
      next: undefined,
      ranMs: [startedAtMs, monotonicMs()],
      unknownClass: findUnknownClass(copy),
      isFromLastAttempt: false,
      isStored: false,
    });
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

  /**
   * Finds a replayed error that sent the handler down a different branch than the original error
   * did. The sign is that the handler read something missing from the stored copy, and then skipped
   * the step that it originally called next.
   *
   * @param isAtEnd Whether the handler has finished. If not, a read counts only if a step call
   * followed it immediately, because later calls may come from parallel code.
   */
  findReplayMismatch(isAtEnd: boolean): ErrorRecord | undefined {
    const rows = new Set<string>();
    for (const [row, action] of this.#actionAfterMissingField)
      if (isAtEnd || action === "called a step") rows.add(row);
    if (rows.size === 0) return undefined;
    return this.#thrown.find((each) => rows.has(each.row) && this.#hasReplayMismatch(each));
  }

  /**
   * Deletes a step's stored errors, so that it runs again. Used when the handler took a different
   * branch on the stored copy of an error than on the original.
   */
  discardStepErrors({ step }: ErrorRecord): Promise<void> {
    this.#warnings.warn(step, STEP_RETRY_ADVICE.diverged);
    return this.#discardErrors(this.#thrown.filter((each) => each.step === step));
  }

  /**
   * The handler has thrown `error`. Decides which stored step errors to delete, so that their steps
   * run again on retry:
   *
   * - If `error` is or wraps a step's error: those of that step and of the steps called after it.
   * - If the handler created `error` itself, as in `if (failures > 0) throw`: all of them.
   * - If `error` follows a failure that a retry cannot fix, such as a failed child job: none.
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
        each.isStored && !mustStoreError(each) && !this.#steps.ended(toStepId("step", each.step)),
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
    if (isOther || handled.length === 0) return none;
    if (this.hasUnsavedErrors) {
      this.#warnings.warnForEachStep(handled, STEP_NOT_RETRIED_ADVICE, "step.not_repeated");
      return none;
    }
    // The handler caught step errors and then threw an error of its own. `FailJob` and `SnoozeJob`
    // are deliberate, so assume that the step errors caused them. Any other error may be unrelated.
    const mayBeUnrelated = errorKind(error) === undefined;
    const discard = (): Promise<void> =>
      this.#discardErrors(this.#warnings.warnForEachStep(handled, STEP_RETRY_ADVICE.ownError));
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
    for (const thrown of matching.filter((each) => each.isStored && calledAnotherStep(each))) {
      if (this.#hasReplayMismatch(thrown))
        this.#warnings.warn(thrown.step, STEP_RETRY_ADVICE.diverged);
      // Warn about a late rethrow: the handler caught this error, received another step's result,
      // and only then rethrew. Merely starting another step does not count, since a limiter such as
      // p-limit does that automatically.
      else if (thrown.position < lastDelivered)
        this.#warnings.warn(thrown.step, STEP_RETRY_ADVICE.rethrown);
    }
    return [
      ...this.#thrown.filter(({ step }) => steps.has(step)),
      ...this.#warnings.warnForEachStep(later, STEP_RETRY_ADVICE.laterError),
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

  #onMissingFieldRead(row: string): void {
    if (this.#actionAfterMissingField.has(row)) return;
    this.#actionAfterMissingField.set(row, "nothing yet");
    setImmediate(() => this.#recordHandlerAction("awaited other things"));
  }

  #recordHandlerAction(action: NextHandlerAction): void {
    for (const [row, recorded] of this.#actionAfterMissingField)
      if (recorded === "nothing yet") this.#actionAfterMissingField.set(row, action);
  }

  #nextErrorRowName(step: string): string {
    return `${(this.#errorCounts.get(step) ?? 0) + 1} ${step}`;
  }

  #stepFailedError(step: string, attempts: number, copy: SerializedError): StepFailedError {
    const cause = deserializeError(copy, this.#deps.errorClasses, (field) =>
      this.#warnings.warnDroppedField(step, field),
    );
    return new StepFailedError(step, attempts, cause);
  }

  async #throwToHandler(thrown: ErrorRecord): Promise<never> {
    const { step, position, isStored, unknownClass } = thrown;
    this.#totalBytes += Buffer.byteLength(JSON.stringify(thrown.copy));
    this.#errorCounts.set(step, (this.#errorCounts.get(step) ?? 0) + 1);
    await this.#resultOrder.waitForEarlier(position, true);
    thrown.callState.position = position - 0.5;
    this.#leased.ensureStepTracker().recordStepError(this);
    this.#thrown.push(thrown);
    this.#currentError = thrown;
    thrown.isFromLastAttempt ||= isLastAttempt(this.#leased.job);
    if (isFinal(thrown)) this.#warnings.warnUnknownClass(step, unknownClass);
    if (thrown.next === undefined) this.#errorsSinceLastStep.push(thrown);
    if (!isStored && this.count <= MAX_STORED_ERRORS) this.#unsavedErrors.add(thrown);
    if (this.count === MAX_STORED_ERRORS + 1) this.#warnings.warn(step, STEP_RETRY_ADVICE.tooMany);
    throw thrown.error;
  }

  #hasReplayMismatch({ next }: ErrorRecord): boolean {
    return next !== undefined && !this.#calledStepIds.has(next);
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
    const written = this.#steps.change(() => {
      const stored = [...this.#unsavedErrors].filter(shouldStore);
      const discarded = discard.filter(({ isStored }) => isStored);
      return {
        errors: stored.map((thrown) => ({
          ...toErrorRow(thrown, mustEscape),
          afterPosition: this.#steps.lastResultBefore("error", thrown.step),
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
            this.#warnings.warnUnknownClass(thrown.step, thrown.unknownClass);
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

type NextHandlerAction = "nothing yet" | "called a step" | "awaited other things";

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
