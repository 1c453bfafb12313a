import { AsyncLocalStorage } from "node:async_hooks";
import { FailJob, isQueueError, QueueError } from "../../errors.js";
import { checkText } from "../../options/option-checks.js";
import { storedText } from "../../registry/parse-payload.js";
import type { HeldJob } from "../hold/held-job.js";

/** So many steps and waits a job may have. */
export const MOST_STEPS = 1_000;

export const tooManySteps = (): FailJob =>
  new FailJob(
    `The job has taken ${MOST_STEPS} steps, which is the most that one may have. Go on with return step.restart(payload), or split the work with step.jobs.`,
  );

/**
 * How many bytes the values of a job's steps may have together, since each run reads them all. It is never less than
 * 0.2.0 allowed, where each step could have as much as a payload.
 */
export const mostValueBytes = (maxPayloadBytes: number): number =>
  Math.max(64 * 1024 * 1024, MOST_STEPS * maxPayloadBytes);

/** What the event `step.ignored` advises. */
export const IGNORED_ADVICE =
  "The run had ended before this. While a wait is open, even one that has lost a race, await only steps and commit.";

export const AFTER_RESTART_ADVICE =
  "The restart had ended the run before this. For steps in finally, write return step.restart(…) without await.";

/** A mistake in the use of steps. It fails the job at once, since each further attempt would repeat it. */
export const misused = (message: string): QueueError => new QueueError("STEP_MISUSED", message);

/** Which function of an attempt is being called: a step inside of it would hold a slot while it waits. */
const within = new AsyncLocalStorage<{ readonly held: HeldJob; readonly name: string }>();

/** Calls a function of the app in which no step may be taken. */
export const inside = <T>(held: HeldJob, name: string, call: () => T): T =>
  within.run({ held, name }, call);

/** The name of the function of this attempt from which this is called, if any. */
export function stepAtHand(held: HeldJob): string | undefined {
  const caller = within.getStore();
  return caller?.held === held ? caller.name : undefined;
}

/** @throws {QueueError} `STEP_MISUSED` when it is called inside of such a function. */
export function refuseInside(held: HeldJob, what: string): void {
  const name = stepAtHand(held);
  if (name !== undefined) throw misused(`${what} inside of "${name}". Take one after the other.`);
}

/** @throws {QueueError} `INVALID_OPTION` when it is no text of 1 to 1,024 bytes. */
export const checkStepName = (name: string): void => checkText("The name of a step", name, 1_024);

/**
 * The JSON text of a step's value; null for undefined.
 *
 * @throws {QueueError} `STEP_MISUSED` when it has no JSON form, or is too large.
 */
export function stepValueText(name: string, value: unknown, maxBytes: number): string | null {
  try {
    return value === undefined ? null : storedText(`Value of step "${name}"`, value, maxBytes);
  } catch (error) {
    if (!isQueueError(error)) throw error;
    // A retry would repeat the step's effect, and could not record it either.
    const message = `${error.message} Return only the data that you need.`;
    throw new QueueError("STEP_MISUSED", message, "cause" in error ? { cause: error.cause } : {});
  }
}
