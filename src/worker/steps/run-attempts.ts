import type { HandlerJob } from "../attempt/handler-job.js";
import { type HeldJob, isLastAttempt } from "../hold/held-job.js";
import type { StepErrors } from "./step-errors.js";
import { stepAtHand } from "./step-rules.js";

/** Node shows getters as `[Getter]`, unless an object has this function. */
const INSPECT = Symbol.for("nodejs.util.inspect.custom");

/**
 * What `job.attempt` and `job.isLastAttempt` tell a durable function, in which each new step gives the attempts back.
 *
 * Invariant: a function that was told of its last attempt gets no retry for an error of that attempt. Otherwise
 * `catch (error) { if (job.isLastAttempt) await step("refund", …); throw error }` would refund, and then ship.
 * A function that never asks has not given up, and keeps the attempts that its steps bring.
 */
export class RunAttempts {
  readonly #held: HeldJob;
  readonly #errors: StepErrors;
  readonly #isGivenBack: () => boolean;
  #wasToldOfLast = false;
  /** For each step with options: whether its present try is the last. */
  readonly #tries = new Map<string | undefined, boolean>();

  /** @param isGivenBack Whether a later run goes on from here, whatever the handler throws. */
  constructor(held: HeldJob, errors: StepErrors, isGivenBack: () => boolean) {
    this.#held = held;
    this.#errors = errors;
    this.#isGivenBack = isGivenBack;
  }

  /** Turns the two fields into getters, which copies and JSON read too. A job that the app has frozen stays as it is. */
  showOn(job: HandlerJob): void {
    Reflect.defineProperty(job, "attempt", { get: () => this.#attempt() });
    Reflect.defineProperty(job, "isLastAttempt", { get: () => this.#isLast() });
    Reflect.defineProperty(job, INSPECT, { value: () => ({ ...job }) });
  }

  /** Inside of a step with options, `isLastAttempt` is about the step's own tries. */
  noteTry(step: string, isLast: boolean): void {
    this.#tries.set(step, isLast);
  }

  /** Whether the job fails if the attempt ends with this error, though steps may have given the attempts back. */
  isLastFor(error: unknown): boolean {
    return this.#wasToldOfLast && this.#errors.isOfLastAttempt(error);
  }

  #attempt(): number {
    const { attempts, maxAttempts } = this.#held.job;
    if (!this.#handlesLastError()) return attempts;
    this.#wasToldOfLast = true;
    return Math.max(attempts, maxAttempts);
  }

  #isLast(): boolean {
    const isLastTry = this.#tries.get(stepAtHand(this.#held));
    if (isLastTry !== undefined) return isLastTry;
    const isLast =
      !this.#isGivenBack() && (isLastAttempt(this.#held.job) || this.#handlesLastError());
    this.#wasToldOfLast ||= isLast;
    return isLast;
  }

  /** The function of a step does not count: its own error is judged by the attempts that the job has by then. */
  #handlesLastError(): boolean {
    return this.#errors.isOfLastAttempt() && stepAtHand(this.#held) === undefined;
  }
}
