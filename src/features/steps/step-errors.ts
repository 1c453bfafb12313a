import { monotonicMs } from "../../base/time.js";
import {
  attemptEventFields,
  isLastAttempt,
  type LeasedJob,
} from "../../engine/lease/leased-job.js";
import type { ErrorStepFields } from "../../engine/lease/step-tracker.js";
import { errorKind, StepFailedError } from "../../errors.js";
import type { FailedTryJson } from "./details-sql.js";
import {
  collectErrorChain,
  deserializeError,
  findUnknownClass,
  type SerializedError,
  serializeError,
} from "./error-copy.js";
import type { JobStepStore, StepsDeps } from "./run-step-store.js";
import type { NewStepError, StepRef } from "./sql.js";
import type { ResultSequencer, StepCallState } from "./step-promises.js";
import { toStepId } from "./step-rules.js";

/** A step's failure as stored in the steps table, in the `value` of an `error` or `retry` row. */
export interface StoredFailure {
  readonly error: SerializedError;
  /**
   * How many times a step with retry options has been tried. If set on a row of kind `error`, the
   * step has failed permanently.
   */
  readonly attempts?: number | undefined;
  /** The most recent failed tries. */
  readonly tries?: readonly FailedTryJson[] | undefined;
  /** The id of the step that the handler called after this error. */
  readonly next?: string | undefined;
  /** Set if the step threw in the job's last attempt. */
  readonly isOfLastAttempt?: true | undefined;
}

/** A step error that was thrown or replayed in this run. */
interface ErrorRecord {
  readonly step: string;
  readonly callState: StepCallState;
  /**
   * The name of the error's row. It includes a counter, because a loop can call the same step
   * repeatedly.
   */
  readonly row: string;
  readonly position: number;
  /** The error thrown to the handler. */
  readonly error: unknown;
  /** The stored form, from which later runs reconstruct the error. */
  readonly copy: SerializedError;
  readonly attempts: number | undefined;
  readonly tries?: StoredFailure["tries"];
  /** How many step errors the handler had received when it called this step. */
  readonly priorErrorCount: number;
  /**
   * When the step's callback started and threw, on the monotonic clock. Undefined for a replayed
   * error.
   */
  readonly ranMs: readonly [from: number, until: number] | undefined;
  readonly unknownClass: string | undefined;
  /** True if the handler received this error during the job's last allowed attempt. */
  isFromLastAttempt: boolean;
  next: string | undefined;
  isStored: boolean;
}

/**
 * The maximum number of step errors stored per job. Without it, a loop that keeps calling a failing
 * step would add rows forever.
 */
const MAX_STORED_ERRORS = 10_000;

const MAX_ATTEMPTS_HINT = "Set maxAttempts on the step to make its failure final.";
const READ_INSIDE_STEP_HINT =
  "Catch the error inside the step, and return what you need, or throw an error that has it as a string or number field.";
const STEP_RETRY_ADVICE = {
  ownError: `The function caught this step's error, continued, and then threw its own error, so the step runs again when the job is retried. ${MAX_ATTEMPTS_HINT}`,
  rethrown: `The function ran other steps after this step's error, and then rethrew it. The step runs again when the job is retried, even if those steps have undone earlier ones. ${MAX_ATTEMPTS_HINT}`,
  laterError: `The function caught this step's error, continued, and then threw an earlier step's error, so both run again when the job is retried. ${MAX_ATTEMPTS_HINT}`,
  diverged: `The function treats the stored copy of this step's error differently from the error itself, so the step runs again. If it uses instanceof, list the class in createQueue({ errorClasses }). Otherwise: ${READ_INSIDE_STEP_HINT}`,
  tooMany: `The job has reached the limit of ${MAX_STORED_ERRORS} stored errors, so this step runs again in the next run. ${MAX_ATTEMPTS_HINT}`,
} as const;
const STEP_NOT_RETRIED_ADVICE = `The function threw its own error right after a later step failed, so only that step runs again. If this one should too, throw an AggregateError of both errors. ${MAX_ATTEMPTS_HINT}`;

const isFinal = ({ attempts }: ErrorRecord): boolean => attempts !== undefined;

/**
 * Whether to store this error even if the handler calls no further step. True if the step failed
 * permanently or lost a `step.race`, because it must not run again.
 */
const mustStoreError = (thrown: ErrorRecord): boolean =>
  isFinal(thrown) || thrown.callState.hasLostRace;

