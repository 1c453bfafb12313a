/** Warns when a handler's use of step errors repeats a step, or depends on what a copy lacks. */
import { attemptEventFields, type LeasedJob } from "../../../engine/lease/leased-job.js";
import type { StepsDeps } from "../run-step-store.js";
import { type ErrorRecord, MAX_STORED_ERRORS } from "./error-record.js";

const MAX_ATTEMPTS_HINT = "Set maxAttempts on the step to make its failure final.";
const READ_INSIDE_STEP_HINT =
  "Catch the error inside the step, and return what you need, or throw an error that has it as a string or number field.";
export const STEP_RETRY_ADVICE: Readonly<Record<RetryReason, string>> = {
  ownError: `The function caught this step's error, continued, and then threw its own error, so the step runs again when the job is retried. ${MAX_ATTEMPTS_HINT}`,
  rethrown: `The function ran other steps after this step's error, and then rethrew it. The step runs again when the job is retried, even if those steps have undone earlier ones. ${MAX_ATTEMPTS_HINT}`,
  laterError: `The function caught this step's error, continued, and then threw an earlier step's error, so both run again when the job is retried. ${MAX_ATTEMPTS_HINT}`,
  diverged: `The function treats the stored copy of this step's error differently from the error itself, so the step runs again. If it uses instanceof, list the class in createQueue({ errorClasses }). Otherwise: ${READ_INSIDE_STEP_HINT}`,
  tooMany: `The job has reached the limit of ${MAX_STORED_ERRORS} stored errors, so this step runs again in the next run. ${MAX_ATTEMPTS_HINT}`,
};
export const STEP_NOT_RETRIED_ADVICE: string = `The function threw its own error right after a later step failed, so only that step runs again. If this one should too, throw an AggregateError of both errors. ${MAX_ATTEMPTS_HINT}`;

type RetryReason = "ownError" | "rethrown" | "laterError" | "diverged" | "tooMany";
type WarningEventType = "step.repeated" | "step.not_repeated";

export class StepErrorWarnings {
  readonly #leased: LeasedJob;
  readonly #deps: StepsDeps;

  constructor(leased: LeasedJob, deps: StepsDeps) {
    this.#leased = leased;
    this.#deps = deps;
  }

  warnUnknownClass(step: string, errorClass: string | undefined): void {
    const { warnedErrorClasses, emit } = this.#deps;
    if (errorClass === undefined || warnedErrorClasses.has(errorClass)) return;
    warnedErrorClasses.add(errorClass);
    const advice = `Later runs get a copy of this step's error, for which "instanceof ${errorClass}" is false. Write createQueue({ errorClasses: { ${errorClass} } }), or tell errors apart by name or code.`;
    const attempt = attemptEventFields(this.#leased);
    emit?.({ type: "step.error_class_unlisted", ...attempt, step, errorClass, advice });
  }

  warnDroppedField(step: string, field: string | undefined): void {
    const { warnedErrorFields, emit } = this.#deps;
    // A body counts as one field, since its keys are unbounded. So are the names of steps.
    const key = `${this.#leased.job.name} ${field?.split(".", field.startsWith("data.") ? 1 : 2).join()}`;
    if (field === undefined || warnedErrorFields.has(key)) return;
    warnedErrorFields.add(key);
    const advice = `The function read ${field} from a copy of this step's error, in which it is missing, shortened or redacted. ${READ_INSIDE_STEP_HINT}`;
    emit?.({
      type: "step.error_field_dropped",
      ...attemptEventFields(this.#leased),
      step,
      field,
      advice,
    });
  }

  warnForEachStep(
    records: readonly ErrorRecord[],
    advice: string,
    type?: WarningEventType,
  ): readonly ErrorRecord[] {
    for (const step of new Set(records.map((each) => each.step))) this.warn(step, advice, type);
    return records;
  }

  warn(step: string, advice: string, type: WarningEventType = "step.repeated"): void {
    this.#deps.emit?.({ type, ...attemptEventFields(this.#leased), step, advice });
  }
}
