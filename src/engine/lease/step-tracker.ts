import { sanitizeString } from "../../base/sanitize-error.js";
import { monotonicMs } from "../../base/time.js";
import { MAX_UNFINISHED_STEPS } from "../../row/progress.js";
import type { StoredError, UnfinishedStep } from "../../row/types.js";

/** The fields of a stored error that refer to steps. */
export type ErrorStepFields = Pick<StoredError, "step" | "stepRanMs" | "afterStep">;

type StepErrorLocator = { getFailedStepInfo(error: unknown): ErrorStepFields };

/** One call of a step's function. Its times are on the monotonic clock. */
export interface StepAttempt {
  readonly startedAtMs: number;
  endedAtMs?: number;
  error?: string;
}

/**
 * Tracks whether a run has used steps, which of them have no row yet, and which one threw.
 * `features/steps/` updates it.
 */
export class StepTracker {
  #hasUsedSteps = false;
  #onFirstStep: (() => void) | undefined;
  #stepsInFlight = 0;
  readonly #unstored = new Map<string, StepAttempt>();
  #errorLocator: StepErrorLocator | undefined;

  /** True once the handler has taken a step in this run, or is known to have in an earlier one. */
  get isDurable(): boolean {
    return this.#hasUsedSteps;
  }

  markStepsUsed(): void {
    this.#hasUsedSteps = true;
    this.#onFirstStep?.();
  }

  /** Calls `listener` at the run's first step. Replaces any earlier listener. */
  onFirstStep(listener: () => void): void {
    this.#onFirstStep = listener;
  }

  /** True while a step's function is running or its result is being recorded. */
  get hasStepInFlight(): boolean {
    return this.#stepsInFlight > 0;
  }

  stepStarted(name: string, attempt: StepAttempt): void {
    this.#stepsInFlight += 1;
    this.#unstored.set(name, attempt);
  }

  stepFinished(): void {
    this.#stepsInFlight -= 1;
  }

  /** Called once a row has the step's value or error. */
  stepStored(name: string): void {
    this.#unstored.delete(name);
  }

  /** The steps that may have used their keys, although no row says so. */
  listUnfinished(except?: string): readonly UnfinishedStep[] {
    const nowMs = monotonicMs();
    return [...this.#unstored]
      .filter(([name]) => name !== except)
      .slice(0, MAX_UNFINISHED_STEPS)
      .map(([name, { startedAtMs, endedAtMs = nowMs, error }]) => ({
        name: sanitizeString(name, name.length),
        ranMs: [Math.round(nowMs - startedAtMs), Math.round(nowMs - endedAtMs)],
        error,
      }));
  }

  recordStepError(errors: StepErrorLocator): void {
    this.#errorLocator = errors;
  }

  findErrorStep(error: unknown): ErrorStepFields | undefined {
    return this.#errorLocator?.getFailedStepInfo(error);
  }
}
