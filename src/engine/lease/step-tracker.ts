import type { StoredError } from "../../row/types.js";

/** The fields of a stored error that refer to steps. */
export type ErrorStepFields = Pick<StoredError, "step" | "stepRanMs" | "afterStep">;

type StepErrorLocator = { getFailedStepInfo(error: unknown): ErrorStepFields };

/**
 * Tracks whether a run has used steps, whether one is running, and which one threw.
 * `features/steps/` updates it.
 */
export class StepTracker {
  #hasUsedSteps = false;
  #onFirstStep: (() => void) | undefined;
  #stepsInFlight = 0;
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

  stepStarted(): void {
    this.#stepsInFlight += 1;
  }

  stepFinished(): void {
    this.#stepsInFlight -= 1;
  }

  recordStepError(errors: StepErrorLocator): void {
    this.#errorLocator = errors;
  }

  findErrorStep(error: unknown): ErrorStepFields | undefined {
    return this.#errorLocator?.getFailedStepInfo(error);
  }
}
