/**
 * Finds a `catch` that tests an unlisted class, without observing the error (ADR 0047).
 *
 * The run that had the original stores which step the handler asked for next. If the copy leads
 * elsewhere, the cause is either its class, or that the app's data has changed meanwhile. So the
 * error is `in doubt`, and the handler runs once more, with a copy that has the original's classes.
 * It is refused only if it then asks for the first step again. Neither run starts a step.
 */
import type { ErrorClasses } from "../../../define/messages.js";
import { stepMisusedError } from "../step-rules.js";
import { resolveClass } from "./classes.js";
import type { SerializedError, Stage, StoredFailure } from "./stored-error.js";

/** The classes that the copies of an error and of the errors within it lack. */
export function listLostClasses(error: SerializedError, listed: ErrorClasses): readonly string[] {
  const inner = [error.cause ?? [], error.errors ?? [], Object.values(error.nested ?? {})].flat();
  // Zod's `instanceof` holds for a copy.
  const own = error.parts?.["_zod"] ? undefined : resolveClass(error, listed).lostName;
  return [...new Set([own ?? [], ...inner.map((each) => listLostClasses(each, listed))].flat())];
}

/**
 * @param called The step that the handler has called after the error in this run, if any.
 * @returns `retryable` if the handler is refused.
 */
export function nextStage(
  { stage, next, error }: StoredFailure,
  called: string | undefined,
  listed: ErrorClasses,
): Stage {
  if (stage === "in doubt")
    return called === next && listLostClasses(error, listed).length > 0 ? "retryable" : "checked";
  return stage === "unchecked" && called !== next ? "in doubt" : "final";
}

export const lostClassAdvice = (step: string, names: readonly string[]): string =>
  `The stored copy of the error of step "${step}" is no instance of ${names.join(" or ")}. To test that with instanceof, list the class, as in createQueue({ errorClasses: { ${names.join(", ")} } }).`;

export const lostClassError = (step: string, names: readonly string[]): Error =>
  stepMisusedError(
    `The function's next step depends on a class that is not listed. ${lostClassAdvice(step, names)} Then requeue the job.`,
  );
