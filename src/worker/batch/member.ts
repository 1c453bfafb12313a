import type { Progress } from "../../tables/progress.js";
import { describeJob, type HandlerJob, readPayload } from "../attempt/handler-job.js";
import type { HeldJob } from "../hold/held-job.js";

/** One job of a batch, as the handler gets it. `BatchJob` describes it for apps. */
export class Member {
  /** One getter for all of them, defined on each object, so that a copy has it too. */
  static readonly #lazy: PropertyDescriptor & ThisType<Member> = {
    enumerable: true,
    get() {
      return this.#held.signal;
    },
  };
  readonly payload: unknown;
  readonly job: HandlerJob;
  readonly index: number;
  declare readonly signal: AbortSignal;
  /** A function of its own, so that it works when it is taken out of the object. */
  readonly reject: (error: unknown) => undefined;
  readonly progress: (progress: Progress) => void;
  readonly #held: HeldJob;
  #rejection: { readonly error: unknown } | undefined;

  /** @throws {AttemptError} `STORED_PAYLOAD_INVALID` when this worker cannot read its payload. */
  constructor(held: HeldJob, index: number, report: (held: HeldJob, progress: Progress) => void) {
    this.#held = held;
    this.payload = readPayload(held);
    this.job = describeJob(held);
    this.index = index;
    this.reject = (error) => {
      this.#rejection ??= { error };
      return undefined;
    };
    this.progress = (given) => report(held, given);
    Object.defineProperty(this, "signal", Member.#lazy);
  }

  static heldOf(member: Member): HeldJob {
    return member.#held;
  }

  /** What the app has rejected the job with, if it has. */
  static rejectionOf(member: Member): { readonly error: unknown } | undefined {
    return member.#rejection;
  }
}

/** Whether a commit may still complete the job: neither the app nor anybody else has ended it. */
export function isOpen(member: Member): boolean {
  const { abortReason, phase, hasRunEnded } = Member.heldOf(member);
  const isAborted = abortReason !== undefined && abortReason.code !== "WORKER_STOPPING";
  const isRunning = phase === "running" && !hasRunEnded;
  return isRunning && !isAborted && Member.rejectionOf(member) === undefined;
}

/** A signal that is aborted once each of these jobs must end. */
export function jointSignal(members: readonly Member[]): AbortSignal {
  const controller = new AbortController();
  const signals = members.map(({ signal }) => signal);
  const check = ({ target }: { readonly target: unknown }): void => {
    if (signals.every(({ aborted }) => aborted)) controller.abort((target as AbortSignal).reason);
  };
  for (const signal of signals) {
    if (signal.aborted) check({ target: signal });
    else signal.addEventListener("abort", check, { once: true });
  }
  return controller.signal;
}