/** Whether the handler called a different step after the error. */
const calledAnotherStep = ({ step, next }: ErrorRecord): boolean =>
  next !== undefined && next !== toStepId("step", step);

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
  /** How many errors each step has had. */
  readonly #errorCounts = new Map<string, number>();
  /** The errors delivered to the handler, in order. */
  readonly #thrown: ErrorRecord[] = [];
  /** Step errors that the handler has received, but that are not in the database yet. */
  readonly #unsavedErrors = new Set<ErrorRecord>();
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
      error: copy,
      attempts,
      next,
      isOfLastAttempt: isFromLastAttempt = false,
    } = stored.value as StoredFailure;
    const error =
      attempts === undefined
        ? deserializeError(copy, this.#deps.errorClasses, (field) => {
            this.#onMissingFieldRead(row);
            this.#warnDroppedField(step, field);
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
    const { errorClasses } = this.#deps;
    const copy = serializeError(thrown, errorClasses);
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
      unknownClass: findUnknownClass(thrown, errorClasses),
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
    this.#warn(step, STEP_RETRY_ADVICE.diverged);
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
      this.#warnForEachStep(handled, STEP_NOT_RETRIED_ADVICE, "step.not_repeated");
      return none;
    }
    // The handler caught step errors and then threw an error of its own. `FailJob` and `SnoozeJob`
    // are deliberate, so assume that the step errors caused them. Any other error may be unrelated.
    const mayBeUnrelated = errorKind(error) === undefined;
    const discard = (): Promise<void> =>
      this.#discardErrors(this.#warnForEachStep(handled, STEP_RETRY_ADVICE.ownError));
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
      if (this.#hasReplayMismatch(thrown)) this.#warn(thrown.step, STEP_RETRY_ADVICE.diverged);
      // Warn about a late rethrow: the handler caught this error, received another step's result,
      // and only then rethrew. Merely starting another step does not count, since a limiter such as
      // p-limit does that automatically.
      else if (thrown.position < lastDelivered) this.#warn(thrown.step, STEP_RETRY_ADVICE.rethrown);
    }
    return [
      ...this.#thrown.filter(({ step }) => steps.has(step)),
      ...this.#warnForEachStep(later, STEP_RETRY_ADVICE.laterError),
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
      this.#warnDroppedField(step, field),
    );
    return new StepFailedError(step, attempts, cause);
  }

  async #throwToHandler(thrown: ErrorRecord): Promise<never> {
    const { step, position, isStored, unknownClass } = thrown;
    this.#errorCounts.set(step, (this.#errorCounts.get(step) ?? 0) + 1);
    await this.#resultOrder.waitForEarlier(position, true);
    thrown.callState.position = position - 0.5;
    this.#leased.ensureStepTracker().recordStepError(this);
    this.#thrown.push(thrown);
    this.#currentError = thrown;
    thrown.isFromLastAttempt ||= isLastAttempt(this.#leased.job);
    if (isFinal(thrown)) this.#warnUnknownClass(step, unknownClass);
    if (thrown.next === undefined) this.#errorsSinceLastStep.push(thrown);
    if (!isStored && this.count <= MAX_STORED_ERRORS) this.#unsavedErrors.add(thrown);
    if (this.count === MAX_STORED_ERRORS + 1) this.#warn(step, STEP_RETRY_ADVICE.tooMany);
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
  ): Promise<void> {
    return this.#steps.change(() => {
      const stored = [...this.#unsavedErrors].filter(shouldStore);
      const discarded = discard.filter(({ isStored }) => isStored);
      return {
        errors: stored.map((thrown) => ({
          ...toErrorRow(thrown),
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
            this.#warnUnknownClass(thrown.step, thrown.unknownClass);
          }
        },
      };
    });
  }

  #warnUnknownClass(step: string, errorClass: string | undefined): void {
    const { warnedErrorClasses, emit } = this.#deps;
    if (errorClass === undefined || warnedErrorClasses.has(errorClass)) return;
    warnedErrorClasses.add(errorClass);
    const advice = `Later runs get a copy of this step's error, for which "instanceof ${errorClass}" is false. Write createQueue({ errorClasses: { ${errorClass} } }), or tell errors apart by name or code.`;
    const attempt = attemptEventFields(this.#leased);
    emit?.({ type: "step.error_class_unlisted", ...attempt, step, errorClass, advice });
  }

  #warnDroppedField(step: string, field: string | undefined): void {
    const { warnedErrorFields, emit } = this.#deps;
    // A body counts as one field, since its keys are unbounded. So are the names of steps.
    const key = `${this.#leased.job.name} ${field?.split(".", field.startsWith("data.") ? 1 : 2).join()}`;
    if (field === undefined || warnedErrorFields.has(key)) return;
    warnedErrorFields.add(key);
    const advice = `The function read ${field} from a copy of this step's error, in which it is missing or incomplete. ${READ_INSIDE_STEP_HINT}`;
    emit?.({
      type: "step.error_field_dropped",
      ...attemptEventFields(this.#leased),
      step,
      field,
      advice,
    });
  }

  #warnForEachStep(
    records: readonly ErrorRecord[],
    advice: string,
    type?: WarningEventType,
  ): readonly ErrorRecord[] {
    for (const step of new Set(records.map((each) => each.step))) this.#warn(step, advice, type);
    return records;
  }

  #warn(step: string, advice: string, type: WarningEventType = "step.repeated"): void {
    this.#deps.emit?.({ type, ...attemptEventFields(this.#leased), step, advice });
  }
}

type NextHandlerAction = "nothing yet" | "called a step" | "awaited other things";
type WarningEventType = "step.repeated" | "step.not_repeated";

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

function toErrorRow(thrown: ErrorRecord): NewStepError {
  const { row: name, position, copy: error, attempts, tries, next } = thrown;
  const [from, until] = thrown.ranMs ?? [0, 0];
  const isOfLastAttempt = thrown.isFromLastAttempt || undefined;
  const value: StoredFailure = { error, attempts, tries, next, isOfLastAttempt };
  const nowMs = monotonicMs();
  const times = { startedAgoMs: nowMs - from, endedAgoMs: nowMs - until };
  const { hasLostRace } = thrown.callState;
  return { name, position, value, isFinal: isFinal(thrown) && !hasLostRace, ...times };
}
