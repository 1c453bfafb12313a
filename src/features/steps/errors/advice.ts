/** What to tell an app whose handler repeats a step, or depends on what an error's copy lacks. */
import { type ErrorRecord, MAX_STORED_ERRORS } from "./error-record.js";

const MAX_ATTEMPTS_HINT = "Set maxAttempts on the step to make its failure final.";
const READ_INSIDE_HINT = "catch the error inside the step, and return what you need";

export const REPEAT_ADVICE: Readonly<
  Record<"ownError" | "rethrown" | "laterError" | "diverged" | "tooMany", string>
> = {
  ownError: `The function caught this step's error, continued, and then threw its own error, so the step runs again when the job is retried. ${MAX_ATTEMPTS_HINT}`,
  rethrown: `The function ran other steps after this step's error, and then rethrew it. The step runs again when the job is retried, even if those steps have undone earlier ones. ${MAX_ATTEMPTS_HINT}`,
  laterError: `The function caught this step's error, continued, and then threw an earlier step's error, so both run again when the job is retried. ${MAX_ATTEMPTS_HINT}`,
  diverged: `The function treats the stored copy of this step's error differently from the error itself, so the step runs again. To prevent that, ${READ_INSIDE_HINT}.`,
  tooMany: `The job has reached the limit of ${MAX_STORED_ERRORS} stored errors, so this step runs again in the next run. ${MAX_ATTEMPTS_HINT}`,
};

export const changedFieldAdvice = (field: string): string =>
  `The function read ${field} from a copy of this step's error, in which it is missing, shortened or redacted. If it matters, ${READ_INSIDE_HINT}.`;

export const lostClassMessage = (step: string, name: string): string =>
  `The function tests the error of step "${step}" with "instanceof ${name}", which is false for the error's stored copy. List the class, as in createQueue({ errorClasses: { ${name} } }), and requeue the job.`;

export const lostFieldMessage = ({ step, copy }: ErrorRecord, field: string): string =>
  `The function reads ${field} from the error of step "${step}" after a wait, but the error's stored copy lacks its value. Stop reading it${copy.lostClass && !copy.namesakes ? `, or if it is a method, list ${copy.lostClass} in errorClasses,` : ""} and requeue the job. If you need the value, ${READ_INSIDE_HINT}. Then requeue the job with --from "${step}", which runs that step and later ones again.`;
